use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Lets other threads watch a job.
#[derive(Debug, Default)]
pub struct Progress {
    bytes: AtomicU64,
    size: AtomicU64,
}

impl Progress {
    /// Bytes of files that are saved or restored, or of packs that are verified.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// What `bytes` is expected to reach; 0 while that is unknown.
    pub fn size(&self) -> u64 {
        self.size.load(Relaxed)
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn begin(&self, size: u64) {
        self.bytes.store(0, Relaxed);
        self.size.store(size, Relaxed);
    }
}
