use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::Error;

/// Lets other threads watch and cancel one side of a copy.
#[derive(Debug, Default)]
pub struct Progress {
    bytes: AtomicU64,
    size: AtomicU64,
    cancelled: AtomicBool,
}

impl Progress {
    /// Bytes of file content sent or applied, summed over all passes that used this value.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Allocated bytes of the source's tree, as the latest pass announced; 0 before the first.
    pub fn size(&self) -> u64 {
        self.size.load(Relaxed)
    }

    /// Ends running and later calls with [`Error::Cancelled`]. A call that is blocked on its stream ends when the
    /// stream returns, so close that too.
    pub fn cancel(&self) {
        self.cancelled.store(true, Relaxed);
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn set_size(&self, size: u64) {
        self.size.store(size, Relaxed);
    }

    pub fn check(&self) -> Result<(), Error> {
        if self.cancelled.load(Relaxed) { Err(Error::Cancelled) } else { Ok(()) }
    }

    /// A stream that fails after a cancellation was closed because of it, and must not cause another try.
    pub(crate) fn attribute(&self, error: Error) -> Error {
        match self.check() {
            Err(cancelled) if error.is_connection() => cancelled,
            _ => error,
        }
    }
}
