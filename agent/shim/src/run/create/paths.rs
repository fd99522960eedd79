//! Paths in the container, while the node's files are still in reach.
//!
//! The image and other containers control the links on the way, and may change them at any time. So the kernel
//! resolves each path within the root (openat2(2)), and all further steps use the descriptor (CVE-2021-30465).

use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags, ResolveFlags, mkdirat, mknodat, openat2, readlinkat};
use rustix::io::{Errno, Result};

/// As in the kernel (path_resolution(7)).
const MAX_LINKS: u32 = 40;
/// openat2(2) fails with EAGAIN for a path with `..` if a rename or a mount on the node races with the lookup.
const ATTEMPTS: u32 = 1000;

/// Opens a path as if `root` were the root, without access to the file's content.
pub fn open(root: &OwnedFd, path: &Path) -> Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let mut attempts = (0..ATTEMPTS).map(|_| openat2(root, path, flags, Mode::empty(), resolve));
    attempts.find(|result| !matches!(result, Err(Errno::AGAIN))).unwrap_or(Err(Errno::AGAIN))
}

/// The same; `None` if there is no such file.
pub fn find(root: &OwnedFd, path: &Path) -> Result<Option<OwnedFd>> {
    match open(root, path) {
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        opened => opened.map(Some),
    }
}

/// Opens a path, after creating what is missing: its parents, and a directory or an empty file. For a link that leads
/// nowhere, the target is created.
pub fn create(root: &OwnedFd, path: &Path, kind: FileType) -> Result<OwnedFd> {
    create_within(root, path, kind, &mut { MAX_LINKS })
}

fn create_within(root: &OwnedFd, path: &Path, kind: FileType, links: &mut u32) -> Result<OwnedFd> {
    match open(root, path) {
        Err(Errno::NOENT) => {}
        opened => return opened,
    }
    let parent = path.parent().ok_or(Errno::NOENT)?;
    let dir = create_within(root, parent, FileType::Directory, links)?;
    let Some(name) = path.file_name() else { return open(root, path) };
    if let Ok(target) = readlinkat(&dir, name, Vec::new()) {
        *links = links.checked_sub(1).ok_or(Errno::LOOP)?;
        return create_within(root, &parent.join(OsStr::from_bytes(target.as_bytes())), kind, links);
    }
    let created = match kind {
        FileType::Directory => mkdirat(&dir, name, Mode::from_raw_mode(0o755)),
        _ => mknodat(&dir, name, FileType::RegularFile, Mode::from_raw_mode(0o644), 0),
    };
    match created {
        Ok(()) | Err(Errno::EXIST) => open(root, path),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_lead_nowhere_but_into_the_root() {
        let node = tempfile::tempdir().unwrap();
        let dir = node.path().join("root");
        fs::create_dir_all(dir.join("etc")).unwrap();
        let root = OwnedFd::from(File::open(&dir).unwrap());
        let outside = node.path().join("outside");
        symlink(&outside, dir.join("absolute")).unwrap();
        symlink("../../../outside", dir.join("etc/relative")).unwrap();
        symlink("../run/resolve/stub.conf", dir.join("etc/resolv.conf")).unwrap();
        symlink("missing/../loop", dir.join("loop")).unwrap();
        let make = |path: &str, kind| create(&root, Path::new(path), kind).map(drop);

        make("/absolute/a", FileType::Directory).unwrap();
        assert!(dir.join(outside.strip_prefix("/").unwrap()).join("a").is_dir());
        make("/etc/relative/b", FileType::RegularFile).unwrap();
        assert!(dir.join("outside/b").is_file());
        make("/etc/resolv.conf", FileType::RegularFile).unwrap();
        assert!(dir.join("run/resolve/stub.conf").is_file());
        assert_eq!(make("/loop", FileType::Directory), Err(Errno::LOOP));
        assert_eq!(make("/outside/b/c", FileType::Directory), Err(Errno::NOTDIR));
        assert_eq!(fs::read_dir(node.path()).unwrap().count(), 1);
    }
}
