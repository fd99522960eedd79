//! Separate file systems: each node has a mount namespace whose root is a directory of the lab.
//!
//! | on the node | is |
//! |---|---|
//! | `/usr`, `/etc`, `/bin`, `/sbin`, `/lib…` | the host's, below an overlay that takes the node's changes |
//! | `/proc`, `/sys`, `/dev` | the host's |
//! | `/run`, `/dev/shm` | in memory, and lost with the power |
//! | the node's directory of the lab, `skep` and its shim, shared directories | the host's, at the same paths |
//! | everything else | `NODE/files/`, empty at first |

use std::fs::{self, File, Permissions};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::Context;
use rustix::fs::CWD;
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount, mount_bind,
    mount_bind_recursive, mount_change, move_mount, open_tree, unmount,
};
use rustix::thread::{CpuSet, LinkNameSpaceType, move_into_link_name_space, sched_getaffinity, sched_setaffinity};

use super::sys;

/// The directories of the operating system.
const SYSTEM: [&str; 8] = ["usr", "etc", "bin", "sbin", "lib", "lib32", "lib64", "libx32"];
const KERNEL: [&str; 3] = ["proc", "sys", "dev"];
/// The empty directories of a new host, with their modes.
const EMPTY: [(&str, u32); 10] = [
    ("home", 0o755),
    ("media", 0o755),
    ("mnt", 0o755),
    ("opt", 0o755),
    ("root", 0o700),
    ("srv", 0o755),
    ("tmp", 0o1777),
    ("var/lib", 0o755),
    ("var/log", 0o755),
    ("var/tmp", 0o1777),
];

/// Moves the calling thread into the mount namespace of the node whose directory is `home`; processes that it starts
/// inherit it. Creates the namespace after `up` and after a power failure.
pub fn enter(home: &Path, shared: &[PathBuf]) -> anyhow::Result<()> {
    let namespace = open_or_create(home, shared)?;
    let programs = programs()?.into_iter().map(Program::open).collect::<anyhow::Result<Vec<_>>>()?;
    sys::own_root()?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))
        .context("entering the node's mount namespace")?;
    programs
        .iter()
        .try_for_each(|program| program.show().with_context(|| format!("mounting {}", program.path.display())))
}

fn open_or_create(home: &Path, shared: &[PathBuf]) -> anyhow::Result<File> {
    let folder = home.join("mounts");
    let pin = home.join("mounts/namespace");
    fs::create_dir_all(&folder)?;
    // Two commands may find the node without a namespace.
    let lock = File::open(&folder)?;
    lock.lock()?;
    if !fs::metadata(&pin).is_ok_and(|file| fs::metadata(home).is_ok_and(|home| home.dev() != file.dev())) {
        let made = on_own_thread(|| create(home, shared)).context("creating the node's file system")?;
        // The kernel refuses to mount a mount namespace where the mount could propagate.
        mount_bind(&folder, &folder)?;
        mount_change(&folder, MountPropagationFlags::PRIVATE)?;
        File::create(&pin)?;
        keep(&made, &pin).context("keeping the node's mount namespace")?;
    }
    Ok(File::open(&pin)?)
}

/// Mounts the namespace, or a copy of it, at `pin`.
///
/// The kernel takes a namespace with a lower id than the caller's for a loop. Since Linux 6.18 each processor has its own
/// batch of ids, so a later namespace may have a lower one. A copy on the right processor has a higher one, and at the
/// latest one from a new batch.
fn keep(namespace: &File, pin: &Path) -> anyhow::Result<()> {
    const BATCH: usize = 4096;
    let mount = |namespace: &File| attach(&open_tree(namespace, "", OpenTreeFlags::AT_EMPTY_PATH | CLONE)?, pin);
    let allowed = sched_getaffinity(None)?;
    let mut processors = (0..=BATCH).flat_map(|_| (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)));
    let mut mounted = mount(namespace);
    while mounted == Err(rustix::io::Errno::LOOP)
        && let Some(processor) = processors.next()
    {
        mounted = mount(&on_own_thread(|| copy_on(processor, namespace))?);
    }
    Ok(mounted?)
}

/// Leaves the calling thread in the copy.
fn copy_on(processor: usize, namespace: &File) -> anyhow::Result<File> {
    let mut only = CpuSet::new();
    only.set(processor);
    sched_setaffinity(None, &only)?;
    sys::own_root()?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
    sys::new_mount_namespace()?;
    Ok(File::open("/proc/thread-self/ns/mnt")?)
}

fn on_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join().expect("the thread does not panic"))
}

const CLONE: OpenTreeFlags = OpenTreeFlags::OPEN_TREE_CLONE.union(OpenTreeFlags::OPEN_TREE_CLOEXEC);

fn attach(copy: &OwnedFd, target: &Path) -> rustix::io::Result<()> {
    move_mount(copy, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
}

/// Makes the namespace, with the calling thread in it.
fn create(home: &Path, shared: &[PathBuf]) -> anyhow::Result<File> {
    let resolver = fs::read("/etc/resolv.conf");
    sys::new_mount_namespace()?;
    let namespace = File::open("/proc/thread-self/ns/mnt")?;
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    let root = home.join("files");
    let directory = |path: &Path| fs::create_dir_all(root.join(path)).map(|()| root.join(path));
    for (name, mode) in EMPTY.into_iter().filter(|(name, _)| !root.join(name).exists()) {
        fs::set_permissions(directory(name.as_ref())?, Permissions::from_mode(mode))?;
    }
    mount_bind(&root, &root)?;
    for name in SYSTEM {
        show_system(name, home, &root).with_context(|| format!("mounting /{name}"))?;
    }
    for name in KERNEL {
        mount_bind_recursive(Path::new("/").join(name), directory(name.as_ref())?)?;
    }
    for (name, options) in [("run", c"mode=755"), ("dev/shm", c"mode=1777")] {
        mount("tmpfs", directory(name.as_ref())?, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, options)?;
    }
    link("/run".as_ref(), &root.join("var/run"))?;
    for path in shared.iter().map(PathBuf::as_path).chain([home]) {
        mount_bind(path, directory(path.strip_prefix("/")?)?)
            .with_context(|| format!("mounting {}", path.display()))?;
    }
    // pivot_root(2), "pivot_root(".", ".")".
    rustix::process::chdir(&root)?;
    rustix::process::pivot_root(".", ".")?;
    unmount(".", UnmountFlags::DETACH)?;
    // As systemd has it; binds with `rslave` or `rshared` need that.
    mount_change("/", MountPropagationFlags::SHARED | MountPropagationFlags::REC)?;
    // It may be a link into the host's /run.
    if let (Ok(content), false) = (resolver, Path::new("/etc/resolv.conf").exists()) {
        fs::remove_file("/etc/resolv.conf")?;
        fs::write("/etc/resolv.conf", content)?;
    }
    Ok(namespace)
}

fn show_system(name: &str, home: &Path, root: &Path) -> anyhow::Result<()> {
    let original = Path::new("/").join(name);
    let target = root.join(name);
    if let Ok(to) = fs::read_link(&original) {
        return link(&to, &target);
    }
    if !original.is_dir() {
        return Ok(());
    }
    let layers = home.join("system").join(name);
    [&target, &layers.join("upper"), &layers.join("work")].into_iter().try_for_each(fs::create_dir_all)?;
    // Relative paths, because options cannot hold every character that the lab's directory may have.
    rustix::process::chdir(&layers)?;
    let options = std::ffi::CString::new(format!("lowerdir=/{name},upperdir=upper,workdir=work"))?;
    Ok(mount("overlay", &target, "overlay", MountFlags::empty(), options.as_c_str())?)
}

fn link(to: &Path, path: &Path) -> anyhow::Result<()> {
    if !path.is_symlink() {
        symlink(to, path)?;
    }
    Ok(())
}

/// This program, and its shim.
fn programs() -> anyhow::Result<Vec<PathBuf>> {
    let own = std::env::current_exe().context("finding the path of skep")?;
    let shim = std::env::var_os("SKEP_SHIM").map_or_else(|| own.with_file_name("skep-shim"), PathBuf::from);
    Ok([own, shim].into_iter().filter(|path| path.is_absolute() && path.is_file()).collect())
}

/// A file of the host that nodes see too. Each `start` may bring another one.
struct Program {
    path: PathBuf,
    mount: OwnedFd,
}

impl Program {
    fn open(path: PathBuf) -> anyhow::Result<Self> {
        let mount = open_tree(CWD, &path, CLONE).with_context(|| format!("opening {}", path.display()))?;
        Ok(Self { path, mount })
    }

    /// Mounts it at its path in the present namespace.
    fn show(&self) -> anyhow::Result<()> {
        let wanted = rustix::fs::fstat(&self.mount)?;
        match rustix::fs::stat(&self.path) {
            Ok(found) if (found.st_dev, found.st_ino) == (wanted.st_dev, wanted.st_ino) => return Ok(()),
            // An earlier build, or the empty file below it.
            Ok(_) => _ = unmount(&self.path, UnmountFlags::DETACH),
            Err(_) => {
                if let Some(parent) = self.path.parent() {
                    fs::create_dir_all(parent)?;
                }
                File::create(&self.path)?;
            }
        }
        attach(&self.mount, &self.path)?;
        Ok(rustix::mount::mount_remount(&self.path, MountFlags::BIND | MountFlags::RDONLY, "")?)
    }
}
