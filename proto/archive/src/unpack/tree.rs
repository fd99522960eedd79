//! The directory into which a layer is unpacked, accessed only through its descriptor.
//!
//! openat2(2) opens parents with `RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS`, so that no symbolic link of the archive
//! leads outside. The latest ones stay open, because most entries have the same parent as the previous one.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::rc::Rc;

use rustix::fs::{
    self, AtFlags, Dev, FileType, Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;

use super::tarstream::{Entry, Kind, TarStream};
use super::{ArchiveError, Piece, clean, shown};
use crate::remove::remove_tree_at;
use crate::write_behind;

/// Limit on open parents. Archives list a tree depth first, so few are enough.
const MAX_OPEN: usize = 64;
/// Bytes per write.
const COPY_BUFFER: usize = 128 * 1024;
/// Limit on stored directory paths, in bytes. 128 MiB are enough for 2 million directories of usual depth.
const MAX_PATH_BYTES: usize = 128 << 20;
/// Limit on the links that are followed for one path, as in Linux.
const MAX_LINKS: usize = 40;
const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::RDONLY).union(OFlags::CLOEXEC);
const OPAQUE_XATTR: &str = "trusted.overlay.opaque";

pub struct Tree {
    root: Rc<OwnedFd>,
    open: HashMap<Vec<u8>, Rc<OwnedFd>>,
    /// Directories with their modification times, which are set at the end, because every new entry in a directory
    /// changes its time.
    times: Vec<(Vec<u8>, (i64, u32))>,
    /// Directories that were created as parents, and have had no entry since.
    unlisted: BTreeSet<Vec<u8>>,
    /// Whether a missing target of a link among the parents is created. Docker does that only in layers.
    creates_targets: bool,
    path_bytes: usize,
    buffer: Vec<u8>,
}

type Components<'a> = [&'a [u8]];

impl Tree {
    /// Opens the existing directory `root` of a layer.
    pub fn open(root: &Path) -> Result<Self, ArchiveError> {
        let root = fs::open(root, DIRECTORY, Mode::empty()).map_err(io::Error::from)?;
        Ok(Self { creates_targets: true, ..Self::new(root) })
    }

    /// Continues below an open directory.
    pub fn new(root: OwnedFd) -> Self {
        Self {
            root: Rc::new(root),
            open: HashMap::new(),
            times: Vec::new(),
            unlisted: BTreeSet::new(),
            creates_targets: false,
            path_bytes: 0,
            buffer: vec![0; COPY_BUFFER],
        }
    }

    /// What exists at `path`; the last component is not followed.
    pub fn kind_at(&mut self, path: &Components<'_>) -> Option<FileType> {
        let (name, parent) = path.split_last()?;
        let parent = self.open_dir(parent).ok()?;
        let stat = fs::statat(&*parent, *name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        Some(FileType::from_raw_mode(stat.st_mode))
    }

    /// Sets the directories' times, and flushes the file system.
    pub fn finish(&mut self) -> Result<(), ArchiveError> {
        self.set_times()?;
        fs::syncfs(&*self.root).map_err(io::Error::from)?;
        Ok(())
    }

    pub fn into_unlisted(self) -> BTreeSet<Vec<u8>> {
        self.unlisted
    }

    /// Sets the directories' times.
    pub fn set_times(&mut self) -> Result<(), ArchiveError> {
        self.open.clear();
        for (path, time) in std::mem::take(&mut self.times) {
            // A later entry may have replaced the directory.
            if let Ok(fd) = self.open_beneath(&path) {
                fs::futimens(&fd, &timestamps(time)).map_err(|e| failed(&path, e))?;
            }
        }
        Ok(())
    }

    /// Creates a regular file with the archive's current content.
    pub fn write_file<R: Read>(
        &mut self,
        path: &Components<'_>,
        entry: &Entry,
        content: &mut TarStream<R>,
    ) -> Result<(), ArchiveError> {
        let file = self.create_file(path, entry)?;
        let mut left = entry.size;
        while left > 0 {
            let want = usize::try_from(left).unwrap_or(usize::MAX).min(self.buffer.len());
            content.read_exact(&mut self.buffer[..want])?;
            write_all(&file, &self.buffer[..want], None).map_err(|e| failed(&entry.path, e))?;
            write_behind(&file, entry.size - left, want);
            left -= want as u64;
        }
        set_file_metadata(&file, entry)
    }

    /// Creates a sparse file.
    pub fn write_sparse<R: Read>(
        &mut self,
        path: &Components<'_>,
        entry: &Entry,
        pieces: &[Piece],
        content: &mut TarStream<R>,
    ) -> Result<(), ArchiveError> {
        let file = self.create_file(path, entry)?;
        fs::ftruncate(&file, entry.size).map_err(|e| failed(&entry.path, e))?;
        for Piece { offset, length } in pieces {
            let mut at = *offset;
            let mut left = *length;
            while left > 0 {
                let want = usize::try_from(left).unwrap_or(usize::MAX).min(self.buffer.len());
                content.read_exact(&mut self.buffer[..want])?;
                write_all(&file, &self.buffer[..want], Some(at)).map_err(|e| failed(&entry.path, e))?;
                at += want as u64;
                left -= want as u64;
            }
        }
        set_file_metadata(&file, entry)
    }

    /// Creates a directory, or changes owner, mode and times of an existing one.
    pub fn make_directory(&mut self, path: &Components<'_>, entry: &Entry) -> Result<(), ArchiveError> {
        let fd = match path.split_last() {
            None => self.root.clone(),
            Some((name, parent)) => {
                let parent = self.parent(parent)?;
                Rc::new(self.ensure_directory(&parent, name).map_err(|e| failed(&entry.path, e))?)
            }
        };
        set_owner(&*fd, entry)?;
        fs::fchmod(&*fd, Mode::from_raw_mode(entry.mode)).map_err(|e| failed(&entry.path, e))?;
        for (name, value) in allowed_xattrs(entry) {
            set_xattr(fs::fsetxattr(&*fd, name, value, XattrFlags::empty()), entry)?;
        }
        let joined = path.join(&b'/');
        self.count_path(&joined)?;
        self.unlisted.remove(&joined);
        self.times.push((joined, entry.mtime));
        Ok(())
    }

    fn count_path(&mut self, path: &[u8]) -> Result<(), ArchiveError> {
        self.path_bytes += path.len() + size_of::<(Vec<u8>, (i64, u32))>();
        if self.path_bytes > MAX_PATH_BYTES {
            return Err(ArchiveError::TooManyEntries { limit: (self.times.len() + self.unlisted.len()) as u64 });
        }
        Ok(())
    }

    /// Creates a symbolic link. Its target may be any text, because it is never followed here.
    pub fn make_symlink(&mut self, path: &Components<'_>, entry: &Entry) -> Result<(), ArchiveError> {
        let (name, parent) = self.split_parent(path, &entry.path)?;
        self.replacing(&parent, name, &entry.path, || fs::symlinkat(entry.link.as_slice(), &*parent, name))?;
        self.set_node_metadata(&parent, name, entry)
    }

    /// Creates a device or named pipe.
    pub fn make_node(&mut self, path: &Components<'_>, entry: &Entry) -> Result<(), ArchiveError> {
        let (name, parent) = self.split_parent(path, &entry.path)?;
        let (kind, device): (FileType, Dev) = match entry.kind {
            Kind::CharDevice => (FileType::CharacterDevice, fs::makedev(entry.device.0, entry.device.1)),
            Kind::BlockDevice => (FileType::BlockDevice, fs::makedev(entry.device.0, entry.device.1)),
            _ => (FileType::Fifo, 0),
        };
        self.replacing(&parent, name, &entry.path, || {
            fs::mknodat(&*parent, name, kind, Mode::from_raw_mode(0o600), device)
        })?;
        self.set_node_metadata(&parent, name, entry)?;
        // After the owner, because changing it clears set-id bits. Through a descriptor, because a process of the
        // container may have replaced the name with a link.
        let node = fs::openat(&*parent, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
            .map_err(|e| failed(&entry.path, e))?;
        if fs::fstat(&node).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == kind) {
            fs::chmod(format!("/proc/self/fd/{}", node.as_raw_fd()), Mode::from_raw_mode(entry.mode))
                .map_err(|e| failed(&entry.path, e))?;
        }
        fs::utimensat(&*parent, name, &timestamps(entry.mtime), AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|e| failed(&entry.path, e))
    }

    /// Creates a hard link to an earlier entry of the layer.
    pub fn make_hard_link(&mut self, path: &Components<'_>, target: &Components<'_>) -> Result<(), ArchiveError> {
        let shown_path = path.join(&b'/');
        let (name, parent) = self.split_parent(path, &shown_path)?;
        let (target_name, target_parent) =
            target.split_last().ok_or_else(|| ArchiveError::Escape { path: "/".into() })?;
        let missing = || ArchiveError::Entry {
            path: shown(&shown_path),
            reason: format!("it is a hard link to {:?}, which is not in the layer", shown(&target.join(&b'/'))),
        };
        let target_parent = self.open_dir(target_parent).map_err(|_| missing())?;
        if target_parent.as_raw_fd() == parent.as_raw_fd() && *target_name == name {
            return Ok(());
        }
        let link = || fs::linkat(&*target_parent, *target_name, &*parent, name, AtFlags::empty());
        match self.replacing(&parent, name, &shown_path, link) {
            Err(ArchiveError::Entry { .. })
                if fs::statat(&*target_parent, *target_name, AtFlags::SYMLINK_NOFOLLOW).err() == Some(Errno::NOENT) =>
            {
                Err(missing())
            }
            result => result,
        }
    }

    /// Gives a regular file the owner and mode of a hard link's entry, as Docker does. Only for a tree that no
    /// container can modify concurrently.
    pub fn set_linked_metadata(&mut self, path: &Components<'_>, entry: &Entry) -> Result<(), ArchiveError> {
        let (name, parent) = self.split_parent(path, &entry.path)?;
        let stat = fs::statat(&*parent, name, AtFlags::SYMLINK_NOFOLLOW).map_err(|e| failed(&entry.path, e))?;
        let is_same = stat.st_mode & 0o7777 == entry.mode && stat.st_uid == entry.uid && stat.st_gid == entry.gid;
        if is_same || FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Ok(());
        }
        let file = fs::openat(&*parent, name, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty());
        set_file_metadata(&file.map_err(|e| failed(&entry.path, e))?, entry)
    }

    /// Creates a whiteout, which hides `name` of the lower layers.
    pub fn make_whiteout(&mut self, parent: &Components<'_>, name: &[u8]) -> Result<(), ArchiveError> {
        let parent = self.parent(parent)?;
        match fs::mknodat(&*parent, name, FileType::CharacterDevice, Mode::empty(), 0) {
            Ok(()) => Ok(()),
            // The layer contains both the name and its whiteout, which then only hides the lower layers' content.
            Err(Errno::EXIST) => match fs::openat(&*parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty()) {
                Ok(directory) => set_opaque(&directory).map_err(|e| failed(name, e)),
                Err(_) => Ok(()),
            },
            Err(e) => Err(failed(name, e)),
        }
    }

    /// Marks a directory as opaque, which hides the lower layers' content.
    pub fn make_opaque(&mut self, path: &Components<'_>) -> Result<(), ArchiveError> {
        let fd = self.parent(path)?;
        set_opaque(&fd).map_err(|e| failed(&path.join(&b'/'), e))
    }

    fn create_file(&mut self, path: &Components<'_>, entry: &Entry) -> Result<OwnedFd, ArchiveError> {
        let (name, parent) = self.split_parent(path, &entry.path)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        self.replacing(&parent, name, &entry.path, || fs::openat(&*parent, name, flags, Mode::from_raw_mode(0o600)))
    }

    /// Sets owner, attributes and time of an entry that cannot be opened without side effects.
    fn set_node_metadata(&self, parent: &OwnedFd, name: &[u8], entry: &Entry) -> Result<(), ArchiveError> {
        let uid = Uid::from_raw(entry.uid);
        let gid = Gid::from_raw(entry.gid);
        fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|e| failed(&entry.path, e))?;
        for (attribute, value) in allowed_xattrs(entry) {
            // Linux before 6.13 has no setxattrat(2). The path through the parent's descriptor is safe against renames.
            let path = [format!("/proc/self/fd/{}/", parent.as_raw_fd()).as_bytes(), name].concat();
            set_xattr(fs::lsetxattr(path.as_slice(), attribute, value, XattrFlags::empty()), entry)?;
        }
        fs::utimensat(parent, name, &timestamps(entry.mtime), AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|e| failed(&entry.path, e))
    }

    /// Opens the directory `name`. Creates it if it is missing, and replaces any other entry of that name. A directory
    /// that replaces a whiteout becomes opaque, because the layer hides the lower layers' content there.
    fn ensure_directory(&mut self, parent: &OwnedFd, name: &[u8]) -> rustix::io::Result<OwnedFd> {
        let open = || fs::openat(parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty());
        match fs::mkdirat(parent, name, Mode::RWXU) {
            Ok(()) => open(),
            Err(Errno::EXIST) => {
                if let Ok(directory) = open() {
                    return Ok(directory);
                }
                let hides_lower = is_whiteout(parent, name);
                self.remove(parent, name)?;
                fs::mkdirat(parent, name, Mode::RWXU)?;
                let directory = open()?;
                if hides_lower {
                    set_opaque(&directory)?;
                }
                Ok(directory)
            }
            Err(e) => Err(e),
        }
    }

    /// Splits a path into its name and its open parent.
    fn split_parent<'a>(
        &mut self,
        path: &Components<'a>,
        shown_path: &[u8],
    ) -> Result<(&'a [u8], Rc<OwnedFd>), ArchiveError> {
        let Some((name, parent)) = path.split_last() else {
            return Err(ArchiveError::Entry { path: shown(shown_path), reason: "the root is a directory".into() });
        };
        Ok((name, self.parent(parent)?))
    }

    /// Runs `make`, which fails if the name exists. In that case removes the existing entry and runs it again.
    fn replacing<T>(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        shown_path: &[u8],
        make: impl Fn() -> rustix::io::Result<T>,
    ) -> Result<T, ArchiveError> {
        match make() {
            Err(Errno::EXIST) => {
                self.remove(parent, name).map_err(|e| failed(shown_path, e))?;
                make().map_err(|e| failed(shown_path, e))
            }
            result => result.map_err(|e| failed(shown_path, e)),
        }
    }

    /// Opens the directory at `path`, creating missing ones with mode 0755.
    fn parent(&mut self, path: &Components<'_>) -> Result<Rc<OwnedFd>, ArchiveError> {
        let mut links = 0;
        self.parent_through(path, &mut links)
    }

    /// `links` counts the dangling symbolic links on the way, whose targets are created, too.
    fn parent_through(&mut self, path: &Components<'_>, links: &mut usize) -> Result<Rc<OwnedFd>, ArchiveError> {
        match self.open_dir(path) {
            Ok(fd) => Ok(fd),
            Err(Errno::NOENT) => {
                let (name, above) = path.split_last().expect("the root exists");
                let parent = self.parent_through(above, links)?;
                let joined = path.join(&b'/');
                match fs::readlinkat(&*parent, *name, Vec::new()) {
                    Ok(_) if *links >= MAX_LINKS => return Err(failed(&joined, Errno::LOOP)),
                    Ok(target) if self.creates_targets => {
                        *links += 1;
                        let start = if target.as_bytes().starts_with(b"/") { &[] } else { above };
                        let target = [start, &[target.as_bytes()]].concat().join(&b'/');
                        self.parent_through(&clean(&target)?, links)?;
                    }
                    Ok(_) | Err(_) => {
                        fs::mkdirat(&*parent, *name, Mode::from_raw_mode(0o755)).map_err(|e| failed(&joined, e))?;
                        self.count_path(&joined)?;
                        self.unlisted.insert(joined.clone());
                    }
                }
                self.open_dir(path).map_err(|e| failed(&joined, e))
            }
            // A whiteout may have the name, if the archive has no entry for the directory itself.
            Err(Errno::NOTDIR) if !path.is_empty() => {
                let (name, above) = path.split_last().expect("the path is not empty");
                let above = self.parent_through(above, links)?;
                if !is_whiteout(&above, name) {
                    return Err(failed(&path.join(&b'/'), Errno::NOTDIR));
                }
                let made = self.ensure_directory(&above, name).map_err(|e| failed(&path.join(&b'/'), e))?;
                fs::fchmod(&made, Mode::from_raw_mode(0o755)).map_err(|e| failed(&path.join(&b'/'), e))?;
                self.open_dir(path).map_err(|e| failed(&path.join(&b'/'), e))
            }
            Err(e) => Err(failed(&path.join(&b'/'), e)),
        }
    }

    fn open_dir(&mut self, path: &Components<'_>) -> rustix::io::Result<Rc<OwnedFd>> {
        if path.is_empty() {
            return Ok(self.root.clone());
        }
        let key = path.join(&b'/');
        if let Some(fd) = self.open.get(&key) {
            return Ok(fd.clone());
        }
        let fd = Rc::new(self.open_beneath(&key)?);
        if self.open.len() >= MAX_OPEN {
            self.open.clear();
        }
        self.open.insert(key, fd.clone());
        Ok(fd)
    }

    fn open_beneath(&self, path: &[u8]) -> rustix::io::Result<OwnedFd> {
        let path = if path.is_empty() { b"." } else { path };
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        loop {
            match fs::openat2(&*self.root, path, DIRECTORY, Mode::empty(), resolve) {
                // The kernel cannot rule out a concurrent rename.
                Err(Errno::AGAIN | Errno::INTR) => {}
                result => return result,
            }
        }
    }

    /// Removes `name` and everything below it. Closes the cached parents, because they may have been removed.
    fn remove(&mut self, parent: &OwnedFd, name: &[u8]) -> rustix::io::Result<()> {
        match fs::unlinkat(parent, name, AtFlags::empty()) {
            Ok(()) => {
                // It may have been a symbolic link to a directory.
                self.open.clear();
                Ok(())
            }
            Err(Errno::ISDIR) => {
                self.open.clear();
                remove_tree_at(parent, name)
            }
            Err(e) => Err(e),
        }
    }
}

fn is_whiteout(parent: &OwnedFd, name: &[u8]) -> bool {
    fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)
        .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0)
}

/// Hides the lower layers' content of the directory (kernel, overlayfs.rst, "whiteouts and opaque directories").
fn set_opaque(directory: &OwnedFd) -> rustix::io::Result<()> {
    fs::fsetxattr(directory, OPAQUE_XATTR, b"y", XattrFlags::empty())
}

/// Sets owner, mode, attributes and time of a file. The order matters: changing the owner clears set-id bits and
/// capabilities, and setting an attribute does not change the modification time.
fn set_file_metadata(file: &OwnedFd, entry: &Entry) -> Result<(), ArchiveError> {
    set_owner(file, entry)?;
    fs::fchmod(file, Mode::from_raw_mode(entry.mode)).map_err(|e| failed(&entry.path, e))?;
    for (name, value) in allowed_xattrs(entry) {
        set_xattr(fs::fsetxattr(file, name, value, XattrFlags::empty()), entry)?;
    }
    fs::futimens(file, &timestamps(entry.mtime)).map_err(|e| failed(&entry.path, e))
}

fn set_owner(fd: impl AsFd, entry: &Entry) -> Result<(), ArchiveError> {
    fs::fchown(fd, Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid))).map_err(|e| failed(&entry.path, e))
}

/// Skips attributes that control overlayfs itself, and security labels of the host where the image was built.
fn allowed_xattrs(entry: &Entry) -> impl Iterator<Item = (&[u8], &[u8])> {
    entry.xattrs.iter().map(|(name, value)| (name.as_slice(), value.as_slice())).filter(|(name, _)| {
        let overlay = name.starts_with(b"trusted.overlay.") || name.starts_with(b"user.overlay.");
        let label = name.starts_with(b"security.") && *name != b"security.capability";
        !overlay && !label && !name.contains(&0)
    })
}

/// Ignores attributes that the file system does not support, as Docker does.
fn set_xattr(result: rustix::io::Result<()>, entry: &Entry) -> Result<(), ArchiveError> {
    match result {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::PERM) => Ok(()),
        Err(e) => Err(failed(&entry.path, e)),
    }
}

fn timestamps((seconds, nanoseconds): (i64, u32)) -> Timestamps {
    let time = Timespec { tv_sec: seconds, tv_nsec: nanoseconds.into() };
    Timestamps { last_access: time, last_modification: time }
}

fn write_all(file: &OwnedFd, mut bytes: &[u8], mut at: Option<u64>) -> rustix::io::Result<()> {
    while !bytes.is_empty() {
        let written = match at {
            Some(offset) => rustix::io::pwrite(file, bytes, offset),
            None => rustix::io::write(file, bytes),
        };
        match written {
            Ok(0) => return Err(Errno::IO),
            Ok(n) => {
                bytes = &bytes[n..];
                at = at.map(|offset| offset + n as u64);
            }
            Err(Errno::INTR) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Attributes a full or failing disk to the node, and any other error to the entry.
fn failed(path: &[u8], error: Errno) -> ArchiveError {
    match error {
        Errno::NOSPC | Errno::DQUOT | Errno::IO | Errno::ROFS => ArchiveError::Io(error.into()),
        _ => ArchiveError::Entry { path: shown(path), reason: io::Error::from(error).to_string() },
    }
}
