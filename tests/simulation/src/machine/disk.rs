//! A machine's disk: a folder of real files.
//!
//! Any write may be slow or fail. Raft's files are also kept in the manager's [`Memory`] disk, which decides what
//! survives a loss of power. The others are replaced atomically or are redb's, and keep what was written.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, mem};

use skep_io::thread::Workers;
use skep_manager::raft::disk::memory::Memory;
use skep_manager::raft::disk::{Disk, DiskFile, Folder};

use crate::sys::{self, WriteFailure};

/// Blocking work takes as long as a flush of the machine that runs at present.
pub const WORKERS: Workers = Workers::Local { delay: draw_delay };

thread_local! {
    /// The shortest time of a flush, and how much longer it may take.
    static FLUSH: Cell<(Duration, Duration)> = const { Cell::new((Duration::ZERO, Duration::ZERO)) };
    static STALL: Cell<Option<Stall>> = const { Cell::new(None) };
}

/// The contents of all files of a machine, by their paths below its root.
pub type Image = BTreeMap<PathBuf, Vec<u8>>;

/// How well a disk works.
pub struct Condition {
    pub fastest_flush: Duration,
    slowest_flush: Duration,
    /// Is added to it.
    pub congestion: Duration,
    failure: Option<WriteFailure>,
    pub stall: Option<Stall>,
}

/// The step that follows the writing of a snapshot takes this long.
#[derive(Debug, Clone, Copy)]
pub enum Stall {
    Armed(Duration),
    Next(Duration),
    Began(Duration),
}

pub struct MachineDisk {
    root: PathBuf,
    /// Raft's files since the manager last started.
    raft: Memory,
}

impl Condition {
    pub fn sound(slowest_flush: Duration) -> Self {
        Self { fastest_flush: Duration::ZERO, slowest_flush, congestion: Duration::ZERO, failure: None, stall: None }
    }

    /// The disk is full after so many more writes.
    pub fn fill(&mut self, after: u64) {
        self.failure = Some(WriteFailure { after, errno: libc::ENOSPC, has_happened: false });
    }

    pub fn is_full(&self) -> bool {
        self.failure.is_some_and(|failure| failure.errno == libc::ENOSPC && failure.has_happened)
    }

    /// The power fails after so many more writes: see [`Self::has_lost_power`].
    pub fn fail_power(&mut self, after: u64) {
        self.failure = Some(WriteFailure { after, errno: libc::EIO, has_happened: false });
    }

    pub fn has_lost_power(&self) -> bool {
        self.failure.is_some_and(|failure| failure.errno == libc::EIO && failure.has_happened)
    }

    pub fn forget_power_failure(&mut self) {
        self.failure.take_if(|failure| failure.errno == libc::EIO);
    }

    pub fn repair(&mut self) {
        *self = Self::sound(self.slowest_flush);
    }

    /// Runs the work of the machine.
    pub fn apply(&mut self, work: impl FnOnce()) {
        FLUSH.set((self.fastest_flush, self.slowest_flush + self.congestion));
        STALL.set(self.stall);
        self.failure = sys::with_write_failure(self.failure, work);
        self.stall = STALL.take();
    }
}

fn draw_delay() -> Duration {
    let Some(Stall::Next(time)) = STALL.get() else {
        let (fastest, spread) = FLUSH.get();
        return fastest + spread.mul_f64(rand::random::<f64>().powi(2));
    };
    STALL.set(Some(Stall::Began(time)));
    time
}

pub fn without_writes(work: impl FnOnce()) {
    sys::with_write_failure(Some(WriteFailure { after: 0, errno: libc::EIO, has_happened: false }), work);
}

impl MachineDisk {
    pub fn create(root: &Path) -> io::Result<Self> {
        fs::create_dir_all(root.join("state"))?;
        Ok(Self { root: root.to_owned(), raft: Memory::default() })
    }

    pub fn open_raft(&mut self, dir: &Path) -> io::Result<Arc<dyn Disk>> {
        let folder = Folder::open(dir)?;
        let files = raft_files(dir)?;
        // A manager that restarts finds what it wrote before, flushed or not.
        if files != contents(&self.raft)? {
            self.raft = Memory::default();
            files.iter().for_each(|(name, bytes)| self.raft.write(name, bytes));
        }
        Ok(Arc::new(Mirror { memory: self.raft.clone(), folder }))
    }

    /// The index of the manager's newest snapshot.
    pub fn newest_snapshot(&self) -> Option<u64> {
        let names = self.raft.list().ok()?;
        names
            .iter()
            .filter(|name| name.ends_with(".snapshot"))
            .filter_map(|name| name.split_once('-')?.0.parse().ok())
            .max()
    }

    /// Loses or tears what Raft has not flushed.
    pub fn lose_power(&mut self, seed: u64) -> io::Result<()> {
        let memory = mem::take(&mut self.raft);
        let dir = self.root.join("raft");
        // The folder may have been removed or replaced since the manager ran.
        let files = raft_files(&dir)?;
        if files != contents(&memory)? {
            return Ok(());
        }
        memory.crash(seed);
        files.keys().try_for_each(|name| fs::remove_file(dir.join(name)))?;
        contents(&memory)?.iter().try_for_each(|(name, bytes)| fs::write(dir.join(name), bytes))
    }

    pub fn image(&self) -> io::Result<Image> {
        let mut image = Image::new();
        let mut folders = vec![self.root.clone()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder)? {
                let path = entry?.path();
                if path.is_dir() {
                    folders.push(path);
                } else {
                    image.insert(path.iter().skip(1).collect(), fs::read(path)?);
                }
            }
        }
        Ok(image)
    }

    pub fn restore(&self, image: &Image) -> io::Result<()> {
        fs::remove_dir_all(&self.root)?;
        fs::create_dir_all(self.root.join("state"))?;
        for (path, content) in image {
            let path = self.root.join(path);
            fs::create_dir_all(path.parent().expect("files are in folders"))?;
            fs::write(path, content)?;
        }
        Ok(())
    }
}

/// The file of events lies beside them, and is written directly.
fn raft_files(dir: &Path) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let names = if dir.exists() { Folder::open(dir)?.list()? } else { Vec::new() };
    let names = names.into_iter().filter(|name| !name.starts_with("events"));
    names.map(|name| fs::read(dir.join(&name)).map(|bytes| (name, bytes))).collect()
}

fn contents(memory: &Memory) -> io::Result<BTreeMap<String, Vec<u8>>> {
    memory.list()?.into_iter().map(|name| memory.read(&name).map(|bytes| (name, bytes))).collect()
}

/// Repeats in memory each change that succeeds in the folder.
struct Mirror {
    memory: Memory,
    folder: Folder,
}

impl Disk for Mirror {
    fn list(&self) -> io::Result<Vec<String>> {
        self.memory.list()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(MirroredFile { memory: self.memory.open(name)?, file: self.folder.open(name)? }))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        if let Some(Stall::Armed(time)) = STALL.get()
            && name.ends_with(".partial")
        {
            STALL.set(Some(Stall::Next(time)));
        }
        Ok(Box::new(MirroredFile { memory: self.memory.create(name)?, file: self.folder.create(name)? }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.folder.rename(from, to).and_then(|()| self.memory.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.folder.remove(name).and_then(|()| self.memory.remove(name))
    }

    fn sync(&self) -> io::Result<()> {
        self.folder.sync().and_then(|()| self.memory.sync())
    }
}

struct MirroredFile {
    memory: Box<dyn DiskFile>,
    file: Box<dyn DiskFile>,
}

impl DiskFile for MirroredFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn write_all_at(&mut self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(buf, offset).and_then(|()| self.memory.write_all_at(buf, offset))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync().and_then(|()| self.memory.sync())
    }
}
