//! What a node keeps of tasks after their end: compressed logs, failures, and the load of services. Blocking.
//!
//! A line is in the archive, or in its container's own log after the archive's cursor for that container. A block
//! and its cursor are one write, so no crash leaves a line in both or in neither. `README.md` has the format.

mod archiver;
mod block;
mod catalog;
mod failures;
pub mod fuzz;
mod json_lines;
mod lines;
mod load;
mod retention;
mod search;
mod tail;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_proto::model::ContainerId;
use skep_proto::model::history::Origin;
use skep_proto::model::traffic::Counts;
use tokio::sync::Semaphore;

pub use self::archiver::{Archiver, Pace};
use self::catalog::Catalog;
pub use self::failures::last_lines;
pub use self::load::LoadKey;
pub use self::retention::shortage;

/// The folder of this format, below the history's root.
const FORMAT: &str = "1";
/// Searches at a time. Each has a thread.
const MAX_SEARCHES: usize = 128;

/// How much a node keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// For services that name no time of their own.
    pub keep: Duration,
    /// Bytes of all compressed logs.
    pub size: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { keep: Duration::from_secs(7 * 86_400), size: 1 << 30 }
    }
}

/// The log that a shim writes, or has written, for a container of a task.
#[derive(Debug, Clone)]
pub struct LiveLog {
    pub container: ContainerId,
    pub origin: Origin,
    pub path: PathBuf,
    /// Bytes at which it is rotated; 0 for never.
    pub max_size: u64,
    pub state: LogState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogState {
    Growing,
    Stopped,
    /// Its container is removed, and it waits for [`LiveLogs::release`].
    Removed,
}

/// The border to the node's containers.
pub trait LiveLogs: Send + Sync + 'static {
    /// A log is listed without a gap until it is released. Its folder moves once, when its container is removed.
    fn list(&self) -> Vec<LiveLog>;
    /// Lets the log of a removed container be deleted.
    fn release(&self, container: ContainerId);
}

pub struct History {
    root: PathBuf,
    limits: Limits,
    /// Read from the disk at its first use. Logs are released only under this lock.
    catalog: Mutex<Option<Catalog>>,
    /// Held while a file of failures changes.
    failure_files: Mutex<()>,
    step: Mutex<load::StepSums>,
    /// The requests since the last measurement.
    answered: Mutex<BTreeMap<LoadKey, Counts>>,
    searches: Arc<Semaphore>,
}

impl History {
    /// Touches no file: the folder is created when there is something to keep.
    pub fn new(root: &Path, limits: Limits) -> Self {
        Self {
            root: root.join(FORMAT),
            limits,
            catalog: Mutex::default(),
            failure_files: Mutex::default(),
            step: Mutex::default(),
            answered: Mutex::default(),
            searches: Arc::new(Semaphore::new(MAX_SEARCHES)),
        }
    }

    fn keep(&self, seconds: Option<u64>) -> Duration {
        seconds.map_or(self.limits.keep, Duration::from_secs)
    }

    /// Whether the lines and failures of a container are kept at all.
    pub fn keeps(&self, origin: &Origin) -> bool {
        !self.keep(origin.keep_seconds).is_zero()
    }

    fn with_catalog<T>(&self, logs: &dyn LiveLogs, work: impl FnOnce(&mut Catalog) -> io::Result<T>) -> io::Result<T> {
        let mut slot = self.catalog.lock();
        let catalog = match &mut *slot {
            Some(catalog) => catalog,
            empty => {
                let live = logs.list().iter().map(|log| log.container).collect();
                empty.insert(Catalog::load(self.root.join("logs"), &live)?)
            }
        };
        work(catalog)
    }
}

/// The paths in a folder that may not exist yet, sorted.
fn paths_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// The number that a file's name begins with.
fn number_of(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

fn nanos(at: skep_proto::model::Timestamp) -> u64 {
    at.0.saturating_mul(1_000_000)
}
