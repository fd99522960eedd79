//! A container's root file system: overlay mounts, and path lookups confined to it.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, mkdirat, openat2};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, UnmountFlags, fsconfig_create,
    fsconfig_set_string, fsmount, fsopen, mount, move_mount, unmount,
};

/// The system calls that mount overlays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OverlayApi {
    /// fsconfig(2) with one `lowerdir+` for each layer (Linux 6.8), else mount(2).
    #[default]
    Newest,
    /// Always mount(2).
    Mount,
}

/// The directories of an overlay.
#[derive(Debug, Clone, Copy)]
pub struct Overlay<'a> {
    /// Read-only layers, lowest first; at least one, without `writable` two.
    pub layers: &'a [PathBuf],
    /// `None` for a read-only overlay.
    pub writable: Option<Writable<'a>>,
    pub target: &'a Path,
}

/// The directories of an overlay that can be written to.
#[derive(Debug, Clone, Copy)]
pub struct Writable<'a> {
    /// Receives the changes.
    pub upper: &'a Path,
    /// An empty one on the same file system, for the kernel's use.
    pub work: &'a Path,
}

impl Overlay<'_> {
    /// Mounts the overlay.
    ///
    /// # Errors
    /// The kernel's error for the last attempt.
    pub fn mount(&self, api: OverlayApi) -> io::Result<()> {
        match api {
            OverlayApi::Newest => self.mount_by_fsconfig().or_else(|_| self.mount_classic()),
            OverlayApi::Mount => self.mount_classic(),
        }
    }

    fn mount_by_fsconfig(&self) -> io::Result<()> {
        // Values are limited to 255 bytes: longer paths go through descriptors.
        let mut held = Vec::new();
        let mut value = |path: &Path| -> io::Result<PathBuf> {
            if path.as_os_str().len() < 250 { Ok(path.to_owned()) } else { short(path, &mut held) }
        };
        let fs = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_set_string(&fs, "source", "overlay")?;
        for layer in distinct(self.layers).into_iter().rev() {
            fsconfig_set_string(&fs, "lowerdir+", value(layer)?)?;
        }
        if let Some(Writable { upper, work }) = self.writable {
            fsconfig_set_string(&fs, "upperdir", value(upper)?)?;
            fsconfig_set_string(&fs, "workdir", value(work)?)?;
        }
        fsconfig_create(&fs)?;
        let made = fsmount(&fs, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        Ok(move_mount(&made, "", CWD, self.target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
    }

    /// mount(2) limits all options to one page and splits paths at colons, so every path goes through a descriptor.
    fn mount_classic(&self) -> io::Result<()> {
        let mut held = Vec::new();
        let mut lower = Vec::new();
        for layer in distinct(self.layers).into_iter().rev() {
            lower.push(short(layer, &mut held)?.display().to_string());
        }
        let mut data = format!("lowerdir={}", lower.join(":"));
        if let Some(Writable { upper, work }) = self.writable {
            let upper = short(upper, &mut held)?;
            let work = short(work, &mut held)?;
            data += &format!(",upperdir={},workdir={}", upper.display(), work.display());
        }
        let data = std::ffi::CString::new(data).map_err(|_| io::ErrorKind::InvalidInput)?;
        Ok(mount("overlay", self.target, "overlay", MountFlags::empty(), Some(data.as_c_str()))?)
    }
}

/// The layers without repetitions, which the kernel refuses: images often have the same empty layer twice. Only the
/// uppermost copy counts, because everything in it hides what the others have.
pub fn distinct(layers: &[PathBuf]) -> Vec<&PathBuf> {
    let mut seen = std::collections::HashSet::new();
    let mut distinct: Vec<&PathBuf> = layers.iter().rev().filter(|layer| seen.insert(*layer)).collect();
    distinct.reverse();
    distinct
}

/// A short alias of `path`, valid while `held` lives.
fn short(path: &Path, held: &mut Vec<OwnedFd>) -> io::Result<PathBuf> {
    let fd = hold(path)?;
    let name = path_of(&fd);
    held.push(fd);
    Ok(name)
}

/// Detaches a mount lazily: it disappears from the tree at once, and is released when its last user closes it. It is no
/// error if nothing is mounted there.
///
/// # Errors
/// Any other error of umount(2).
pub fn detach(target: &Path) -> io::Result<()> {
    match unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        Ok(()) | Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

/// Opens a directory without reading it. The file system mounted there stays alive while the descriptor is open.
///
/// # Errors
/// As open(2).
pub fn hold(dir: &Path) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(dir, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
}

/// Path of an open directory, valid while it is open.
pub fn path_of(held: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", held.as_raw_fd()))
}

/// Opens `path` inside `root` as a process in the container would: links cannot leave `root` (openat2(2)).
///
/// # Errors
/// As open(2).
pub fn open_in(root: &Path, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    let root = hold(root)?;
    let flags = flags | OFlags::CLOEXEC;
    Ok(openat2(&root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS)?)
}

/// Reads a file inside `root`, at most 4 MiB.
///
/// # Errors
/// As open(2) and read(2).
pub fn read_in(root: &Path, path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // Opened without blocking, in case the image has a pipe at this path.
    let file = File::from(open_in(root, path, OFlags::RDONLY | OFlags::NONBLOCK)?);
    file.take(4 << 20).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Creates a directory and its parents inside `root`, mode 0755, owned by root, as Docker does for working directories.
///
/// # Errors
/// As mkdir(2); also if a file is in the way.
pub fn make_dir_in(root: &Path, path: &Path) -> io::Result<()> {
    let dir = OFlags::PATH | OFlags::DIRECTORY;
    let mut done = PathBuf::from("/");
    for part in path.components() {
        let Component::Normal(name) = part else { continue };
        let parent = open_in(root, &done, dir)?;
        match mkdirat(&parent, name, Mode::from_raw_mode(0o755)) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(e) => return Err(e.into()),
        }
        done.push(name);
    }
    open_in(root, &done, dir).map(drop)
}

/// Adds what programs look for in a container, where the image does not have it: `/.dockerenv` says that they are in one,
/// and `/etc/mtab` leads to its mounts (moby `daemon/initlayer`).
///
/// # Errors
/// As open(2) and symlink(2).
pub fn add_marks(root: &Path) -> io::Result<()> {
    use rustix::io::Errno;
    let top = hold(root)?;
    let new = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
    match rustix::fs::openat(&top, ".dockerenv", new, Mode::from_raw_mode(0o755)) {
        Ok(_) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let Ok(etc) = open_in(root, Path::new("/etc"), OFlags::PATH | OFlags::DIRECTORY) else { return Ok(()) };
    match rustix::fs::symlinkat(MOUNTS, &etc, "mtab") {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

const MOUNTS: &str = "/proc/mounts";

/// Bytes of what [`add_marks`] has left in a writable layer, which the container did not write.
pub fn size_of_marks(upper: &Path) -> u64 {
    let is_ours = std::fs::read_link(upper.join("etc/mtab")).is_ok_and(|link| link == Path::new(MOUNTS));
    if is_ours { MOUNTS.len() as u64 } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_repeated_layer_the_uppermost_counts() {
        let layers = ["a", "b", "a", "c", "b"].map(PathBuf::from);
        assert_eq!(distinct(&layers), [&layers[2], &layers[3], &layers[4]]);
    }

    #[test]
    fn marks_of_the_image_stay() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("etc")).unwrap();
        std::fs::write(root.path().join("etc/mtab"), "own").unwrap();
        add_marks(root.path()).unwrap();
        add_marks(root.path()).unwrap();
        assert_eq!(std::fs::read(root.path().join(".dockerenv")).unwrap(), b"");
        assert_eq!(std::fs::read(root.path().join("etc/mtab")).unwrap(), b"own");
        std::fs::remove_file(root.path().join("etc/mtab")).unwrap();
        add_marks(root.path()).unwrap();
        assert_eq!(std::fs::read_link(root.path().join("etc/mtab")).unwrap(), Path::new("/proc/mounts"));
    }

    #[test]
    fn paths_stay_inside_the_root() {
        let outside = tempfile::tempdir().unwrap();
        std::fs::write(outside.path().join("secret"), "outside").unwrap();
        let root = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(outside.path(), root.path().join("link")).unwrap();
        assert!(read_in(root.path(), Path::new("link/secret")).is_err());
        assert!(make_dir_in(root.path(), Path::new("/link/made")).is_err());
        assert!(!outside.path().join("made").exists());
        make_dir_in(root.path(), Path::new("/a/../b/c")).unwrap();
        assert!(root.path().join("b/c").is_dir() || root.path().join("a/b/c").is_dir());
    }
}
