//! The folder that is copied, accessed only through its descriptor.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::path::DecInt;

use super::{Handle, Status};
use crate::table::Shape;
use crate::{Error, path};

const FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
const DESCRIPTORS: &str = "/proc/self/fd";

pub struct Root {
    fd: OwnedFd,
    /// For messages only.
    location: Vec<u8>,
    /// `/proc/self/fd`, through which an inode is opened again once its type is known.
    descriptors: OwnedFd,
}

/// Adds to the error of a system call what was tried, and on which path.
pub trait Context<T> {
    fn context(self, action: &'static str, root: &Root, path: &[u8]) -> Result<T, Error>;

    /// For a call that reads or flushes a source, whose disk may have failed.
    fn source_context(self, action: &'static str, root: &Root, path: &[u8]) -> Result<T, Error>;
}

impl Root {
    pub fn open(location: &Path) -> Result<Self, Error> {
        let open = |location: &[u8]| {
            let failed =
                |errno: Errno| Error::Disk { action: "open", path: path::shown(location), cause: errno.into() };
            fs::open(location, FOLDER, Mode::empty()).map_err(failed)
        };
        let location = location.as_os_str().as_bytes();
        Ok(Self { fd: open(location)?, location: location.to_vec(), descriptors: open(DESCRIPTORS.as_bytes())? })
    }

    /// Creates the folder and its parents where they are missing, closed to other users.
    pub fn create_all(location: &Path) -> Result<Self, Error> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(location);
        created.map_err(|cause| Error::disk("create", location, cause))?;
        Self::open(location)
    }

    /// The full path, for a message.
    pub fn shown(&self, path: &[u8]) -> String {
        path::shown(&path::join(&self.location, path))
    }

    pub fn open_folder(&self, path: &[u8]) -> io::Result<OwnedFd> {
        self.resolve(path, FOLDER, Mode::empty())
    }

    /// Opens whatever is at `path`: a file with `access`, a folder for reading, and anything else only as a path.
    ///
    /// Opening a device has effects and opening a pipe blocks, so the type is checked on a descriptor that does neither.
    pub fn open_inode(&self, path: &[u8], access: OFlags) -> io::Result<(Handle, Status)> {
        let fd = self.resolve(path, OFlags::PATH | OFlags::NOFOLLOW, Mode::empty())?;
        let status = Status::at(&fd, b"")?;
        let flags = match status.file_type() {
            // Without `NONBLOCK`, a lease of a container would delay the call by 45 s.
            FileType::RegularFile => access | OFlags::NONBLOCK | OFlags::CLOEXEC,
            FileType::Directory => FOLDER,
            _ => return Ok((Handle::path_only(fd), status)),
        };
        let reopen = |flags| fs::openat(&self.descriptors, DecInt::new(fd.as_raw_fd()), flags, Mode::empty());
        let opened = match reopen(flags | OFlags::NOATIME) {
            Err(Errno::PERM) => reopen(flags),
            result => result,
        };
        Ok((Handle::opened(opened?), status))
    }

    /// Creates an inode that only its owner can use until it has its attributes.
    pub fn create(&self, path: &[u8], shape: &Shape) -> io::Result<Handle> {
        let private = Mode::RUSR | Mode::WUSR;
        let make_node =
            |file_type, device| self.in_parent(path, |fd, name| fs::mknodat(fd, name, file_type, private, device));
        match *shape {
            Shape::File => {
                return self.resolve(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, private).map(Handle::opened);
            }
            Shape::Folder => self.make_folder(path)?,
            Shape::Symlink(ref target) => self.in_parent(path, |fd, name| fs::symlinkat(&**target, fd, name))?,
            Shape::CharacterDevice(major, minor) => make_node(FileType::CharacterDevice, fs::makedev(major, minor))?,
            Shape::BlockDevice(major, minor) => make_node(FileType::BlockDevice, fs::makedev(major, minor))?,
            Shape::Pipe => make_node(FileType::Fifo, 0)?,
            Shape::Foreign => return Err(Errno::INVAL.into()),
        }
        Ok(self.open_inode(path, OFlags::WRONLY)?.0)
    }

    /// A file for reading and writing that vanishes when it is closed.
    pub fn create_unnamed(&self) -> io::Result<File> {
        Ok(self.resolve(b"", OFlags::RDWR | OFlags::TMPFILE, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Makes the names in a folder durable.
    pub fn sync(&self, folder: &[u8]) -> Result<(), Error> {
        self.open_folder(folder).and_then(|fd| Ok(fs::fsync(fd)?)).context("sync", self, folder)
    }

    pub fn make_folder(&self, path: &[u8]) -> io::Result<()> {
        self.in_parent(path, |fd, name| fs::mkdirat(fd, name, Mode::RWXU))
    }

    /// A folder must be empty.
    pub fn remove(&self, path: &[u8]) -> io::Result<()> {
        self.in_parent(path, |fd, name| match fs::unlinkat(fd, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => fs::unlinkat(fd, name, AtFlags::REMOVEDIR),
            result => result,
        })
    }

    pub fn rename(&self, from: &[u8], to: &[u8]) -> io::Result<()> {
        let (parent, from) = path::split(from);
        let parent = self.open_folder(parent)?;
        self.in_parent(to, |fd, name| fs::renameat(&parent, from, fd, name))
    }

    pub fn link(&self, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.link_from(self, from, to)
    }

    /// `from` is below `other`.
    pub fn link_from(&self, other: &Self, from: &[u8], to: &[u8]) -> io::Result<()> {
        let (parent, from) = path::split(from);
        let parent = other.open_folder(parent)?;
        self.in_parent(to, |fd, name| fs::linkat(&parent, from, fd, name, AtFlags::empty()))
    }

    fn in_parent(&self, path: &[u8], call: impl FnOnce(&OwnedFd, &[u8]) -> rustix::io::Result<()>) -> io::Result<()> {
        let (parent, name) = path::split(path);
        Ok(call(&self.open_folder(parent)?, name)?)
    }

    fn resolve(&self, path: &[u8], flags: OFlags, mode: Mode) -> io::Result<OwnedFd> {
        let path = if path.is_empty() { b"." } else { path };
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        Ok(fs::openat2(&self.fd, path, flags | OFlags::CLOEXEC, mode, resolve)?)
    }
}

impl AsFd for Root {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, action: &'static str, root: &Root, path: &[u8]) -> Result<T, Error> {
        self.map_err(|cause| Error::Disk { action, path: root.shown(path), cause: cause.into() })
    }

    fn source_context(self, action: &'static str, root: &Root, path: &[u8]) -> Result<T, Error> {
        match self.map_err(Into::into) {
            Err(cause) if is_disk_failure(&cause) => Err(Error::SourceDisk { action, path: root.shown(path), cause }),
            result => result.context(action, root, path),
        }
    }
}

/// Whether the error of a read or a flush means that data is lost. A thinly provisioned disk reports `ENOSPC`.
pub fn is_disk_failure(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::IO | Errno::NOSPC | Errno::NODATA | Errno::UCLEAN | Errno::BADMSG)
    )
}

/// Whether the error means that a writer has removed a name, or given it to an inode of another type.
pub fn is_replaced(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
}
