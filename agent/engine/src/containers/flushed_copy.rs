//! Keeps the flushed copy of a container's record up to date.
//!
//! A flush can take long, so it runs on a thread of its own and never under the record's lock. Only a client that has
//! asked for a change waits for it.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::ContainerId;

use super::Containers;
use super::record::Record;

pub struct FlushedCopy {
    dir: PathBuf,
    /// The latest record, until it is on the disk.
    pending: Mutex<Option<Arc<Record>>>,
    /// Held during a write, so that an older record never replaces a newer one.
    writing: Mutex<()>,
}

impl FlushedCopy {
    pub fn new(dir: PathBuf) -> Arc<Self> {
        Arc::new(Self { dir, pending: Mutex::default(), writing: Mutex::default() })
    }

    /// Writes the record in the background.
    pub fn renew(self: &Arc<Self>, record: Record) {
        *self.pending() = Some(Arc::new(record));
        let copy = Arc::clone(self);
        drop(skep_io::task::spawn_blocking(move || copy.write()));
    }

    /// Writes the pending record, if there is one. A failure is only logged, because a container must be stoppable on a
    /// full disk; the next call tries again. Blocks.
    pub fn write(&self) {
        let _writing = self.writing.lock();
        let Some(record) = self.pending().clone() else { return };
        if let Err(error) = record.save_flushed(&self.dir) {
            tracing::error!(container.id = %record.config.id, %error, "flushing the container's record");
            return;
        }
        self.pending().take_if(|latest| Arc::ptr_eq(latest, &record));
    }

    /// Drops the pending record, and waits for a write in progress: another container may get the directory. Blocks.
    pub fn cancel(&self) {
        let _writing = self.writing.lock();
        *self.pending() = None;
    }

    fn pending(&self) -> MutexGuard<'_, Option<Arc<Record>>> {
        // Changed by single assignments.
        self.pending.lock()
    }
}

impl Containers {
    /// Waits until the earlier changes of the container survive a power cut.
    pub async fn flush(&self, id: ContainerId) {
        let Ok(entry) = self.entry(id) else { return };
        let copy = Arc::clone(&entry.flushed_copy);
        if copy.pending().is_some() {
            // It fails only when the daemon stops.
            let _ = skep_io::task::spawn_blocking(move || copy.write()).await;
        }
    }
}
