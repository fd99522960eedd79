//! Keys to plan again for a reason that is not in the store.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

/// The keys, and the one runner that waits for them.
pub struct Wakes<K>(Mutex<(BTreeSet<K>, Option<Waker>)>);

impl<K> Default for Wakes<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord> Wakes<K> {
    pub fn wake(&self, key: K) {
        let (keys, waker) = &mut *self.0.lock();
        keys.insert(key);
        if let Some(waker) = waker.take() {
            waker.wake();
        }
    }

    /// # Cancel safety
    /// Safe.
    pub fn take(&self) -> impl Future<Output = BTreeSet<K>> {
        poll_fn(|context| {
            let (keys, waker) = &mut *self.0.lock();
            if keys.is_empty() {
                *waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(std::mem::take(keys))
        })
    }
}
