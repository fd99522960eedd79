//! Assembles the container's mounts in a mount namespace of its own.
//!
//! The node's table has a mount for the network of each container, so a copy of it would make every start slower than
//! the one before. The namespace is therefore a copy of an empty one, which the daemon provides.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, PROC_SUPER_MAGIC, StatxFlags, chmodat, fstat, fstatfs, openat, statat, statx,
};
use rustix::mount::{MountAttrFlags, MountPropagationFlags as Propagation, UnmountFlags, mount_change, unmount};
use rustix::process::{chdir, fchdir, pivot_root};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use super::dev::{self, DEV};
use super::mounts::{self, Detached};
use super::shared_pids::SharedPids;
use super::spec::{Mount, Spec};
use super::{During, paths};
use crate::protocol::{REPLACEABLE, ROOT_MOUNT_POINT};
use crate::sys;

const PROC: &str = "/proc";
const TERMINALS: &str = "/dev/pts";

/// The assembled mounts. The process does not have them as its root yet.
pub struct Rootfs {
    root: OwnedFd,
    /// The container's own file systems, which other mounts may cover.
    proc: OwnedFd,
    dev: OwnedFd,
    terminals: OwnedFd,
    /// Its `/dev/null`, open for reading.
    pub null: OwnedFd,
    /// Mounts that are to become read-only.
    to_seal: Vec<OwnedFd>,
}

impl Rootfs {
    /// Moves this process to a new mount namespace with the container's mounts.
    pub fn assemble(spec: &Spec, empty: Option<OwnedFd>, shared: Option<&SharedPids>) -> Result<Self, String> {
        const STEP: &str = "creating a mount namespace";
        // Hooks are programs of the node, which need its files. A second attempt would repeat mounts that propagate.
        if let Some(empty) = empty
            && spec.hooks.is_none()
            && !spec.mounts.iter().any(mounts::is_shared)
        {
            let node = OwnedFd::from(File::open("/proc/self/ns/mnt").during(STEP)?);
            let (root, all) = prepare(spec, shared)?;
            enter(&empty).and_then(|()| sys::unshare(UnshareFlags::NEWNS)).during(STEP)?;
            // The kernel refuses a source with the file of another mount namespace below it, as in `/run` with snapd.
            // A copy of the node's namespace has no such files. Other errors occur there again.
            if let Ok(rootfs) = Self::attach(root, Path::new(ROOT_MOUNT_POINT), all) {
                return Ok(rootfs);
            }
            enter(&node).during(STEP)?;
        }
        sys::unshare(UnshareFlags::NEWNS).during(STEP)?;
        let (root, all) = prepare(spec, shared)?;
        // Only now: mounts that are to propagate were copied as peers of the node's.
        mount_change("/", Propagation::PRIVATE | Propagation::REC).during(STEP)?;
        Self::attach(root, &spec.root.path, all)
    }

    fn attach(root: OwnedFd, at: &Path, all: Vec<Detached<'_>>) -> Result<Self, String> {
        let attached = File::open(at).and_then(|target| mounts::attach(&root, &target.into()));
        attached.during("mounting the root file system")?;
        let mut proc = None;
        let mut dev = None;
        let mut terminals = None;
        let mut null = None;
        let mut to_seal = Vec::new();
        for detached in all {
            let destination = &detached.config.destination;
            let target = mount_point(&root, proc.as_ref(), &detached);
            target.and_then(|target| mounts::attach(&detached.mount, &target)).during(mounting(detached.config))?;
            if detached.is_sealed_later {
                to_seal.push(detached.mount.try_clone().during(mounting(detached.config))?);
            }
            let file_system_at = if detached.is_bind { None } else { destination.to_str() };
            match file_system_at {
                Some(PROC) => proc = proc.or(Some(detached.mount)),
                Some(TERMINALS) => terminals = terminals.or(Some(detached.mount)),
                Some(DEV) => {
                    let has_kcore = proc.as_ref().is_some_and(|proc| statat(proc, "kcore", AtFlags::empty()).is_ok());
                    dev::fill(&detached.mount, has_kcore).during("creating the default devices")?;
                    if null.is_none() {
                        let opened = openat(&detached.mount, "null", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
                        null = Some(opened.during("opening /dev/null")?);
                    }
                    dev = Some(detached.mount);
                }
                _ => {}
            }
        }
        match (proc, dev, terminals, null) {
            (Some(proc), Some(dev), Some(terminals), Some(null)) => {
                Ok(Self { root, proc, dev, terminals, null, to_seal })
            }
            _ => Err(format!("the configuration lacks one of the mounts {PROC}, {DEV} and {TERMINALS}")),
        }
    }

    /// Sets the kernel's parameters, closes paths, and creates the configured devices and the working directory.
    pub fn configure(&self, spec: &Spec) -> Result<(), String> {
        for (name, value) in &spec.linux.sysctl {
            self.set_parameter(name, value).during(format_args!("setting {name} to {value}"))?;
        }
        for path in &spec.linux.readonly_paths {
            self.make_read_only(path).during(format_args!("making {} read-only", path.display()))?;
        }
        for path in &spec.linux.masked_paths {
            self.mask(path).during(format_args!("masking {}", path.display()))?;
        }
        for device in &spec.linux.devices {
            dev::add(&self.root, &self.dev, device).during(format_args!("creating {}", device.path.display()))?;
        }
        // Any other error shows when the process changes to it.
        let dir = Path::new(&spec.process.cwd);
        if let Ok(None) = paths::find(&self.root, dir) {
            paths::create(&self.root, dir, FileType::Directory).during(format_args!("mkdir {}", dir.display()))?;
        }
        Ok(())
    }

    fn set_parameter(&self, name: &str, value: &str) -> io::Result<()> {
        let path = format!("sys/{}", name.replace('.', "/"));
        match openat(&self.proc, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty()) {
            // In Go's spelling, from which the docker CLI derives its exit code.
            Err(rustix::io::Errno::NOENT) => Err(io::Error::other("no such file or directory")),
            opened => File::from(opened?).write_all(value.as_bytes()),
        }
    }

    fn make_read_only(&self, path: &Path) -> io::Result<()> {
        let Some(target) = paths::find(&self.root, path)? else { return Ok(()) };
        if is_same_file(&target, &self.root)? {
            return mounts::make_read_only(&self.root);
        }
        let mount = mounts::copy(&target)?;
        mounts::make_read_only(&mount)?;
        mounts::attach(&mount, &target)
    }

    fn mask(&self, path: &Path) -> io::Result<()> {
        let Some(target) = paths::find(&self.root, path)? else { return Ok(()) };
        refuse_root(&target, &self.root)?;
        if file_type(&target)? != FileType::Directory {
            return mounts::attach(&mounts::copy(&self.null)?, &target);
        }
        let empty = mounts::new("tmpfs", "tmpfs", &[])?;
        mounts::make_read_only(&empty)?;
        mounts::attach(&empty, &target)
    }

    /// The directory in which to open a terminal. With the node's `/dev` it is the node's, so that the terminal's name
    /// is valid in the container.
    pub fn terminals(&self) -> io::Result<OwnedFd> {
        match paths::find(&self.root, &Path::new(TERMINALS).join("ptmx"))? {
            Some(_) => Ok(paths::open(&self.root, Path::new(TERMINALS))?),
            None => self.terminals.try_clone(),
        }
    }

    pub fn set_console(&self, terminal: &OwnedFd) -> io::Result<()> {
        mounts::attach(
            &mounts::copy(terminal)?,
            &paths::create(&self.dev, Path::new("/console"), FileType::RegularFile)?,
        )
    }

    /// Makes the mounts the root of this process, and drops all others (pivot_root(2), "pivot_root(".", ".")").
    pub fn pivot(self, spec: &Spec) -> io::Result<()> {
        let root = spec.root.readonly.then_some(&self.root);
        self.to_seal.iter().chain(root).try_for_each(mounts::make_read_only)?;
        fchdir(&self.root)?;
        pivot_root(".", ".")?;
        unmount(".", UnmountFlags::DETACH)?;
        chdir("/")?;
        if spec.linux.rootfs_propagation == "shared" {
            mount_change("/", Propagation::SHARED)?;
        }
        Ok(())
    }
}

/// The root file system and all mounts, detached.
fn prepare<'a>(spec: &'a Spec, shared: Option<&SharedPids>) -> Result<(OwnedFd, Vec<Detached<'a>>), String> {
    let root = mounts::copy_path(&spec.root.path, false).during("opening the root file system")?;
    sys::change_mount(&root, MountAttrFlags::empty(), Propagation::PRIVATE, false)
        .during("opening the root file system")?;
    let all = spec.mounts.iter().map(|mount| mounts::prepare(mount, &spec.linux, shared).during(mounting(mount)));
    Ok((root, all.collect::<Result<_, _>>()?))
}

fn mounting(mount: &Mount) -> String {
    format!("error mounting {:?} to rootfs at {:?}", mount.source, mount.destination)
}

/// Opens the target of a mount, and creates it if it is missing. `proc` is the container's, once it is mounted.
fn mount_point(root: &OwnedFd, proc: Option<&OwnedFd>, detached: &Detached<'_>) -> io::Result<OwnedFd> {
    let Detached { config, mount, is_bind, .. } = detached;
    let destination = &config.destination;
    if !is_bind && matches!(config.kind.as_str(), "proc" | "sysfs") {
        // Through a link it could be in a volume, where another container can move it (CVE-2019-19921).
        let found = statat(root, destination.trim_prefix("/"), AtFlags::SYMLINK_NOFOLLOW);
        if found.is_ok_and(|found| FileType::from_raw_mode(found.st_mode) != FileType::Directory) {
            return Err(io::Error::other("it must be mounted on an ordinary directory"));
        }
    }
    let target = match detached.inherits_mode {
        true => inherit_mode(root, destination, mount)?,
        false => paths::create(root, destination, file_type(mount)?)?,
    };
    refuse_root(&target, root)?;
    if (file_type(mount)? == FileType::Directory) != (file_type(&target)? == FileType::Directory) {
        // Docker's words.
        let text = "not a directory: Are you trying to mount a directory onto a file (or vice-versa)?";
        return Err(io::Error::other(text));
    }
    let is_allowed = match destination.to_str() {
        Some(PROC) => fstatfs(mount)?.f_type == PROC_SUPER_MAGIC,
        _ => destination.strip_prefix(PROC).is_ok_and(|file| REPLACEABLE.iter().any(|known| file == Path::new(known))),
    };
    match proc {
        Some(proc) if !is_allowed && fstat(proc)?.st_dev == fstat(&target)?.st_dev => {
            Err(io::Error::other("it cannot be mounted because it is inside /proc"))
        }
        _ => Ok(target),
    }
}

/// Opens the mount point of a tmpfs, and gives the tmpfs its mode. Without a mount point it keeps 1777.
fn inherit_mode(root: &OwnedFd, destination: &Path, tmpfs: &OwnedFd) -> io::Result<OwnedFd> {
    let copy_mode =
        |from: &OwnedFd, to: &OwnedFd| chmodat(to, ".", Mode::from_raw_mode(fstat(from)?.st_mode), AtFlags::empty());
    if let Some(target) = paths::find(root, destination)? {
        copy_mode(&target, tmpfs)?;
        return Ok(target);
    }
    let target = paths::create(root, destination, FileType::Directory)?;
    // So that the next start finds the same mode. A directory in a volume or of the node must not be opened to all.
    if fstat(&target)?.st_dev == fstat(root)?.st_dev {
        copy_mode(tmpfs, &target)?;
    }
    Ok(target)
}

/// A mount on top of the root would be removed in place of the node's mounts.
fn refuse_root(target: &OwnedFd, root: &OwnedFd) -> io::Result<()> {
    if is_same_file(target, root)? { Err(io::Error::other("the path leads to the root directory")) } else { Ok(()) }
}

fn is_same_file(one: &OwnedFd, other: &OwnedFd) -> io::Result<bool> {
    let identity = |file| {
        let found = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::INO | StatxFlags::MNT_ID);
        found.map(|found| (found.stx_mnt_id, found.stx_dev_major, found.stx_dev_minor, found.stx_ino))
    };
    Ok(identity(one)? == identity(other)?)
}

fn file_type(file: &OwnedFd) -> io::Result<FileType> {
    Ok(FileType::from_raw_mode(fstat(file)?.st_mode))
}

fn enter(namespace: &OwnedFd) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?)
}
