//! A machine's disk: a folder of real files.
//!
//! Raft's files are also kept in the manager's [`Memory`] disk, which decides what fails and what survives a loss of
//! power. The others are replaced atomically or are redb's, and are assumed to survive whole.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, mem};

use skep_manager::raft::disk::memory::Memory;
use skep_manager::raft::disk::{Disk, DiskFile, Folder};

/// The contents of all files of a machine.
pub type Image = BTreeMap<PathBuf, Vec<u8>>;

pub struct MachineDisk {
    root: PathBuf,
    /// Raft's files since the manager last started.
    raft: Memory,
    is_full: bool,
}

impl MachineDisk {
    pub fn create(root: &Path) -> io::Result<Self> {
        fs::create_dir_all(root.join("state"))?;
        Ok(Self { root: root.to_owned(), raft: Memory::default(), is_full: false })
    }

    pub fn open_raft(&mut self, dir: &Path) -> io::Result<Arc<dyn Disk>> {
        let folder = Folder::open(dir)?;
        self.raft = Memory::default();
        for name in raft_files(&folder)? {
            self.raft.write(&name, &fs::read(dir.join(&name))?);
        }
        if self.is_full {
            self.raft.fail(0, ErrorKind::StorageFull);
        }
        Ok(Arc::new(Mirror { memory: self.raft.clone(), folder }))
    }

    /// Raft's writes fail after so many more.
    pub fn fill(&mut self, writes: u64) {
        self.is_full = true;
        self.raft.fail(writes, ErrorKind::StorageFull);
    }

    pub fn free(&mut self) {
        self.is_full = false;
        self.raft.repair();
    }

    /// Loses or tears what Raft has not flushed.
    pub fn lose_power(&mut self, seed: u64) -> io::Result<()> {
        let (memory, dir) = (mem::take(&mut self.raft), self.root.join("raft"));
        // A demoted manager has no folder, and one that has not started since the last loss has written nothing.
        if !dir.exists() || memory.list()?.is_empty() {
            return Ok(());
        }
        memory.crash(seed);
        raft_files(&Folder::open(&dir)?)?.iter().try_for_each(|name| fs::remove_file(dir.join(name)))?;
        memory.list()?.iter().try_for_each(|name| fs::write(dir.join(name), memory.read(name)?))
    }

    pub fn image(&self) -> io::Result<Image> {
        let mut image = Image::new();
        for folder in fs::read_dir(&self.root)? {
            for file in fs::read_dir(folder?.path())? {
                let path = file?.path();
                image.insert(path.clone(), fs::read(path)?);
            }
        }
        Ok(image)
    }

    pub fn restore(&self, image: &Image) -> io::Result<()> {
        fs::remove_dir_all(&self.root)?;
        fs::create_dir_all(self.root.join("state"))?;
        for (path, content) in image {
            fs::create_dir_all(path.parent().expect("files are in folders"))?;
            fs::write(path, content)?;
        }
        Ok(())
    }
}

/// The file of events lies beside them, and is written directly.
fn raft_files(folder: &Folder) -> io::Result<Vec<String>> {
    let mut names = folder.list()?;
    names.retain(|name| !name.starts_with("events"));
    names.sort();
    Ok(names)
}

/// Changes the folder after each change that succeeds in memory.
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
        Ok(Box::new(MirroredFile { memory: self.memory.create(name)?, file: self.folder.create(name)? }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.memory.rename(from, to).and_then(|()| self.folder.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.memory.remove(name).and_then(|()| self.folder.remove(name))
    }

    fn sync(&self) -> io::Result<()> {
        self.memory.sync()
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
        self.memory.write_all_at(buf, offset).and_then(|()| self.file.write_all_at(buf, offset))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.memory.sync()
    }
}
