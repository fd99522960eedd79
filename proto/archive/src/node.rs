//! One object of a file system. A node holds the files of containers by `O_PATH` descriptors. A client's own files need
//! no such care, and are known by their paths: macOS has no such descriptors, and a confined client no `/proc`.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
#[cfg(target_os = "linux")]
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{self, Dir, FileType, Mode, OFlags, Stat};

use super::ArchiveError;
use crate::unpack::{Entry, Kind};

#[cfg(target_os = "linux")]
const CAPABILITY: &[u8] = b"security.capability";
/// Limit on one extended attribute (xattr(7)).
#[cfg(target_os = "linux")]
const MAX_XATTR: usize = 64 << 10;
/// Bytes that a name takes in memory besides its text.
const NAME_OVERHEAD: usize = 48;

#[derive(Debug)]
pub struct Node {
    #[cfg(target_os = "linux")]
    fd: OwnedFd,
    /// Of a client's own file.
    own_path: Option<PathBuf>,
    stat: Stat,
}

/// Opens a folder of this machine, as the root of a walk.
///
/// # Errors
/// As open(2).
#[cfg(target_os = "linux")]
pub fn open_folder(path: &Path) -> io::Result<Node> {
    Ok(Node::new(fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)?)
}

#[cfg(target_os = "linux")]
impl Node {
    /// Opens `path` below `root`, without following any link. A link itself can be opened.
    pub fn open(root: impl AsFd, path: &[u8]) -> rustix::io::Result<Self> {
        let resolve = fs::ResolveFlags::IN_ROOT | fs::ResolveFlags::NO_SYMLINKS;
        let path = if path.is_empty() { b"." } else { path };
        loop {
            match fs::openat2(&root, path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty(), resolve) {
                // The kernel cannot rule out a concurrent rename.
                Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
                fd => return Self::new(fd?),
            }
        }
    }

    pub fn new(fd: OwnedFd) -> rustix::io::Result<Self> {
        let stat = fs::fstat(&fd)?;
        Ok(Self { fd, own_path: None, stat })
    }

    /// An extended attribute; `None` if there is none or the file system has none.
    pub fn xattr(&self, name: &[u8]) -> Option<Vec<u8>> {
        let mut value = vec![0; fs::getxattr_query(self.location(), name).ok()?.min(MAX_XATTR)];
        let length = fs::getxattr(self.location(), name, &mut value[..]).ok()?;
        value.truncate(length);
        Some(value)
    }

    /// Capabilities, and attributes of users. The others belong to this machine or to overlayfs.
    fn xattrs(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        // Most files have none.
        let length = fs::listxattr_query(self.location()).unwrap_or(0);
        let mut names = vec![0; length.min(MAX_XATTR)];
        let length = if names.is_empty() { 0 } else { fs::listxattr(self.location(), &mut names[..]).unwrap_or(0) };
        let mut wanted: Vec<&[u8]> = names[..length]
            .split(|byte| *byte == 0)
            .filter(|name| *name == CAPABILITY || (name.starts_with(b"user.") && !name.starts_with(b"user.overlay.")))
            .collect();
        wanted.sort_unstable();
        wanted.into_iter().filter_map(|name| Some((name.to_vec(), self.xattr(name)?))).collect()
    }

    /// A path to this object, valid while the node lives.
    pub fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.fd.as_raw_fd())
    }
}

impl Node {
    /// An object of the client's user. A link at the end of the path is not followed.
    pub fn of_user(path: &Path) -> rustix::io::Result<Self> {
        Ok(Self {
            #[cfg(target_os = "linux")]
            fd: fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?,
            own_path: Some(path.to_owned()),
            stat: fs::lstat(path)?,
        })
    }

    /// Opens a relative path without links below this directory; an empty one opens this object again.
    pub fn below(&self, path: &[u8]) -> rustix::io::Result<Self> {
        #[cfg(target_os = "linux")]
        if self.own_path.is_none() {
            return Self::open(self, path);
        }
        let parts = path.split(|byte| *byte == b'/').filter(|part| !part.is_empty());
        Self::of_user(&parts.fold(self.location(), |whole, part| whole.join(OsStr::from_bytes(part))))
    }

    fn location(&self) -> PathBuf {
        #[cfg(target_os = "linux")]
        if self.own_path.is_none() {
            return self.path().into();
        }
        self.own_path.clone().unwrap_or_default()
    }

    /// Those of other systems mean nothing to a container.
    #[cfg(not(target_os = "linux"))]
    fn xattrs(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        Vec::new()
    }

    pub fn stat(&self) -> &Stat {
        &self.stat
    }

    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    pub fn is_dir(&self) -> bool {
        self.kind() == FileType::Directory
    }

    /// Whether it marks a name of the lower layers as deleted (kernel, overlayfs.rst).
    pub fn is_whiteout(&self) -> bool {
        self.kind() == FileType::CharacterDevice && self.stat.st_rdev == 0
    }

    /// The target of a symbolic link.
    pub fn link(&self) -> rustix::io::Result<Vec<u8>> {
        #[cfg(target_os = "linux")]
        let target = fs::readlinkat(&self.fd, "", Vec::new())?;
        #[cfg(not(target_os = "linux"))]
        let target = fs::readlink(self.location(), Vec::new())?;
        Ok(target.into_bytes())
    }

    /// Its entry in an archive; `None` for a socket, which archives do not have.
    #[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
    pub fn entry(&self, path: Vec<u8>) -> io::Result<Option<Entry>> {
        let kind = match self.kind() {
            FileType::RegularFile => Kind::File,
            FileType::Directory => Kind::Directory,
            FileType::Symlink => Kind::Symlink,
            FileType::CharacterDevice => Kind::CharDevice,
            FileType::BlockDevice => Kind::BlockDevice,
            FileType::Fifo => Kind::Fifo,
            FileType::Socket | FileType::Unknown => return Ok(None),
        };
        let stat = &self.stat;
        Ok(Some(Entry {
            path,
            link: if kind == Kind::Symlink { self.link()? } else { Vec::new() },
            mode: u32::from(stat.st_mode) & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            mtime: (stat.st_mtime, u32::try_from(stat.st_mtime_nsec).unwrap_or_default()),
            device: (fs::major(stat.st_rdev), fs::minor(stat.st_rdev)),
            size: if kind == Kind::File { u64::try_from(stat.st_size).unwrap_or_default() } else { 0 },
            xattrs: if matches!(kind, Kind::File | Kind::Directory) { self.xattrs() } else { Vec::new() },
            kind,
        }))
    }

    /// Opens a regular file for reading: this very file, whatever has its name by then.
    pub fn read(&self) -> io::Result<File> {
        if self.kind() != FileType::RegularFile {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        File::open(self.location())
    }

    /// The names in a directory, sorted. Their bytes are taken from `budget`.
    pub fn names(&self, budget: &mut usize) -> Result<Vec<Vec<u8>>, ArchiveError> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        #[cfg(target_os = "linux")]
        let opened = fs::openat(&self.fd, ".", flags, Mode::empty()).map_err(io::Error::from)?;
        #[cfg(not(target_os = "linux"))]
        let opened = fs::open(self.location(), flags, Mode::empty()).map_err(io::Error::from)?;
        let mut names = Vec::new();
        for entry in Dir::new(opened).map_err(io::Error::from)? {
            let entry = entry.map_err(io::Error::from)?;
            let name = entry.file_name().to_bytes();
            if matches!(name, b"." | b"..") {
                continue;
            }
            *budget = budget
                .checked_sub(name.len() + NAME_OVERHEAD)
                .ok_or(ArchiveError::TooManyEntries { limit: names.len() as u64 })?;
            names.push(name.to_vec());
        }
        names.sort_unstable();
        Ok(names)
    }

    /// What [`Self::names`] took from its budget for these names.
    pub fn cost(names: &[Vec<u8>]) -> usize {
        names.iter().map(|name| name.len() + NAME_OVERHEAD).sum()
    }
}

#[cfg(target_os = "linux")]
impl AsFd for Node {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
