//! Learns from the kernel's tracepoints which inodes and which of their bytes change. `README.md` has the rules.
//!
//! ```text
//! tracepoints -> a ring for each processor -> Tracer (one thread) -> a Log for each Subscription
//! ```

mod points;
mod sys;
mod tracer;
mod trial;

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use rustix::fs::{major, minor, statfs};

pub use self::points::WHOLE;
use self::points::{Change, Point, Record};
use self::tracer::{Tracer, lock};
use crate::disk::sys::XFS;

/// Ranges and inodes in a log, which then takes at most about 100 MB. More count as lost.
const MAX_ENTRIES: usize = 1 << 20;

/// Shares the tracers among the copies of a process. They run only while a copy uses them.
#[derive(Clone, Default)]
pub struct Tracing(Arc<Mutex<HashMap<u32, Weak<Tracer>>>>);

/// Why a copy must find its changes without the kernel's help.
#[derive(Debug, thiserror::Error)]
pub enum Untraced {
    #[error("the volumes are not on one file system that is ext4 or XFS")]
    FileSystem,
    #[error("the kernel lacks the tracepoint {0}; Linux 6.4 and later have it")]
    NoTracepoint(&'static str),
    #[error("the kernel's tracepoints cannot be read: {0}")]
    Forbidden(io::Error),
    #[error("the trial of the kernel's tracepoints has failed: {0}")]
    Trial(io::Error),
    #[error("the kernel's tracepoints do not report {0}")]
    Unreported(&'static str),
}

/// The changes on one file system.
pub struct Subscription {
    tracing: Tracing,
    kind: (u32, &'static [Point]),
    tracer: Arc<Tracer>,
    log: Arc<Mutex<Log>>,
}

/// By the number of the inode. One without ranges has changed in its attributes or names.
pub type Changes = HashMap<u64, Changed>;

#[derive(Default)]
pub struct Changed {
    /// See [`Change`].
    pub written: Vec<Range<u64>>,
    pub begun: Vec<Range<u64>>,
}

struct Log {
    /// In the kernel's encoding.
    device: u64,
    /// See [`Record::disk`]; `None` if it is not known.
    disk: Option<Vec<u8>>,
    block_size: u64,
    /// `None` once a record is lost.
    changes: Option<Changes>,
    entries: usize,
}

impl Tracing {
    /// One subscription for each root. `scratch` is a folder on their file system.
    pub(crate) fn subscribe(&self, roots: &[PathBuf], scratch: &Path) -> Result<Vec<Subscription>, Untraced> {
        let device_of = |path: &Path| path.metadata().map(|status| status.dev()).map_err(Untraced::Trial);
        let (device, file_system) =
            (device_of(scratch)?, statfs(scratch).map_err(|errno| Untraced::Trial(errno.into()))?);
        // The type of these numbers depends on the architecture and the C library.
        let kinds = [(libc::EXT4_SUPER_MAGIC as u32, points::EXT4), (XFS, points::XFS)];
        let kind =
            kinds.into_iter().find(|(magic, _)| *magic == file_system.f_type as u32).ok_or(Untraced::FileSystem)?;
        if roots.iter().any(|root| device_of(root).is_ok_and(|own| own != device)) {
            return Err(Untraced::FileSystem);
        }
        let disk = disk_of(device);
        let (tracer, device) = (self.tracer(kind)?, u64::from(major(device)) << 20 | u64::from(minor(device)));
        let subscribe = || {
            let log = Log {
                device,
                disk: disk.clone(),
                block_size: file_system.f_bsize as u64,
                changes: Some(Changes::new()),
                entries: 0,
            };
            let log = Arc::new(Mutex::new(log));
            tracer.add(&log);
            Subscription { tracing: self.clone(), kind, tracer: Arc::clone(&tracer), log }
        };
        let dir = scratch.join("trial");
        std::fs::create_dir(&dir).map_err(Untraced::Trial)?;
        let tried = trial::run(&mut subscribe(), &dir);
        std::fs::remove_dir_all(&dir).map_err(Untraced::Trial).and(tried)?;
        Ok(roots.iter().map(|_| subscribe()).collect())
    }

    /// A new one if processors have come or gone.
    fn tracer(&self, (magic, points): (u32, &[Point])) -> Result<Arc<Tracer>, Untraced> {
        let mut all = lock(&self.0);
        if let Some(running) = all.get(&magic).and_then(Weak::upgrade).filter(|tracer| tracer.sees_all()) {
            return Ok(running);
        }
        Tracer::start(points).inspect(|tracer| _ = all.insert(magic, Arc::downgrade(tracer)))
    }
}

impl Subscription {
    /// All changes since the last call. `None` if some are lost.
    pub fn take(&mut self) -> Option<Changes> {
        self.tracer.flush();
        let mut log = lock(&self.log);
        log.entries = 0;
        let changes = log.changes.replace(Changes::new());
        drop(log);
        if changes.is_none()
            && let Ok(tracer) = self.tracing.tracer(self.kind)
            && !Arc::ptr_eq(&tracer, &self.tracer)
        {
            tracer.add(&self.log);
            self.tracer = tracer;
        }
        changes
    }

    /// Returns a function that makes it lose records.
    #[cfg(test)]
    pub fn saboteur(&self) -> impl Fn() + use<> {
        let log = Arc::clone(&self.log);
        move || lock(&log).lose()
    }
}

impl Log {
    fn add(&mut self, record: &Record<'_>) {
        let Some(changes) = &mut self.changes else { return };
        let is_on_other_disk = record.disk.zip(self.disk.as_deref()).is_some_and(|(disk, own)| disk != own);
        if is_on_other_disk || record.device.is_some_and(|device| device != self.device) {
            return;
        }
        let changed = changes.entry(record.inode).or_insert_with(|| {
            self.entries += 1;
            Changed::default()
        });
        match record.change(rustix::param::page_size() as u64, self.block_size) {
            Change::Metadata => {}
            Change::Written(range) => self.entries += append(&mut changed.written, range),
            Change::Begun(range) => self.entries += append(&mut changed.begun, range),
        }
        if self.entries > MAX_ENTRIES {
            self.lose();
        }
    }

    fn lose(&mut self) {
        self.changes = None;
    }
}

/// A partition has the backing device of its parent.
fn disk_of(device: u64) -> Option<Vec<u8>> {
    let own = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    let link = ["bdi", "../bdi"].into_iter().find_map(|name| std::fs::read_link(Path::new(&own).join(name)).ok())?;
    Some(link.file_name()?.as_encoded_bytes().to_vec())
}

/// Returns by how many ranges the list has grown. Sequential writes extend its last one.
fn append(ranges: &mut Vec<Range<u64>>, new: Range<u64>) -> usize {
    if let Some(last) = ranges.last_mut().filter(|last| (last.start..=last.end).contains(&new.start)) {
        last.end = last.end.max(new.end);
        return 0;
    }
    ranges.push(new);
    1
}
