//! Lists a tree without recursion, and with one open folder at a time.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::RawDir;
use rustix::io::Errno;

use super::status::Stamp;
use super::{Context, Root, Status, is_replaced};
use crate::path::{self, SharedPath};
use crate::table::{MAX_NAMES, Shape, Table};
use crate::{Error, Pass, Progress};

const MOUNTED: &str = "another file system is mounted there";

#[derive(Debug)]
pub struct Entry {
    pub path: SharedPath,
    pub shape: Shape,
    pub stamp: Stamp,
    /// In bytes.
    pub allocated: u64,
    /// The number of the inode's names, also outside the tree; 1 for a folder.
    pub links: u32,
}

/// Returns the root and everything below it, in byte order. Paths that `table` has are shared with it.
///
/// A live scan leaves out what vanishes under it.
pub fn scan(root: &Root, table: &Table, kind: Pass, progress: &Progress) -> Result<Vec<Entry>, Error> {
    let top = Status::at(root, b"").context("read", root, b"")?;
    let mut entries = vec![entry(root, table.share(b""), Shape::Folder, &top)?];
    let mut pending = vec![table.share(b"")];
    let mut buffer = Vec::with_capacity(64 << 10);
    while let Some(parent) = pending.pop() {
        let Some((folder, names)) = unless_replaced(list(root, &parent, &mut buffer), kind, root, &parent)? else {
            continue;
        };
        for (name, _) in names {
            progress.check()?;
            let path = table.share(&path::join(&parent, &name));
            let Some((status, shape)) = unless_replaced(inspect(&folder, &name), kind, root, &path)? else { continue };
            if status.is_mount_point(&top) {
                return Err(unsupported(root, &path, MOUNTED));
            }
            if entries.len() >= MAX_NAMES {
                return Err(unsupported(root, b"", "it contains more than 20 million names"));
            }
            if shape == Shape::Folder {
                pending.push(path.clone());
            }
            entries.push(entry(root, path, shape, &status)?);
        }
    }
    entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    Ok(entries)
}

/// The first entry that has changed since the scan. A new name shows as a change of its folder.
pub fn find_change<'a>(root: &Root, entries: &'a [Entry], progress: &Progress) -> Result<Option<&'a Entry>, Error> {
    for siblings in entries.chunk_by(|a, b| path::split(&a.path).0 == path::split(&b.path).0) {
        let parent = path::split(&siblings[0].path).0;
        let Some(folder) = unless_replaced(root.open_folder(parent), Pass::Live, root, parent)? else {
            return Ok(siblings.first());
        };
        for entry in siblings {
            progress.check()?;
            let status = Status::at(&folder, path::split(&entry.path).1).map_err(io::Error::from);
            let status = unless_replaced(status, Pass::Live, root, &entry.path)?;
            if status.is_none_or(|status| status.stamp() != entry.stamp) {
                return Ok(Some(entry));
            }
        }
    }
    Ok(None)
}

/// Looks at single paths of a tree.
pub struct Lister<'a> {
    root: &'a Root,
    top: Status,
    buffer: Vec<u8>,
}

/// With the numbers of their inodes, in byte order.
type Names = Vec<(Vec<u8>, u64)>;

impl<'a> Lister<'a> {
    pub fn new(root: &'a Root) -> Result<Self, Error> {
        Ok(Self { root, top: Status::at(root, b"").context("read", root, b"")?, buffer: Vec::with_capacity(64 << 10) })
    }

    /// `None` if nothing is there.
    pub fn look_at(&self, path: &SharedPath) -> Result<Option<Entry>, Error> {
        let root = self.root;
        let (parent, name) = path::split(path);
        let found = root.open_folder(parent).and_then(|folder| inspect(&folder, name));
        let Some((status, shape)) = unless_replaced(found, Pass::Live, root, path)? else { return Ok(None) };
        if !path.is_empty() && status.is_mount_point(&self.top) {
            return Err(unsupported(root, path, MOUNTED));
        }
        entry(root, path.clone(), shape, &status).map(Some)
    }

    pub fn list(&mut self, folder: &[u8]) -> Result<Names, Error> {
        let listed = unless_replaced(list(self.root, folder, &mut self.buffer), Pass::Last, self.root, folder)?;
        Ok(listed.map(|(_, names)| names).unwrap_or_default())
    }
}

fn list(root: &Root, path: &[u8], buffer: &mut Vec<u8>) -> io::Result<(OwnedFd, Names)> {
    let folder = root.open_folder(path)?;
    let mut names = Vec::new();
    let mut reader = RawDir::new(&folder, buffer.spare_capacity_mut());
    while let Some(entry) = reader.next() {
        let entry = entry?;
        match entry.file_name().to_bytes() {
            b"." | b".." => {}
            name => names.push((name.to_vec(), entry.ino())),
        }
    }
    // A name that is removed and created again during the scan can be listed twice.
    names.sort_unstable();
    names.dedup_by(|(next, _), (previous, _)| next == previous);
    Ok((folder, names))
}

fn inspect(folder: &OwnedFd, name: &[u8]) -> io::Result<(Status, Shape)> {
    let status = Status::at(folder, name)?;
    match status.shape(folder, name) {
        // It is no longer a symbolic link.
        Err(Errno::INVAL) => Err(Errno::NOENT.into()),
        shape => Ok((status, shape?)),
    }
}

fn entry(root: &Root, path: SharedPath, shape: Shape, status: &Status) -> Result<Entry, Error> {
    if path.len() > path::MAX_LENGTH {
        return Err(unsupported(root, &path, "its path within the folder is longer than 4095 bytes"));
    }
    if status.is_immutable() {
        return Err(unsupported(root, &path, "it is immutable or append-only; clear the flag with chattr -ia"));
    }
    let links = if shape == Shape::Folder { 1 } else { status.raw().stx_nlink };
    Ok(Entry { path, shape, stamp: status.stamp(), allocated: status.allocated(), links })
}

fn unless_replaced<T>(result: io::Result<T>, kind: Pass, root: &Root, path: &[u8]) -> Result<Option<T>, Error> {
    match (result, kind) {
        (Err(error), Pass::Live) if is_replaced(&error) => Ok(None),
        (Err(error), Pass::Last) if is_replaced(&error) => Err(Error::Changed { path: root.shown(path) }),
        (result, Pass::Live | Pass::Last) => result.map(Some).context("read", root, path),
    }
}

fn unsupported(root: &Root, path: &[u8], reason: &'static str) -> Error {
    Error::Unsupported { path: root.shown(path), reason }
}
