//! Volumes whose file system has failed, has turned read-only after an error, or has lost data.

use std::fs::File;
use std::io;
use std::time::{Duration, SystemTime};

use rustix::io::Errno;
use skep_proto::model::Timestamp;

use super::Volumes;

/// How long a disk counts as failed after it has lost data. A failover takes less time.
const FAILED_FOR: Duration = Duration::from_mins(10);
const REPORTED_FOR: Duration = Duration::from_hours(24);

/// A read or a flush of a volume's file has failed. It is kept in memory only.
#[derive(Debug, Clone, PartialEq)]
pub struct DiskError {
    /// The volumes that are copied together; at least one.
    pub volumes: Vec<String>,
    pub what: String,
    pub at: Timestamp,
}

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
        let error = match written {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::ROFS | Errno::IO | Errno::UCLEAN)) => {
                error
            }
            Ok(()) | Err(_) => {
                let mut recent = self.disk_errors(FAILED_FOR).into_iter();
                let Some(lost) = recent.find(|error| error.volumes.iter().any(|own| own == name)) else {
                    return Ok(());
                };
                io::Error::other(lost.what)
            }
        };
        self.0.failed.lock().push(name.to_owned());
        Err(FailedDisk { volumes: self.clone(), name: name.to_owned(), error })
    }

    /// Afterwards [`check_disk`](Self::check_disk) fails for these volumes for a while.
    pub fn record_disk_error(&self, volumes: &[String], what: &str) {
        let error = DiskError { volumes: volumes.to_vec(), what: what.to_owned(), at: (self.0.clock)() };
        self.0.disk_errors.lock().insert(volumes[0].clone(), error);
    }

    /// Of the last day, also if its volumes have left the node since.
    pub fn latest_disk_error(&self) -> Option<DiskError> {
        self.disk_errors(REPORTED_FOR).into_iter().max_by_key(|error| error.at)
    }

    pub fn has_failed(&self, name: &str) -> bool {
        self.0.failed.lock().iter().any(|failed| failed == name)
    }

    fn disk_errors(&self, within: Duration) -> Vec<DiskError> {
        let now = (self.0.clock)();
        let all = self.0.disk_errors.lock();
        all.values().filter(|error| now.since(error.at) < within).cloned().collect()
    }
}

impl Drop for FailedDisk {
    fn drop(&mut self) {
        let mut failed = self.volumes.0.failed.lock();
        if let Some(position) = failed.iter().position(|name| *name == self.name) {
            failed.swap_remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_disk_that_has_lost_data_fails_for_ten_minutes_and_is_reported_for_a_day() {
        let root = tempfile::tempdir().unwrap();
        let minutes = Arc::new(AtomicU64::new(0));
        let time = Arc::clone(&minutes);
        let clock = Arc::new(move || Timestamp(time.load(Ordering::Relaxed) * 60_000));
        let volumes = Volumes::open(root.path().into(), clock).await.unwrap();
        volumes.record_disk_error(&["db".into(), "uploads".into()], "cannot flush table");
        assert!(volumes.check_disk("other").is_ok());
        let states = [9, 10, 24 * 60].map(|minute| {
            minutes.store(minute, Ordering::Relaxed);
            (volumes.check_disk("uploads").is_err(), volumes.latest_disk_error().is_some())
        });
        assert_eq!(states, [(true, true), (false, true), (false, false)]);
    }
}
