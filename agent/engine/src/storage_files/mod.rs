//! Lists, reads and changes the files in a stack's storage, without a container.
//!
//! Containers change them at any time, so no link below the storage's root is followed. All functions block.

#[cfg(test)]
mod tests;
mod upload;

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Gid, Uid};
use rustix::io::Errno;
use skep_archive::remove::remove_tree_at;
use skep_archive::{ArchiveError, Download, Node, Walk, open_folder};
use skep_proto::model::files::PathStat;
use skep_proto::model::stack::files::FileEntry;
use skep_proto::path::clean_relative;

pub use self::upload::Upload;

/// Bytes of the names in one folder: enough for two million of usual length.
const MAX_NAMES: usize = 128 << 20;

/// An absolute path without links.
#[derive(Debug, Clone)]
pub struct StoragePath(PathBuf);

impl StoragePath {
    /// The links in `root` are followed, as by a mount.
    pub fn new(root: &Path, below: &str) -> io::Result<Self> {
        Ok(Self(root.canonicalize()?.join(clean_relative(below)).components().collect()))
    }

    /// Whether one contains the other.
    pub fn overlaps(&self, mounted: &Path) -> bool {
        mounted.canonicalize().is_ok_and(|mounted| mounted.starts_with(&self.0) || self.0.starts_with(&mounted))
    }

    /// The entries of a folder after its own, or the one of a file.
    pub fn list(&self) -> Result<Vec<FileEntry>, ArchiveError> {
        let node = open(&self.0)?;
        if !node.is_dir() {
            return Ok(vec![entry(&node, self.name())?]);
        }
        let mut entries = vec![entry(&node, b".")?];
        let mut walk = Walk::new(&node)?;
        while let Some(child) = walk.next_node()? {
            entries.push(entry(&child, walk.path())?);
        }
        Ok(entries)
    }

    pub fn read(&self) -> io::Result<(PathStat, Download)> {
        let node = open(&self.0)?;
        let FileEntry { name, mode, size, .. } = entry(&node, if node.is_dir() { b"." } else { self.name() })?;
        let stat = PathStat { name: name.clone(), mode, size, ..PathStat::default() };
        Ok((
            stat,
            skep_archive::produce(move |out| skep_archive::pack_tree(&node, Some(name.as_bytes()), out, &|| Ok(()))),
        ))
    }

    pub fn set_owner(&self, uid: Option<u32>, gid: Option<u32>, is_recursive: bool) -> Result<(), ArchiveError> {
        set_owner(&open(&self.0)?, uid, gid, is_recursive)?;
        Ok(self.flush()?)
    }

    /// Empties a folder. Anything else is removed, unless it is a file that must stay.
    pub fn clear(&self, keeps_file: bool) -> Result<(), ArchiveError> {
        let node = open(&self.0)?;
        match node.kind() {
            FileType::Directory => clear(&node)?,
            FileType::RegularFile if keeps_file => drop(File::create(node.path())?),
            _ => remove(&self.parent()?, self.name())?,
        }
        Ok(self.flush()?)
    }

    fn name(&self) -> &[u8] {
        self.0.file_name().unwrap_or_default().as_bytes()
    }

    fn parent(&self) -> io::Result<Node> {
        open(self.0.parent().unwrap_or(&self.0))
    }

    /// Itself if it is a folder, or else its parent.
    fn folder_path(&self) -> &Path {
        if open(&self.0).is_ok_and(|node| node.is_dir()) {
            self.0.as_path()
        } else {
            self.0.parent().unwrap_or(&self.0)
        }
    }

    fn flush(&self) -> io::Result<()> {
        Ok(fs::syncfs(open_for_reading(&open(self.folder_path())?)?)?)
    }
}

fn open(path: &Path) -> io::Result<Node> {
    match Node::open(open_folder(Path::new("/"))?, path.as_os_str().as_bytes()) {
        Err(Errno::LOOP) => Err(io::Error::other("the path leads through a symbolic link: name its target")),
        node => Ok(node?),
    }
}

fn open_for_reading(folder: &Node) -> io::Result<File> {
    let flags = fs::OFlags::RDONLY | fs::OFlags::DIRECTORY | fs::OFlags::CLOEXEC;
    Ok(fs::openat(folder, ".", flags, fs::Mode::empty())?.into())
}

fn entry(node: &Node, name: &[u8]) -> io::Result<FileEntry> {
    let stat = node.stat();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(FileEntry {
        name: text(name),
        mode: stat.st_mode,
        uid: stat.st_uid,
        gid: stat.st_gid,
        size: stat.st_size.unsigned_abs(),
        modified: stat.st_mtime,
        target: if node.kind() == FileType::Symlink { Some(text(&node.link()?)) } else { None },
    })
}

fn set_owner(top: &Node, uid: Option<u32>, gid: Option<u32>, is_recursive: bool) -> Result<(), ArchiveError> {
    if [uid, gid].contains(&Some(u32::MAX)) {
        return Err(io::Error::other("that number is too large for a user or group").into());
    }
    let set = |node: &Node| {
        fs::chownat(node, "", uid.map(Uid::from_raw), gid.map(Gid::from_raw), AtFlags::EMPTY_PATH)
            .map_err(io::Error::from)
    };
    set(top)?;
    if is_recursive && top.is_dir() {
        let mut walk = Walk::new(top)?;
        while let Some(node) = walk.next_node()? {
            set(&node)?;
            if node.is_dir() {
                walk.enter(node)?;
            }
        }
    }
    Ok(())
}

fn names(folder: &Node) -> Result<Vec<Vec<u8>>, ArchiveError> {
    folder.names(&mut { MAX_NAMES })
}

fn clear(folder: &Node) -> Result<(), ArchiveError> {
    Ok(names(folder)?.iter().try_for_each(|name| remove(folder, name))?)
}

fn remove(parent: &Node, name: &[u8]) -> io::Result<()> {
    match fs::unlinkat(parent, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => Ok(remove_tree_at(parent, name)?),
        removed => Ok(removed?),
    }
}
