//! Learns from the kernel's tracepoints which inodes and which of their bytes change. `README.md` has the rules.
//!
//! ```text
//! tracepoints -> a ring for each processor -> Tracer (one thread) -> a Log for each file system -> Subscriptions
//! ```
//!
//! The records are only hints. `trial.rs` checks that they arrive, and the scrub checks the result.

mod log;
mod points;
mod sys;
mod tracer;
mod trial;
pub mod ways;

use std::collections::HashMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::fs::{major, minor, statfs};

pub use self::log::Lost;
use self::log::{Device, Log, Reader};
use self::points::Point;
pub use self::points::{InodeChange, WHOLE};
use self::tracer::Tracer;
pub use self::trial::Trial;
use crate::disk::sys::XFS;

/// Shares tracers and logs among the copies of a process. They exist only while a copy uses them.
#[derive(Clone, Default)]
pub struct Tracing {
    tracers: Tracers,
    /// By device.
    file_systems: Arc<Mutex<HashMap<u64, Weak<FileSystem>>>>,
}

/// Why a copy must find its changes without the kernel's help.
#[derive(Debug, thiserror::Error)]
pub enum Untraced {
    #[error("the volumes are not on one file system that is ext4 or XFS")]
    FileSystem,
    #[error("the kernel lacks the tracepoint {0}; Linux 6.4 and later have it")]
    NoTracepoint(&'static str),
    #[error("the kernel's tracepoints cannot be read: {0}")]
    Forbidden(io::Error),
    #[error("the trial of the kernel's tracepoints with {0} has failed: {1}")]
    Trial(&'static str, io::Error),
    #[error("the kernel's tracepoints do not report {0}")]
    Unreported(&'static str),
}

/// A reader of the changes on one file system.
pub struct Subscription {
    file_system: Arc<FileSystem>,
    reader: Reader,
}

/// By [`Kind::magic`].
#[derive(Clone, Default)]
struct Tracers(Arc<Mutex<HashMap<u32, Weak<Tracer>>>>);

#[derive(Clone, Copy)]
struct Kind {
    /// `f_type` of statfs(2).
    magic: u32,
    points: &'static [Point],
}

struct FileSystem {
    kind: Kind,
    tracers: Tracers,
    tracer: Mutex<Arc<Tracer>>,
    log: Arc<Mutex<Log>>,
    /// Whether every way to change a file was reported, and no record has been missed since. Locked during that test.
    is_tested: Mutex<bool>,
}

impl Tracing {
    /// Returns a trial that the kernel has passed. `scratch` is a folder on the file system of `roots`.
    pub(crate) fn start(&self, roots: &[PathBuf], scratch: &Path) -> Result<Trial, Untraced> {
        let device_of = |path: &Path| path.metadata().map(|status| status.dev());
        let device = device_of(scratch).map_err(Untraced::Forbidden)?;
        if roots.iter().any(|root| device_of(root).is_ok_and(|own| own != device)) {
            return Err(Untraced::FileSystem);
        }
        Trial::pass(&self.file_system(device, scratch)?, &scratch.join("trial"))
    }

    fn file_system(&self, device: u64, folder: &Path) -> Result<Arc<FileSystem>, Untraced> {
        let mut all = self.file_systems.lock();
        if let Some(known) = all.get(&device).and_then(Weak::upgrade) {
            return Ok(known);
        }
        let status = statfs(folder).map_err(|errno| Untraced::Forbidden(errno.into()))?;
        // The type of these numbers depends on the architecture and the C library.
        let kind = match status.f_type as u32 {
            magic if magic == libc::EXT4_SUPER_MAGIC as u32 => Kind { magic, points: points::EXT4 },
            XFS => Kind { magic: XFS, points: points::XFS },
            _ => return Err(Untraced::FileSystem),
        };
        let log = Arc::new(Mutex::new(Log::new(Device {
            number: u64::from(major(device)) << 20 | u64::from(minor(device)),
            disk: disk_of(device),
            block_size: status.f_bsize as u64,
        })));
        let tracer = self.tracers.get(kind)?;
        tracer.add(&log);
        let file_system = Arc::new(FileSystem {
            kind,
            tracers: self.tracers.clone(),
            tracer: Mutex::new(tracer),
            log,
            is_tested: Mutex::new(false),
        });
        all.insert(device, Arc::downgrade(&file_system));
        Ok(file_system)
    }
}

impl Tracers {
    /// A new one if processors have come or gone.
    fn get(&self, kind: Kind) -> Result<Arc<Tracer>, Untraced> {
        let mut all = self.0.lock();
        if let Some(running) = all.get(&kind.magic).and_then(Weak::upgrade)
            && running.sees_all()
        {
            return Ok(running);
        }
        let tracer = Tracer::start(kind.points)?;
        all.insert(kind.magic, Arc::downgrade(&tracer));
        Ok(tracer)
    }
}

impl FileSystem {
    /// Afterwards the log has all records up to this call, or says that some are lost.
    fn flush(&self) {
        let mut tracer = self.tracer.lock();
        tracer.flush();
        if tracer.sees_all() {
            return;
        }
        // While no other tracer starts, every flush loses the records.
        if let Ok(next) = self.tracers.get(self.kind)
            && !Arc::ptr_eq(&next, &tracer)
        {
            tracer.remove(&self.log);
            next.add(&self.log);
            *tracer = next;
        }
        self.log.lock().lose();
    }
}

impl Subscription {
    fn new(file_system: Arc<FileSystem>) -> Self {
        let reader = file_system.log.lock().add_reader();
        Self { file_system, reader }
    }

    /// Calls `each` with the inode of every change since the last call.
    pub fn take(&mut self, each: impl FnMut(u64, &InodeChange)) -> Result<(), Lost> {
        self.file_system.flush();
        self.file_system.log.lock().read(self.reader, each)
    }

    /// Whether the next [`take`](Self::take) is certain to fail.
    pub fn has_lost(&self) -> bool {
        self.file_system.flush();
        self.file_system.log.lock().has_lost(self.reader)
    }

    /// Returns a function that makes it lose records.
    #[cfg(test)]
    pub fn saboteur(&self) -> impl Fn() + use<> {
        let log = Arc::clone(&self.file_system.log);
        move || log.lock().lose()
    }

    /// Hides the records of `work`, without counting them as lost.
    #[cfg(test)]
    pub fn deafener(&self) -> impl Fn(&mut dyn FnMut()) + use<> {
        let file_system = Arc::clone(&self.file_system);
        move |work| {
            file_system.flush();
            file_system.log.lock().is_deaf = true;
            work();
            file_system.flush();
            file_system.log.lock().is_deaf = false;
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.file_system.log.lock().remove_reader(self.reader);
    }
}

/// A partition has the backing device of its parent.
fn disk_of(device: u64) -> Option<Vec<u8>> {
    let own = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    let link = ["bdi", "../bdi"].into_iter().find_map(|name| std::fs::read_link(Path::new(&own).join(name)).ok())?;
    Some(link.file_name()?.as_encoded_bytes().to_vec())
}
