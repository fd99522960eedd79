//! Keys to plan again for a reason that is not in the store.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;

pub struct Wakes<K> {
    keys: Mutex<BTreeSet<K>>,
    added: Notify,
}

impl<K> Default for Wakes<K> {
    fn default() -> Self {
        Self { keys: Mutex::default(), added: Notify::new() }
    }
}

impl<K: Ord> Wakes<K> {
    pub fn wake(&self, key: K) {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner).insert(key);
        self.added.notify_one();
    }

    /// # Cancel safety
    /// Safe.
    pub(super) async fn take(&self) -> BTreeSet<K> {
        self.added.notified().await;
        std::mem::take(&mut self.keys.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
