//! Unpacks an upload beside its target, and then moves it into place. One that breaks off changes nothing.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::fs::{self, FallocateFlags, FileType, FlockOperation, Mode};
use rustix::io::Errno;
use skep_archive::{ArchiveError, Extract, Limits, Node, Walk, extract};

use super::{StoragePath, clear, names, open, open_for_reading, remove, set_owner};
use crate::sent_files::disk::{find, split};

/// Always the same name, so that the next upload removes what a crash has left.
const STAGE: &[u8] = b".skep-upload";

/// Dropping it blocks.
pub struct Upload {
    folder: Node,
    stage: Node,
    _lock: File,
    /// A link to the folder, by which the next daemon finds the stage.
    marker: PathBuf,
}

impl Upload {
    /// `markers` is the folder that [`Self::remove_abandoned`] reads.
    pub fn receive(target: &StoragePath, archive: impl Read, markers: &Path) -> Result<Self, ArchiveError> {
        let folder = target.folder_path();
        let upload = Self::lock(open(folder)?, markers.join(rand::random::<u64>().to_string()))?;
        // The target may be on another disk, which is not full.
        if let Err(error) = std::fs::create_dir_all(markers).and_then(|()| symlink(folder, &upload.marker)) {
            tracing::warn!(%error, "cannot record an upload");
        }
        clear(&upload.stage)?;
        let root = upload.stage.as_fd().try_clone_to_owned()?;
        let limits = Limits { bytes: u64::MAX, entries: u64::MAX };
        extract(archive, root, &Extract::default(), &limits, &|| Ok(()))?;
        Ok(upload)
    }

    /// Removes the staged files that an earlier daemon has left.
    pub fn remove_abandoned(markers: &Path) {
        for marker in markers.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()) {
            match marker.read_link().and_then(|folder| Self::lock(open(&folder)?, marker.clone())) {
                Ok(upload) => drop(upload),
                Err(error) if error.kind() == io::ErrorKind::NotFound => _ = std::fs::remove_file(&marker),
                Err(error) => tracing::warn!(%error, "cannot remove the staged files of an earlier upload"),
            }
        }
    }

    fn lock(folder: Node, marker: PathBuf) -> io::Result<Self> {
        match fs::mkdirat(&folder, STAGE, Mode::from_raw_mode(0o700)) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        let stage = Node::open(&folder, STAGE)?;
        let lock = open_for_reading(&stage)?;
        // NFS cannot lock a folder.
        if fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK) {
            return Err(io::Error::other("another upload to its folder is in progress"));
        }
        Ok(Self { folder, stage, _lock: lock, marker })
    }

    /// The content of a folder is added to the target. A file replaces the target, or goes into it if that is a folder.
    pub fn commit(self, target: &StoragePath, keeps_owners: bool) -> Result<(), ArchiveError> {
        let [name] = &names(&self.stage)?[..] else {
            return Err(io::Error::other("the archive must have one file or folder at its top").into());
        };
        let top = below(&self.stage, name)?;
        let (parent, new_name) = match open(&target.0) {
            Ok(folder) if folder.is_dir() && !top.is_dir() => (folder, &name[..]),
            _ => (target.parent()?, target.name()),
        };
        if place(&self.stage, name, &parent, new_name, keeps_owners)? {
            let into = below(&parent, new_name)?;
            let mut walk = Walk::new(&top)?;
            check_kinds(&top, &into)?;
            while let Some(node) = walk.next_node()? {
                let (folder, name) = split(walk.path());
                if name != STAGE && place(&below(&top, folder)?, name, &below(&into, folder)?, name, keeps_owners)? {
                    walk.enter(node)?;
                }
            }
        }
        Ok(target.flush()?)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.folder, STAGE) {
            tracing::warn!(%error, "cannot remove the staged files of an upload");
        }
        // It may not exist.
        let _ = std::fs::remove_file(&self.marker);
    }
}

fn below(folder: &Node, path: &[u8]) -> io::Result<Node> {
    Ok(Node::open(folder, path)?)
}

/// Before the first change.
fn check_kinds(staged: &Node, into: &Node) -> Result<(), ArchiveError> {
    let mut walk = Walk::new(staged)?;
    while let Some(new) = walk.next_node()? {
        match find(into, walk.path())? {
            Some(old) if old.is_dir() != new.is_dir() => return Err(other_kind(walk.path())),
            Some(old) if old.is_dir() => walk.enter(new)?,
            Some(_) | None => {}
        }
    }
    Ok(())
}

fn other_kind(path: &[u8]) -> ArchiveError {
    io::Error::other(format!("{} is a folder on one side only", String::from_utf8_lossy(path))).into()
}

/// Takes two folders, each with a name in it. Returns whether both are folders, whose content is still to be merged.
fn place(stage: &Node, staged: &[u8], folder: &Node, name: &[u8], keeps_owners: bool) -> Result<bool, ArchiveError> {
    let new = below(stage, staged)?;
    let copy_owner = |from: &Node, to: &Node, is_recursive: bool| {
        set_owner(to, Some(from.stat().st_uid), Some(from.stat().st_gid), is_recursive)
    };
    match find(folder, name)? {
        Some(old) if old.is_dir() != new.is_dir() => Err(other_kind(name)),
        Some(old) if old.is_dir() || [old.kind(), new.kind()] == [FileType::RegularFile; 2] => {
            if !old.is_dir() {
                overwrite(&old, &new)?;
            }
            if keeps_owners {
                copy_owner(&new, &old, false)?;
            }
            Ok(old.is_dir())
        }
        Some(_) | None => {
            if !keeps_owners {
                copy_owner(folder, &new, true)?;
            }
            fs::renameat(stage, staged, folder, name).map_err(io::Error::from)?;
            Ok(false)
        }
    }
}

/// Keeps owner, mode and inode, which a container may have mounted. The space is reserved before the first write.
fn overwrite(old: &Node, new: &Node) -> io::Result<()> {
    let mut file = File::options().write(true).open(old.path())?;
    let size = new.stat().st_size.unsigned_abs();
    if let Err(error @ (Errno::NOSPC | Errno::DQUOT)) = fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, size) {
        return Err(error.into());
    }
    io::copy(&mut new.read()?, &mut file)?;
    file.set_len(size)
}
