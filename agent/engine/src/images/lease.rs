//! Leases, which keep content from being collected, and locks by key.
//!
//! A user pins a digest *before* it checks whether the content exists. The collector removes content only while it
//! holds the lock of the pins and finds none. So nothing is removed between the check and the use.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use skep_proto::digest::Digest;
use tokio::sync::OwnedMutexGuard;

/// Number of leases on each digest. Images (by configuration), blobs and layers (by diffID) share the table.
#[derive(Debug, Default)]
pub struct Pins(Mutex<HashMap<Digest, usize>>);

impl Pins {
    /// Creates a lease that holds nothing yet.
    pub fn lease(self: &Arc<Self>) -> Lease {
        Lease { pins: self.clone(), held: Mutex::default() }
    }

    /// Runs `remove` with a predicate for pinned digests; no lease changes during the call.
    pub fn while_locked<T>(&self, remove: impl FnOnce(&dyn Fn(&Digest) -> bool) -> T) -> T {
        let counts = self.lock();
        remove(&|digest| counts.contains_key(digest))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Digest, usize>> {
        // Every change is a single step that cannot panic halfway.
        self.0.lock()
    }
}

/// Keeps content from being collected until it is dropped.
#[derive(Debug)]
pub struct Lease {
    pins: Arc<Pins>,
    held: Mutex<HashSet<Digest>>,
}

impl Lease {
    /// Adds `digest` to the lease.
    pub fn hold(&self, digest: Digest) {
        let mut held = self.held.lock();
        if held.insert(digest) {
            *self.pins.lock().entry(digest).or_default() += 1;
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let held = std::mem::take(self.held.get_mut());
        let mut counts = self.pins.lock();
        for digest in held {
            if let Some(count) = counts.get_mut(&digest) {
                *count -= 1;
                if *count == 0 {
                    counts.remove(&digest);
                }
            }
        }
    }
}

/// One lock for each key: the first holder does the work, and the others find it done. If the first is cancelled, the
/// next one continues.
#[derive(Debug)]
pub struct KeyLocks<K>(Mutex<HashMap<K, Weak<tokio::sync::Mutex<()>>>>);

impl<K> Default for KeyLocks<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash> KeyLocks<K> {
    /// Waits for the lock of `key`. The guard can move into blocking work that outlives a cancelled caller.
    pub async fn lock(&self, key: K) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.0.lock();
            match locks.get(&key).and_then(Weak::upgrade) {
                Some(lock) => lock,
                None => {
                    locks.retain(|_, lock| lock.strong_count() > 0);
                    let lock = Arc::<tokio::sync::Mutex<()>>::default();
                    locks.insert(key, Arc::downgrade(&lock));
                    lock
                }
            }
        };
        lock.lock_owned().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_pinned_until_its_last_lease_is_dropped() {
        let pins = Arc::<Pins>::default();
        let digest = Digest::of(b"a");
        let first = pins.lease();
        let second = pins.lease();
        first.hold(digest);
        first.hold(digest);
        second.hold(digest);
        drop(first);
        assert!(pins.while_locked(|is_held| is_held(&digest)));
        drop(second);
        assert!(!pins.while_locked(|is_held| is_held(&digest)));
    }

    #[tokio::test]
    async fn locks_of_different_keys_are_independent() {
        let locks = KeyLocks::default();
        let guard = locks.lock(1).await;
        let mut same = std::pin::pin!(locks.lock(1));
        assert!(futures_util::poll!(&mut same).is_pending());
        drop(locks.lock(2).await);
        drop(guard);
        drop(same.await);
    }
}
