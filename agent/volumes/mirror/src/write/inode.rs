//! One inode of a copy, from the record that opens it to the one that closes it.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use rustix::fs::{self, FallocateFlags, FileType, OFlags};
use rustix::io::Errno;

use super::Unsynced;
use crate::attributes::Attributes;
use crate::disk::extents::CLONE_STEP;
use crate::disk::{CHUNK, Context, Handle, Root, Status, sys};
use crate::hash::BLOCK;
use crate::table::Shape;
use crate::{Error, Pass, Progress};

/// The disk starts to write after this many bytes of a file, so that it works while more arrive.
const WRITE_BEHIND: u64 = 8 << 20;
const BLOCK_BYTES: u64 = BLOCK as u64;

pub struct OpenInode {
    path: Vec<u8>,
    handle: Handle,
    /// What the file's size must become, and what it is on the disk.
    size: u64,
    current_size: u64,
    is_symlink: bool,
    dirty_bytes: u64,
    /// Its size when it was opened. Writes below it mostly need no space.
    first_size: u64,
}

/// What the kernel reports of an inode that was closed.
pub struct Stored {
    pub shape: Shape,
    pub attributes: Attributes,
    pub status: Status,
}

impl OpenInode {
    pub fn create(root: &Root, path: &[u8], shape: &Shape, size: u64) -> Result<Self, Error> {
        let handle = root.create(path, shape).context("create", root, path)?;
        let is_symlink = matches!(shape, Shape::Symlink(_));
        Ok(Self { path: path.to_vec(), handle, size, current_size: 0, is_symlink, dirty_bytes: 0, first_size: 0 })
    }

    pub fn change(root: &Root, path: &[u8], size: u64) -> Result<Self, Error> {
        let (handle, status) = root.open_inode(path, OFlags::WRONLY).context("open", root, path)?;
        let current_size = status.stamp().size;
        let is_symlink = status.file_type() == FileType::Symlink;
        Ok(Self {
            path: path.to_vec(),
            handle,
            size,
            current_size,
            is_symlink,
            dirty_bytes: 0,
            first_size: current_size,
        })
    }

    pub fn write(&mut self, root: &Root, block: u64, content: &[u8]) -> Result<(), Error> {
        let offset = block.saturating_mul(BLOCK_BYTES);
        let length = content.len() as u64;
        if offset.saturating_add(length) > self.first_size && !super::has_room(root, length) {
            let full =
                std::io::Error::new(std::io::ErrorKind::StorageFull, "the rest of the disk is kept for services");
            return Err(full).context("write", root, &self.path);
        }
        // A file that grows write by write gets extra space from XFS, which would fill its holes.
        if self.current_size < self.size && offset.saturating_add(length) < self.size {
            self.resize(root, self.size)?;
        }
        self.handle.file().write_all_at(content, offset).context("write", root, &self.path)?;
        self.current_size = self.current_size.max(offset.saturating_add(length));
        self.dirty_bytes += length;
        Ok(())
    }

    pub fn punch(&mut self, root: &Root, block: u64, count: u64) -> Result<(), Error> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let offset = block.saturating_mul(BLOCK_BYTES);
        let length = count.saturating_mul(BLOCK_BYTES);
        fs::fallocate(self.handle.file(), flags, offset, length).context("punch a hole into", root, &self.path)
    }

    /// Replaces the content by a clone of `source`. Returns false, and leaves the file empty, if the file system
    /// refuses this pair of files, as btrfs does if only one of them is `nodatacow`.
    pub fn clone_content(&mut self, root: &Root, source: &File, progress: &Progress) -> Result<bool, Error> {
        self.resize(root, 0)?;
        while self.current_size < self.size {
            progress.check()?;
            let length = CLONE_STEP.min(self.size - self.current_size);
            match sys::clone_range(source.as_fd(), self.handle.file().as_fd(), self.current_size, length) {
                Ok(()) => self.current_size += length,
                Err(Errno::INVAL | Errno::XDEV | Errno::OPNOTSUPP) => return self.clone_rest(root, source),
                Err(errno) => return Err(errno).context("clone a file to", root, &self.path),
            }
        }
        Ok(true)
    }

    /// Makes a range within the file's size equal to that of `source`, and leaves no dirty page.
    pub fn clone_range(&self, root: &Root, source: &File, range: Range<u64>) -> Result<(), Error> {
        match sys::clone_range(source.as_fd(), self.handle.file().as_fd(), range.start, range.end - range.start) {
            // A writer has changed the size of the source, or the file system refuses this pair of files.
            Err(Errno::INVAL | Errno::XDEV | Errno::OPNOTSUPP) => {
                self.copy_range(source, range).context("write", root, &self.path)
            }
            result => result.context("clone a file to", root, &self.path),
        }
    }

    /// Lets the disk start on a large file. Call it after a write.
    pub fn write_behind(&mut self, root: &Root) -> Result<(), Error> {
        self.start_write_back(root, WRITE_BEHIND)
    }

    /// Lets the disk start on the rest. Many small files are written faster together, by the sync at the end.
    pub fn write_rest(&mut self, root: &Root, unsynced: &Unsynced) -> Result<(), Error> {
        self.start_write_back(root, if unsynced.is_few() { 1 } else { WRITE_BEHIND / 32 })
    }

    /// Sets the size and the attributes, and checks that the file system has stored them.
    pub fn close(&mut self, root: &Root, attributes: &Attributes, kind: Pass) -> Result<Stored, Error> {
        self.resize(root, self.size)?;
        let path = &*self.path;
        self.handle.set_attributes(attributes, self.is_symlink).context("set the attributes of", root, path)?;
        let status = self.handle.status().context("read", root, path)?;
        let stored = self.handle.attributes(&status).context("read the attributes of", root, path)?;
        // A live pass can read a mode and an ACL that contradict each other. The next pass then sends both again.
        let may_differ = kind == Pass::Live && attributes.has_access_acl();
        if let Some(what) = stored.difference(attributes)
            && !may_differ
        {
            return Err(Error::NotStored { path: root.shown(path), what });
        }
        let shape = status.shape(self.handle.file(), b"").context("read", root, path)?;
        Ok(Stored { shape, attributes: stored, status })
    }

    pub fn path(&self) -> &[u8] {
        &self.path
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// The size on the disk, and what it must become.
    pub fn sizes(&self) -> (u64, u64) {
        (self.current_size, self.size)
    }

    /// Copies as much of the range as the source has.
    fn copy_range(&self, mut source: &File, range: Range<u64>) -> std::io::Result<()> {
        let mut chunk = Vec::with_capacity(CHUNK);
        for offset in range.clone().step_by(CHUNK) {
            chunk.clear();
            source.seek(SeekFrom::Start(offset))?;
            source.take((range.end - offset).min(CHUNK as u64)).read_to_end(&mut chunk)?;
            // The tail of a file that grows needs too little to fail a pass.
            if chunk.len() == CHUNK && !super::has_room(self.handle.file(), CHUNK as u64) {
                return Err(std::io::ErrorKind::StorageFull.into());
            }
            self.handle.file().write_all_at(&chunk, offset)?;
        }
        sys::write_back(self.handle.file().as_fd())
    }

    /// A range is also refused if a writer has changed the size of the source, so this clones up to its present end.
    fn clone_rest(&mut self, root: &Root, source: &File) -> Result<bool, Error> {
        let cloned = sys::clone_range(source.as_fd(), self.handle.file().as_fd(), self.current_size, 0);
        let has_shrunk = || source.metadata().is_ok_and(|source| source.len() <= self.current_size);
        let is_cloned = match cloned {
            Ok(()) => true,
            Err(Errno::INVAL | Errno::XDEV | Errno::OPNOTSUPP) => has_shrunk(),
            Err(errno) => return Err(errno).context("clone a file to", root, &self.path),
        };
        self.current_size = self.handle.status().context("read", root, &self.path)?.stamp().size;
        if !is_cloned {
            self.resize(root, 0)?;
        }
        Ok(is_cloned)
    }

    pub fn resize(&mut self, root: &Root, size: u64) -> Result<(), Error> {
        if std::mem::replace(&mut self.current_size, size) != size {
            self.handle.file().set_len(size).context("set the size of", root, &self.path)?;
        }
        Ok(())
    }

    fn start_write_back(&mut self, root: &Root, threshold: u64) -> Result<(), Error> {
        if self.dirty_bytes >= threshold {
            self.dirty_bytes = 0;
            sys::start_write_back(self.handle.file().as_fd()).context("write", root, &self.path)?;
        }
        Ok(())
    }
}
