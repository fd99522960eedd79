//! The files of a volume. Each call resolves its path from the root, and follows no link.

use std::collections::BTreeSet;
use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid};
use rustix::io::Errno;
use skep_archive::{Node, open_folder};
use skep_proto::digest::DigestReader;
use skep_proto::model::sent_files::compare::{Difference, Found, compare};
use skep_proto::model::sent_files::{Content, Entry, Listing, join};

/// Of the folders that Docker creates for a missing path.
pub const FOLDER_MODE: u32 = 0o755;

pub struct Disk {
    pub root: Node,
}

impl Disk {
    pub fn open(volume: &Path) -> io::Result<Self> {
        Ok(Self { root: open_folder(volume)? })
    }

    pub fn node(&self, path: &[u8]) -> io::Result<Option<Node>> {
        find(&self.root, path)
    }

    /// What is at a path. A file is read only if it may be one of the two entries. One that the client has not changed
    /// is taken as unchanged while it has the size and the time that it was given.
    pub fn look(&self, path: &[u8], sent: Option<&Entry>, new: Option<&Entry>) -> io::Result<Found> {
        let Some(node) = self.node(path)? else { return Ok(Found::Nothing) };
        let stat = node.stat();
        let has_size = |entry: &&Entry| matches!(entry.content, Content::File { size, .. } if u64::try_from(stat.st_size) == Ok(size));
        Ok(match node.kind() {
            FileType::Directory if is_empty(&node)? => Found::EmptyDirectory,
            FileType::Directory => Found::Content(Content::Directory),
            FileType::Symlink => Found::Content(Content::Link(node.link()?)),
            FileType::RegularFile => match (sent.filter(has_size), new.filter(has_size)) {
                (None, None) => Found::Other,
                (Some(sent), Some(new))
                    if sent.content == new.content && (stat.st_mtime, stat.st_mtime_nsec) == (sent.mtime, 0) =>
                {
                    Found::Content(sent.content.clone())
                }
                // One byte more shows that it grows.
                _ => Found::Content(content_of(node.read()?.take(stat.st_size.unsigned_abs() + 1))?),
            },
            _ => Found::Other,
        })
    }

    /// Compares three ways. A file that is unchanged on both sides costs one call to the kernel.
    pub fn compare<'a>(&self, sent: &'a Listing, new: &'a Listing) -> io::Result<Vec<Difference<'a>>> {
        let mut open = (Vec::new(), None);
        compare(sent, new, |path, sent, new| {
            if let Some((sent, new)) = sent.zip(new)
                && let Content::File { size, .. } = sent.content
                && sent.content == new.content
            {
                let (folder, name) = split(path);
                if open.0 != folder {
                    open = (folder.to_vec(), self.node(folder)?);
                }
                if let Some(Ok(stat)) =
                    open.1.as_ref().map(|folder| fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW))
                    && FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile
                    && (stat.st_size.unsigned_abs(), stat.st_mtime, stat.st_mtime_nsec) == (size, sent.mtime, 0)
                {
                    return Ok(Found::Content(sent.content.clone()));
                }
            }
            self.look(path, sent, new)
        })
    }

    /// Whether a folder is at the path, with anything in it apart from `known`.
    pub fn has_more_than(&self, path: &[u8], known: &BTreeSet<&[u8]>) -> io::Result<bool> {
        let mut open = vec![path.to_vec()];
        while let Some(path) = open.pop() {
            let Some(folder) = self.node(&path)?.filter(Node::is_dir) else { continue };
            for entry in std::fs::read_dir(folder.path())? {
                let inner = join(&path, entry?.file_name().as_encoded_bytes());
                if !known.contains(inner.as_slice()) {
                    return Ok(true);
                }
                open.push(inner);
            }
        }
        Ok(false)
    }

    /// The folder of a path, which is created if it is missing, and the last name. `None` if a file or link is in the way.
    pub fn parent<'a>(&self, path: &'a [u8]) -> io::Result<Option<(Node, &'a [u8])>> {
        let (folder, name) = split(path);
        if let Some(found) = self.node(folder)? {
            return Ok(found.is_dir().then_some((found, name)));
        }
        let mut parent = Node::open(&self.root, b"")?;
        for step in folder.split(|byte| *byte == b'/') {
            make_folder(&parent, step)?;
            match find(&parent, step)?.filter(Node::is_dir) {
                Some(next) => parent = next,
                None => return Ok(None),
            }
        }
        Ok(Some((parent, name)))
    }

    /// Removes a file, a link or an empty folder.
    pub fn remove(&self, path: &[u8]) -> io::Result<()> {
        let (folder, name) = split(path);
        let Some(parent) = self.node(folder)?.filter(Node::is_dir) else { return Ok(()) };
        let removed = match fs::unlinkat(&parent, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => fs::unlinkat(&parent, name, AtFlags::REMOVEDIR),
            removed => removed,
        };
        match removed {
            Ok(()) | Err(Errno::NOENT | Errno::NOTEMPTY) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub fn ensure_exists(&self, path: &[u8], is_file: bool) -> io::Result<bool> {
        let Some((parent, name)) = self.parent(path)? else { return Ok(false) };
        if let Some(found) = find(&parent, name)? {
            return Ok(found.kind() == FileType::RegularFile);
        }
        if !is_file {
            return make_folder(&parent, name).map(|()| false);
        }
        match create(&parent, name) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(true),
            created => created.map(|_| true),
        }
    }
}

/// `None` also if a file or link is in the way.
pub fn find(folder: impl AsFd, path: &[u8]) -> io::Result<Option<Node>> {
    match Node::open(folder, path) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        node => Ok(Some(node?)),
    }
}

pub fn content_of(file: impl Read) -> io::Result<Content> {
    let mut content = DigestReader::new(file);
    io::copy(&mut content, &mut io::sink())?;
    let (digest, size) = content.finish();
    Ok(Content::File { size, digest })
}

pub fn is_empty(folder: &Node) -> io::Result<bool> {
    Ok(std::fs::read_dir(folder.path())?.next().is_none())
}

/// A new file that only its owner can read.
pub fn create(folder: impl AsFd, name: &[u8]) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(fs::openat(folder, name, flags, Mode::from_raw_mode(0o600))?.into())
}

/// Unless the name exists.
pub fn make_folder(parent: impl AsFd, name: &[u8]) -> io::Result<()> {
    match fs::mkdirat(&parent, name, Mode::from_raw_mode(FOLDER_MODE)) {
        Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
        // The umask has removed bits.
        Ok(()) => set_mode(&Node::open(&parent, name)?, FOLDER_MODE),
    }
}

pub fn mode_of(node: &Node) -> u32 {
    node.stat().st_mode & 0o7777
}

pub fn set_mode(node: &Node, mode: u32) -> io::Result<()> {
    if node.kind() == FileType::Symlink {
        return Ok(());
    }
    std::fs::set_permissions(node.path(), Permissions::from_mode(mode))
}

/// The owner comes first, because changing it clears set-id bits.
pub fn set_metadata(node: &Node, entry: &Entry) -> io::Result<()> {
    let uid = Uid::from_raw(entry.uid);
    let gid = Gid::from_raw(entry.gid);
    fs::chownat(node, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?;
    set_mode(node, entry.mode)?;
    let time = Timespec { tv_sec: entry.mtime, tv_nsec: 0 };
    // The path of a descriptor leads to a link itself, not to its target.
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(fs::utimensat(fs::CWD, node.path(), &times, AtFlags::empty())?)
}

pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter().rposition(|byte| *byte == b'/').map_or((&b""[..], path), |at| (&path[..at], &path[at + 1..]))
}
