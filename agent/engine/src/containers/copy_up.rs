//! Copies the image's content at a mount point into a new volume, as Docker does for named volumes.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, OFlags, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;

use super::first_content;
use super::record::Record;
use super::run::Paths;
use crate::runtime::rootfs::{self, Overlay, OverlayApi, Writable};
use crate::runtime::subpaths;

/// Fills the container's empty volumes, except those with `no_copy`, and creates the working directory of a plain
/// container, into which clients copy files before the start.
pub fn fill_volumes(record: &Record, paths: &Paths) -> io::Result<()> {
    let requested = record.config.spec.mounts.iter();
    let no_copy = requested.filter(|wanted| wanted.volume.as_ref().is_some_and(|volume| volume.no_copy));
    let no_copy: HashSet<&String> = no_copy.map(|wanted| &wanted.target).collect();
    let mut empty = record.mounts();
    empty.retain(|m| m.kind == "volume" && !no_copy.contains(&m.target) && first_content::is_due(&m.source));
    let dir = Path::new(record.process.dir.trim_start_matches('/'));
    let lacks_dir = record.config.task.is_none() && !record.layers.iter().any(|layer| layer.join(dir).is_dir());
    if empty.is_empty() && !lacks_dir {
        return Ok(());
    }
    let upper = paths.upper();
    let work = paths.work();
    let target = paths.rootfs();
    Overlay { layers: &record.layers, writable: Some(Writable { upper: &upper, work: &work }), target: &target }
        .mount(OverlayApi::default())?;
    let copied = empty.iter().try_for_each(|mount| {
        let volume = subpaths::open_source(&record.config.spec, mount)?;
        // With the dot, calls that follow no link reach the directory, too.
        let content = rootfs::path_of(&volume).join(".");
        copy_target(&target, Path::new(&mount.target), &content)
    });
    if lacks_dir {
        // The start reports a file that is in the way.
        let _ = rootfs::make_dir_in(&target, dir);
    }
    rootfs::detach(&target)?;
    copied
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
}

/// Copies the directory `target` of the mounted image, if it exists.
fn copy_target(root: &Path, target: &Path, volume: &Path) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    let dir = match rootfs::open_in(root, target, OFlags::PATH | OFlags::DIRECTORY) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => return Ok(()),
        other => other?,
    };
    // Through the descriptor, so that the directory cannot be replaced in the meantime.
    let source = Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string());
    let metadata = fs::metadata(&source)?;
    if !is_empty(&source) {
        // Also before the content, because a full volume is not visited again after a crash.
        copy_metadata(&source, volume, &metadata)?;
        first_content::fill(volume, |folder| copy_dir(&source, folder, &mut Links::new()))?;
    }
    copy_metadata(&source, volume, &metadata)
}

/// Copied files with several hard links, by device and inode.
type Links = HashMap<(u64, u64), PathBuf>;

fn copy_dir(from: &Path, to: &Path, links: &mut Links) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        let meta = fs::symlink_metadata(&source)?;
        let kind = meta.file_type();
        if kind.is_dir() {
            fs::create_dir(&target)?;
            copy_dir(&source, &target, links)?;
            continue;
        }
        if kind.is_file() && meta.nlink() > 1 {
            let first = links.entry((meta.dev(), meta.ino())).or_insert_with(|| target.clone());
            if *first != target {
                fs::hard_link(first, &target)?;
                continue;
            }
        }
        if kind.is_symlink() {
            symlink(fs::read_link(&source)?, &target)?;
        } else if kind.is_file() {
            fs::copy(&source, &target)?;
        } else if kind.is_fifo() {
            let mode = rustix::fs::Mode::from_raw_mode(meta.permissions().mode());
            rustix::fs::mknodat(CWD, &target, rustix::fs::FileType::Fifo, mode, 0)?;
        } else {
            // Docker copies no sockets or devices either.
            continue;
        }
        copy_metadata(&source, &target, &meta)?;
    }
    copy_metadata(from, to, &fs::metadata(from)?)
}

/// The owner comes first, because changing it clears set-id bits and file capabilities; the times come last.
fn copy_metadata(from: &Path, to: &Path, meta: &fs::Metadata) -> io::Result<()> {
    lchown(to, Some(meta.uid()), Some(meta.gid()))?;
    if !meta.is_symlink() {
        fs::set_permissions(to, meta.permissions())?;
        copy_attributes(from, to)?;
    }
    let time = |tv_sec, nanos: i64| Timespec { tv_sec, tv_nsec: nanos };
    let times = Timestamps {
        last_access: time(meta.atime(), meta.atime_nsec()),
        last_modification: time(meta.mtime(), meta.mtime_nsec()),
    };
    Ok(rustix::fs::utimensat(CWD, to, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Copies extended attributes, including file capabilities, except those of the overlay. It is no error if a file
/// system supports none.
fn copy_attributes(from: &Path, to: &Path) -> io::Result<()> {
    // Linux's maximum for the list and for one value.
    let mut names = vec![0; 64 << 10];
    let mut value = vec![0; 64 << 10];
    let length = match rustix::fs::listxattr(from, &mut names[..]) {
        Err(Errno::NOTSUP) => return Ok(()),
        length => length?,
    };
    for name in names[..length].split(|b| *b == 0).filter(|name| !name.is_empty()) {
        if name.starts_with(b"trusted.overlay.") || name.starts_with(b"user.overlay.") {
            continue;
        }
        let length = rustix::fs::getxattr(from, name, &mut value[..])?;
        match rustix::fs::setxattr(to, name, &value[..length], XattrFlags::empty()) {
            Err(Errno::NOTSUP) => {}
            set => set?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_copied_with_their_links_times_and_attributes() {
        let dir = tempfile::tempdir().unwrap();
        let from = dir.path().join("from");
        let to = dir.path().join("to");
        fs::create_dir_all(from.join("below")).unwrap();
        fs::create_dir(&to).unwrap();
        fs::write(from.join("a"), "content").unwrap();
        fs::set_permissions(from.join("a"), fs::Permissions::from_mode(0o750)).unwrap();
        fs::hard_link(from.join("a"), from.join("below/b")).unwrap();
        symlink("nowhere", from.join("c")).unwrap();
        let note = rustix::fs::setxattr(from.join("a"), "user.note", b"kept", XattrFlags::empty());
        let old = fs::FileTimes::new().set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(1000));
        fs::File::open(from.join("a")).unwrap().set_times(old).unwrap();
        fs::File::open(from.join("below")).unwrap().set_times(old).unwrap();

        copy_dir(&from, &to, &mut Links::new()).unwrap();
        let meta = fs::metadata(to.join("below/b")).unwrap();
        assert_eq!(fs::read_to_string(to.join("below/b")).unwrap(), "content");
        assert_eq!((meta.ino(), meta.mtime()), (fs::metadata(to.join("a")).unwrap().ino(), 1000));
        assert_eq!(meta.permissions().mode() & 0o7777, 0o750);
        assert_eq!(fs::metadata(to.join("below")).unwrap().mtime(), 1000);
        assert_eq!(fs::read_link(to.join("c")).unwrap(), Path::new("nowhere"));
        // The temporary file system may not support attributes.
        if note.is_ok() {
            let mut value = [0; 16];
            let length = rustix::fs::getxattr(to.join("a"), "user.note", &mut value[..]).unwrap();
            assert_eq!(&value[..length], b"kept");
        }
    }
}
