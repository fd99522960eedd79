//! What a container changed: compares the upper directory of its overlay with the layers below it.
//!
//! Deleted names are whiteouts in the upper directory, and a directory that replaced another one is marked as opaque
//! (kernel, overlayfs.rst, "whiteouts and opaque directories"). Directories are in the upper one as soon as something
//! below them changed, or was merely opened for writing.

use std::io::Write;

use rustix::fs::FileType;
use skep_proto::model::files::{ChangeKind, FileChange};

use super::node::Node;
use super::pack::Packer;
use super::walk::Walk;
use super::{ArchiveError, Limits, MAX_HELD};
use crate::unpack::{Entry, Kind, OPAQUE, WHITEOUT_PREFIX};

/// Directories that the OCI runtime makes for its mounts. dockerd has them in a layer of its own, so that they are no
/// changes of the container (moby `daemon/initlayer`).
const MOUNT_POINTS: [&[u8]; 8] =
    [b"dev", b"dev/mqueue", b"dev/pts", b"dev/shm", b"etc", b"proc", b"sys", b"sys/fs/cgroup"];
/// Likewise, empty files: over some the container's own are mounted.
const EMPTY_FILES: [&[u8]; 4] = [b".dockerenv", b"etc/hostname", b"etc/hosts", b"etc/resolv.conf"];
/// Likewise, a link to the container's mounts.
const MOUNTS_LINK: &[u8] = b"etc/mtab";

/// What the lower layers have under a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Below {
    Nothing,
    /// The same type, owner, mode, size and time.
    Same,
    /// A directory, as in the upper layer, with other metadata.
    OtherDirectory,
    Other,
}

/// A walk through the upper directory.
struct Difference<'a> {
    upper: Walk<'a>,
    lower: &'a Node,
    /// A directory of the upper layer that hides the one below.
    opaque: Option<Vec<u8>>,
}

struct Found {
    node: Node,
    path: Vec<u8>,
    below: Below,
    /// It is a directory that exists below, whose content there is hidden.
    is_opaque: bool,
    /// It is below such a directory.
    is_hidden: bool,
}

impl Difference<'_> {
    fn next(&mut self) -> Result<Option<Found>, ArchiveError> {
        while let Some(node) = self.upper.next_node()? {
            let path = self.upper.path().to_vec();
            if self.opaque.as_ref().is_some_and(|dir| !is_within(&path, dir)) {
                self.opaque = None;
            }
            let is_hidden = self.opaque.is_some();
            let below = below(self.lower, &path, &node)?;
            if below == Below::Same && is_runtimes_file(&path) && !node.is_dir() {
                continue;
            }
            let is_directory = node.is_dir() && matches!(below, Below::Same | Below::OtherDirectory);
            let is_marked = || node.xattr(b"trusted.overlay.opaque").is_some_and(|value| value == b"y");
            let is_opaque = is_directory && (is_hidden || is_marked());
            if is_opaque && !is_hidden {
                self.opaque = Some(path.clone());
            }
            return Ok(Some(Found { node, path, below, is_opaque, is_hidden }));
        }
        Ok(None)
    }
}

fn is_runtimes_file(path: &[u8]) -> bool {
    EMPTY_FILES.contains(&path) || path == MOUNTS_LINK
}

fn is_within(path: &[u8], dir: &[u8]) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.starts_with(b"/"))
}

fn below(lower: &Node, path: &[u8], node: &Node) -> Result<Below, ArchiveError> {
    use rustix::io::Errno;
    let found = match Node::open(lower, path) {
        Ok(found) if !found.is_whiteout() => found,
        Ok(_) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
            let is_runtimes = match node.kind() {
                FileType::Directory => MOUNT_POINTS.contains(&path),
                FileType::RegularFile => EMPTY_FILES.contains(&path) && node.stat().st_size == 0,
                FileType::Symlink => path == MOUNTS_LINK && node.link().is_ok_and(|link| link == b"/proc/mounts"),
                _ => false,
            };
            return Ok(if is_runtimes { Below::Same } else { Below::Nothing });
        }
        Err(error) => return Err(ArchiveError::Io(error.into())),
    };
    let old = found.stat();
    let new = node.stat();
    let metadata = old.st_mode == new.st_mode && old.st_uid == new.st_uid && old.st_gid == new.st_gid;
    // The size and time of a directory say nothing of itself.
    let content = node.is_dir()
        || (old.st_rdev == new.st_rdev
            && old.st_size == new.st_size
            && (old.st_mtime, old.st_mtime_nsec) == (new.st_mtime, new.st_mtime_nsec));
    let capability = || found.xattr(b"security.capability") == node.xattr(b"security.capability");
    Ok(match (found.is_dir() && node.is_dir(), metadata && content && capability()) {
        (_, true) => Below::Same,
        (true, false) => Below::OtherDirectory,
        (false, false) => Below::Other,
    })
}

/// The changes as `docker diff` shows them, parents first. A directory is listed if something in it changed, and of a
/// deleted one only its own name.
pub fn changes(upper: &Node, lower: &Node, limits: &Limits) -> Result<Vec<FileChange>, ArchiveError> {
    let mut difference = Difference { upper: Walk::new(upper)?, lower, opaque: None };
    let mut changes = Changes { list: Vec::new(), parents: Vec::new(), left: MAX_HELD, limit: limits.entries };
    while let Some(found) = difference.next()? {
        let Found { node, path, below, is_opaque, is_hidden } = found;
        changes.parents.retain(|dir| is_within(&path, dir));
        if node.is_whiteout() {
            // Names in a hidden directory are compared below.
            if below != Below::Nothing && !is_hidden {
                changes.add(&path, ChangeKind::Deleted)?;
            }
            continue;
        }
        match below {
            Below::Nothing => changes.add(&path, ChangeKind::Added)?,
            Below::Other | Below::OtherDirectory => changes.add(&path, ChangeKind::Modified)?,
            Below::Same if node.is_dir() => changes.parents.push(path.clone()),
            Below::Same => {}
        }
        if is_opaque {
            // An opaque mount point of the runtime has nothing below it.
            let names = match Node::open(difference.lower, &path) {
                Ok(dir) => dir.names(&mut { MAX_HELD })?,
                Err(_) => Vec::new(),
            };
            for name in names {
                let is_gone = Node::open(&node, &name).is_ok_and(|found| found.is_whiteout())
                    || Node::open(&node, &name).is_err_and(|error| error == rustix::io::Errno::NOENT);
                if is_gone {
                    changes.add(&[&path[..], b"/", &name].concat(), ChangeKind::Deleted)?;
                }
            }
        }
        if node.is_dir() {
            difference.upper.enter(node)?;
        }
    }
    changes.list.sort_by(|a, b| a.path.split('/').cmp(b.path.split('/')));
    Ok(changes.list)
}

struct Changes {
    list: Vec<FileChange>,
    /// Unchanged directories above the current path.
    parents: Vec<Vec<u8>>,
    /// Bytes left for paths.
    left: usize,
    limit: u64,
}

impl Changes {
    fn add(&mut self, path: &[u8], kind: ChangeKind) -> Result<(), ArchiveError> {
        for parent in std::mem::take(&mut self.parents) {
            self.push(&parent, ChangeKind::Modified)?;
        }
        self.push(path, kind)
    }

    fn push(&mut self, path: &[u8], kind: ChangeKind) -> Result<(), ArchiveError> {
        let too_many = ArchiveError::TooManyEntries { limit: self.limit };
        match self.left.checked_sub(path.len() + size_of::<FileChange>()) {
            Some(left) if (self.list.len() as u64) < self.limit => self.left = left,
            _ => return Err(too_many),
        }
        self.list.push(FileChange { path: format!("/{}", String::from_utf8_lossy(path)), kind });
        Ok(())
    }
}

/// Writes the changes as a layer (OCI image-spec, layer). The same changes always make the same bytes if `latest`, in
/// seconds since the Unix epoch, replaces the times after it.
pub fn write_changes(upper: &Node, lower: &Node, out: impl Write, latest: Option<i64>) -> Result<(), ArchiveError> {
    let mut difference = Difference { upper: Walk::new(upper)?, lower, opaque: None };
    let mut packer = Packer::new(out, latest);
    let mut parents: Vec<Entry> = Vec::new();
    while let Some(found) = difference.next()? {
        let Found { node, path, below, is_opaque, is_hidden } = found;
        parents.retain(|dir| is_within(&path, &dir.path));
        if node.is_whiteout() && (below == Below::Nothing || is_hidden) {
            continue;
        }
        if node.is_dir() && below == Below::Same && !is_opaque && !is_hidden {
            // Written once something below it is.
            parents.extend(node.entry(path)?);
            difference.upper.enter(node)?;
            continue;
        }
        for parent in std::mem::take(&mut parents) {
            packer.mark(parent)?;
        }
        if node.is_whiteout() {
            let at = path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
            packer.mark(marker([&path[..at], WHITEOUT_PREFIX, &path[at..]].concat()))?;
            continue;
        }
        packer.add(&node, &path)?;
        if is_opaque && !is_hidden {
            packer.mark(marker([&path[..], b"/", OPAQUE].concat()))?;
        }
        if node.is_dir() {
            difference.upper.enter(node)?;
        }
    }
    packer.finish().map(drop)
}

/// The empty file that stands for a whiteout or an opaque directory.
fn marker(path: Vec<u8>) -> Entry {
    Entry {
        path,
        link: Vec::new(),
        kind: Kind::File,
        mode: 0o600,
        uid: 0,
        gid: 0,
        mtime: (0, 0),
        device: (0, 0),
        size: 0,
        xattrs: Vec::new(),
    }
}
