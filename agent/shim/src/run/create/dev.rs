//! The content of a container's `/dev` (runtime-spec, "Default Devices" and "/dev symbolic links").

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Gid, Mode, Uid, chownat, makedev, mknodat, symlinkat, unlinkat};
use rustix::io::Errno;

use super::spec::Device;
use super::{mounts, paths};

pub const DEV: &str = "/dev";
const DEVICES: [CharDevice; 6] = [
    CharDevice { name: "null", major: 1, minor: 3 },
    CharDevice { name: "zero", major: 1, minor: 5 },
    CharDevice { name: "full", major: 1, minor: 7 },
    CharDevice { name: "random", major: 1, minor: 8 },
    CharDevice { name: "urandom", major: 1, minor: 9 },
    CharDevice { name: "tty", major: 5, minor: 0 },
];
const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

struct CharDevice {
    name: &'static str,
    major: u32,
    minor: u32,
}

/// Fills a new file system on `/dev`.
pub fn fill(dev: &OwnedFd, has_kcore: bool) -> io::Result<()> {
    for CharDevice { name, major, minor } in DEVICES {
        let path = Path::new(DEV).join(name);
        create(dev, Path::new(name), &Device { path, kind: 'c', major, minor, file_mode: 0o666, uid: 0, gid: 0 })?;
    }
    let mut links = LINKS.into_iter().chain(has_kcore.then_some(("core", "/proc/kcore")));
    Ok(links.try_for_each(|(name, target)| symlinkat(target, dev, name))?)
}

/// Creates a configured device. One below `/dev` goes to the container's own file system `dev`, even if a directory of
/// the node covers that: the node's files must not change.
pub fn add(root: &OwnedFd, dev: &OwnedFd, device: &Device) -> io::Result<()> {
    match device.path.strip_prefix(DEV) {
        Ok(path) => {
            if path.components().count() == 1 {
                // It replaces a default device of its name, if there is one.
                let _ = unlinkat(dev, path, AtFlags::empty());
            }
            create(dev, path, device)
        }
        Err(_) => create(root, &device.path, device),
    }
}

fn create(root: &OwnedFd, path: &Path, device: &Device) -> io::Result<()> {
    let path = Path::new("/").join(path);
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
    let dir = paths::create(root, parent, FileType::Directory)?;
    let kind = match device.kind {
        'b' => FileType::BlockDevice,
        'p' => FileType::Fifo,
        _ => FileType::CharacterDevice,
    };
    match mknodat(&dir, name, kind, Mode::from_raw_mode(device.file_mode), makedev(device.major, device.minor)) {
        Ok(()) if (device.uid, device.gid) == (0, 0) => Ok(()),
        Ok(()) => {
            let uid = Uid::from_raw(device.uid);
            let gid = Gid::from_raw(device.gid);
            Ok(chownat(&dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?)
        }
        // From an earlier run, or a mount point.
        Err(Errno::EXIST) => Ok(()),
        // The node is itself a container with a user namespace, where no device can be created.
        Err(Errno::PERM) => {
            let of_node = mounts::copy_path(&device.path, false)?;
            mounts::attach(&of_node, &paths::create(root, &path, FileType::RegularFile)?)
        }
        Err(error) => Err(error.into()),
    }
}
