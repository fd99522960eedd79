//! Tests of both sides together, on real folders. What is expected comes from the kernel, by a walk of their own.

mod disk;
mod failures;
mod fidelity;
mod local;
mod passes;
mod primary;
mod random;
mod scrub;
mod sequences;
mod spool;
mod standby;
mod sys;
mod traced;
mod untrusted;
mod walk;
mod write_errors;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{FallocateFlags, FileType, Mode};
use rustix::mount::{MountFlags, UnmountFlags};
use rustix::time::{ClockId, clock_gettime};
use tempfile::TempDir;

use crate::{Error, Pass, PassSummary, Progress, Replica, Source};

const BLOCK: u64 = crate::hash::BLOCK as u64;

/// A folder and the place for its copy.
struct Folders {
    from: PathBuf,
    to: PathBuf,
    _scratch: [TempDir; 2],
}

/// Both sides after the inventory.
struct Pair {
    source: Source,
    replica: Replica,
}

/// A tmpfs, until it is dropped.
struct Mounted(PathBuf);

impl Folders {
    fn on_disk() -> Self {
        Self::with_copy_in(tempfile::tempdir().unwrap())
    }

    /// For tests with many passes, since a sync of the disk waits for every other program.
    fn copy_in_memory() -> Self {
        Self::with_copy_in(memory_folder())
    }

    /// No file of the source is ever settled there.
    fn in_memory() -> Self {
        Self::within(memory_folder(), memory_folder())
    }

    fn with_copy_in(second: TempDir) -> Self {
        Self::within(tempfile::tempdir().unwrap(), second)
    }

    fn within(first: TempDir, second: TempDir) -> Self {
        let from = first.path().join("from");
        let to = second.path().join("to");
        fs::create_dir(&from).unwrap();
        Self { from, to, _scratch: [first, second] }
    }

    /// A path in the source.
    fn at(&self, path: impl AsRef<Path>) -> PathBuf {
        self.from.join(path)
    }

    fn write(&self, path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.at(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    /// The source believes every ctime that is older than the clock's tick.
    fn open(&self) -> Pair {
        let replica = Replica::open(&self.to, &Progress::default()).unwrap();
        let mut inventory = Vec::new();
        replica.describe(&mut inventory).unwrap();
        let mut source = Source::open(&self.from, &mut inventory.as_slice()).unwrap();
        source.rules().min_age = Duration::ZERO;
        Pair { source, replica }
    }

    /// Runs a last pass, and compares the folders.
    #[track_caller]
    fn finish(&self, pair: &mut Pair) -> PassSummary {
        let summary = pair.pass(Pass::Last).unwrap();
        assert_eq!(walk::walk(&self.to), walk::walk(&self.from));
        summary
    }

    #[track_caller]
    fn copy(&self) -> PassSummary {
        self.finish(&mut self.open())
    }
}

impl Pair {
    fn stream(&mut self, kind: Pass) -> Vec<u8> {
        let mut stream = Vec::new();
        self.source.pass(kind, &mut stream, &Progress::default()).unwrap();
        stream
    }

    fn pass(&mut self, kind: Pass) -> Result<PassSummary, Error> {
        let mut stream = Vec::new();
        let sent = self.source.pass(kind, &mut stream, &Progress::default())?;
        assert_eq!(self.replica.apply(&mut stream.as_slice(), &Progress::default())?, sent);
        Ok(sent)
    }

    /// A live pass that finds every file old enough.
    fn settle(&mut self) -> PassSummary {
        await_tick();
        self.pass(Pass::Live).unwrap()
    }
}

impl Mounted {
    fn new(at: &Path, options: &std::ffi::CStr) -> Self {
        fs::create_dir_all(at).unwrap();
        rustix::mount::mount("tmpfs", at, "tmpfs", MountFlags::empty(), options).unwrap();
        Self(at.into())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        rustix::mount::unmount(&self.0, UnmountFlags::DETACH).unwrap();
    }
}

fn memory_folder() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// Returns when the clock of file times has passed every change so far, which takes at most 10 ms.
fn await_tick() {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    while Duration::try_from(clock_gettime(ClockId::RealtimeCoarse)).unwrap() <= now {
        std::thread::sleep(Duration::from_micros(500));
    }
}

/// Content in which no two blocks are equal.
fn content(seed: u8, length: u64) -> Vec<u8> {
    let cycle: Vec<u8> = (1..=251).map(|byte: u8| byte.wrapping_add(seed)).collect();
    cycle.repeat(length as usize / cycle.len() + 1)[..length as usize].to_vec()
}

fn edit(path: &Path) -> File {
    File::options().read(true).write(true).open(path).unwrap()
}

fn write_at(path: &Path, offset: u64, content: &[u8]) {
    edit(path).write_all_at(content, offset).unwrap();
}

fn punch(file: &File, offset: u64, length: u64) -> rustix::io::Result<()> {
    rustix::fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length)
}

fn make_pipe(path: &Path) -> rustix::io::Result<()> {
    rustix::fs::mknodat(rustix::fs::CWD, path, FileType::Fifo, Mode::from_raw_mode(0o640), 0)
}

/// Calls `action` when the source first writes, which is between its scan and its reads.
struct AfterScan<F> {
    action: Option<F>,
    stream: Vec<u8>,
}

impl<F: FnOnce()> AfterScan<F> {
    fn new(action: F) -> Self {
        Self { action: Some(action), stream: Vec::new() }
    }
}

impl<F: FnOnce()> std::io::Write for AfterScan<F> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if let Some(action) = self.action.take() {
            action();
        }
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
