//! Removes trees that a container made. Their depth is not limited by the length of a path, and a recursive function such
//! as `std::fs::remove_dir_all` would overflow its stack.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, fstat, openat, unlinkat};
use rustix::io::Errno;

const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// Directories that stay open. Those above them are opened again from below.
const MAX_OPEN: usize = 64;

/// A directory that is being emptied.
struct Level {
    dir: Option<Dir>,
    /// Its name in the directory above.
    name: Vec<u8>,
    id: DirectoryId,
}

#[derive(PartialEq, Eq)]
struct DirectoryId {
    device: u64,
    inode: u64,
}

/// Removes a directory and everything below it, without following links.
///
/// # Errors
/// As unlinkat(2). What was removed before the error is gone.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    Ok(remove_tree_at(CWD, std::os::unix::ffi::OsStrExt::as_bytes(path.as_os_str()))?)
}

/// Like [`remove_tree`], with a path below an open directory.
pub fn remove_tree_at(parent: impl AsFd, path: &[u8]) -> rustix::io::Result<()> {
    let mut levels = vec![Level::open(&parent, path)?];
    while let Some(level) = levels.last_mut() {
        let dir = level.dir.as_mut().expect("the lowest directory is open");
        match empty(dir)? {
            Some(name) => {
                let below = Level::open(dir.fd()?, &name)?;
                if let Some(at) = levels.len().checked_sub(MAX_OPEN) {
                    levels[at].dir = None;
                }
                levels.push(below);
            }
            None => {
                let Level { dir, name, .. } = levels.pop().expect("it is the last one");
                let Some(above) = levels.last_mut() else { return unlinkat(&parent, path, AtFlags::REMOVEDIR) };
                if above.dir.is_none() {
                    above.open_from(dir.expect("the lowest directory is open").fd()?)?;
                }
                let above = above.dir.as_ref().expect("just opened");
                unlinkat(above.fd()?, name.as_slice(), AtFlags::REMOVEDIR)?;
            }
        }
    }
    Ok(())
}

/// Removes what is in a directory, up to a directory that is not empty; returns its name.
fn empty(dir: &mut Dir) -> rustix::io::Result<Option<Vec<u8>>> {
    while let Some(entry) = dir.read() {
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        match unlinkat(dir.fd()?, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => continue,
            // Some file systems answer EPERM for a directory.
            Err(Errno::ISDIR | Errno::PERM) => {}
            Err(error) => return Err(error),
        }
        match unlinkat(dir.fd()?, name, AtFlags::REMOVEDIR) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(Errno::NOTEMPTY | Errno::EXIST) => return Ok(Some(name.to_bytes().to_vec())),
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

impl Level {
    fn open(parent: impl AsFd, name: &[u8]) -> rustix::io::Result<Self> {
        let (dir, id) = open(parent, name)?;
        Ok(Self { dir: Some(dir), name: name.to_vec(), id })
    }

    /// Opens the directory again, which is above `below` unless something has moved.
    fn open_from(&mut self, below: impl AsFd) -> rustix::io::Result<()> {
        let (dir, id) = open(below, b"..")?;
        if id != self.id {
            return Err(Errno::STALE);
        }
        self.dir = Some(dir);
        Ok(())
    }
}

fn open(parent: impl AsFd, name: &[u8]) -> rustix::io::Result<(Dir, DirectoryId)> {
    let fd: OwnedFd = openat(parent, name, DIRECTORY, Mode::empty())?;
    let stat = fstat(&fd)?;
    Ok((Dir::new(fd)?, DirectoryId { device: stat.st_dev, inode: stat.st_ino }))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_tree_deeper_than_any_path_is_removed_and_links_are_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let tree = root.path().join("tree");
        let kept = root.path().join("kept");
        fs::create_dir(&kept).unwrap();
        fs::write(kept.join("file"), "").unwrap();
        let short: std::path::PathBuf = std::iter::repeat_n("d", 1000).collect();
        for _ in 0..3 {
            let above = root.path().join("above");
            fs::create_dir_all(above.join(&short)).unwrap();
            fs::write(above.join("d/file"), "").unwrap();
            std::os::unix::fs::symlink(&kept, above.join("d/link")).unwrap();
            if tree.exists() {
                fs::rename(&tree, above.join(&short).join("tree")).unwrap();
            }
            fs::rename(above, &tree).unwrap();
        }
        remove_tree(&tree).unwrap();
        assert!(!tree.exists() && kept.join("file").exists());
        assert_eq!(remove_tree(&tree).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
