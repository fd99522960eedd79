//! Locks by key.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

/// A lock for each key that has operations in progress.
pub struct KeyLocks<K>(Mutex<HashMap<K, Weak<RwLock<()>>>>);

impl<K> Default for KeyLocks<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash> KeyLocks<K> {
    /// Waits until no other operation uses the key.
    pub async fn lock(&self, key: K) -> OwnedRwLockWriteGuard<()> {
        self.of(key).write_owned().await
    }

    /// Waits until no operation has locked the key. Others can share it.
    pub async fn share(&self, key: K) -> OwnedRwLockReadGuard<()> {
        self.of(key).read_owned().await
    }

    fn of(&self, key: K) -> Arc<RwLock<()>> {
        // Changed by single inserts and removals.
        let mut locks = self.0.lock();
        if let Some(lock) = locks.get(&key).and_then(Weak::upgrade) {
            return lock;
        }
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::default();
        locks.insert(key, Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_locked_key_waits_for_its_users_and_leaves_no_lock_behind() {
        let locks = KeyLocks::default();
        let shared = (locks.share("data").await, locks.share("data").await);
        let mut locked = std::pin::pin!(locks.lock("data"));
        assert!(futures_util::poll!(&mut locked).is_pending());
        drop(locks.lock("logs").await);
        drop(shared);
        drop(locked.await);
        drop(locks.lock("logs").await);
        assert_eq!(locks.0.lock().len(), 1);
    }
}
