//! Volumes whose file system has failed, or has turned read-only after an error.

use std::fs::File;
use std::io;
use std::sync::PoisonError;
use std::time::SystemTime;

use rustix::io::Errno;

use super::Volumes;

/// While it exists, the volume [has failed](Volumes::has_failed).
pub struct FailedDisk {
    volumes: Volumes,
    name: String,
    pub error: io::Error,
}

impl Volumes {
    /// Sets the time of the volume's folder, which needs no room. It also gives the journal something to commit, so that
    /// a dead device is noticed below an idle program. Blocks.
    pub fn check_disk(&self, name: &str) -> Result<(), FailedDisk> {
        let written = File::open(self.0.root.join(name)).and_then(|folder| folder.set_modified(SystemTime::now()));
        match written {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::ROFS | Errno::IO | Errno::UCLEAN)) => {
                self.0.failed.lock().unwrap_or_else(PoisonError::into_inner).push(name.to_owned());
                Err(FailedDisk { volumes: self.clone(), name: name.to_owned(), error })
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    pub fn has_failed(&self, name: &str) -> bool {
        self.0.failed.lock().unwrap_or_else(PoisonError::into_inner).iter().any(|failed| failed == name)
    }
}

impl Drop for FailedDisk {
    fn drop(&mut self) {
        let mut failed = self.volumes.0.failed.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(position) = failed.iter().position(|name| *name == self.name) {
            failed.swap_remove(position);
        }
    }
}
