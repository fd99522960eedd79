//! The file with the file system, and its loop device. The kernel turns a flush of the device into fsync(2) of the file.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use rustix::fs::FallocateFlags;
use rustix::mount::{FsOpenFlags, UnmountFlags};
use skep_proto::quantity::bytes;

use super::{device, is_mount_point, output};

/// What stays free outside the file, for images and the cluster's state.
const RESERVE: u64 = 2 << 30;

/// Fails if this host cannot have such a file, or has no room for `growth` more bytes of it.
pub fn check(root: &Path, growth: u64) -> anyhow::Result<()> {
    let disk = rustix::fs::statvfs(root).with_context(|| format!("reading the free space of {}", root.display()))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    ensure!(
        growth == 0 || growth <= free.saturating_sub(RESERVE),
        "{} has {} free, and needs {} for the volumes and {} beside them",
        root.display(),
        bytes(free),
        bytes(growth),
        bytes(RESERVE)
    );
    // This loads the module if necessary.
    rustix::mount::fsopen("xfs", FsOpenFlags::FSOPEN_CLOEXEC).context("the kernel has no XFS")?;
    output(Command::new("losetup").arg("--find")).context("this host has no loop devices")?;
    for program in ["mkfs.xfs", "xfs_growfs"] {
        output(Command::new(program).arg("-V")).context("install the package xfsprogs")?;
    }
    Ok(())
}

pub fn create(image: &Path, size: u64) -> anyhow::Result<()> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(image);
    allocate(&file.with_context(|| format!("creating {}", image.display()))?, size)?;
    // Without -K, mkfs discards the reserved space. By default, each write to a cloned file reserves 128 KiB, which
    // doubles the space of a database; two blocks are one page of PostgreSQL.
    let options = ["-q", "-K", "-m", "reflink=1", "-s", "size=4096", "-d", "cowextsize=2"];
    output(Command::new("mkfs.xfs").args(options).arg(image)).map(drop)
}

/// Works while the volumes are in use, and can be repeated.
pub fn grow(image: &Path, dir: &Path, size: u64) -> anyhow::Result<()> {
    let device = LoopDevice::under(dir)?;
    allocate(&File::options().write(true).open(image).with_context(|| format!("opening {}", image.display()))?, size)?;
    device.configure("--set-capacity")?;
    output(Command::new("xfs_growfs").arg(dir)).map(drop)
}

pub fn mount(image: &Path, dir: &Path) -> anyhow::Result<()> {
    // mount(8) reuses a loop device that the file still has, so the file system is never active twice.
    output(Command::new("mount").args(["-t", "xfs", "-o", "loop"]).args([image, dir]))?;
    let device = LoopDevice::under(dir)?;
    if let Err(error) = device.configure("--direct-io=on") {
        tracing::warn!("the volumes are cached twice, because their file allows no direct I/O: {error:#}");
    }
    if let Err(error) = device.refuse_discards() {
        tracing::warn!("fstrim can release the space that is reserved for the volumes: {error:#}");
    }
    Ok(())
}

/// Does nothing if nothing is mounted. The loop device goes away with its last user.
pub fn unmount(dir: &Path) -> anyhow::Result<()> {
    if !is_mount_point(dir)? {
        return Ok(());
    }
    rustix::mount::unmount(dir, UnmountFlags::DETACH).with_context(|| format!("unmounting {}", dir.display()))
}

fn allocate(file: &File, size: u64) -> anyhow::Result<()> {
    let before = file.metadata()?.len();
    if let Err(error) = rustix::fs::fallocate(file, FallocateFlags::empty(), 0, size) {
        file.set_len(before).context("releasing the space of a failed reservation")?;
        return Err(error).with_context(|| format!("reserving {}", bytes(size)));
    }
    file.sync_all().context("flushing the reservation")
}

/// Its folder in sysfs.
struct LoopDevice(PathBuf);

impl LoopDevice {
    fn under(dir: &Path) -> anyhow::Result<Self> {
        let number = device(dir)?;
        let link = format!("/sys/dev/block/{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
        ensure!(Path::new(&link).join("loop").try_exists()?, "{} is not on a loop device", dir.display());
        Ok(Self(fs::canonicalize(&link).with_context(|| format!("reading {link}"))?))
    }

    fn configure(&self, option: &str) -> anyhow::Result<()> {
        let node = Path::new("/dev").join(self.0.file_name().unwrap_or_default());
        output(Command::new("losetup").arg(option).arg(node)).map(drop)
    }

    /// A discard punches a hole into the file, and a write there would fail once the disk is full. The kernel may keep
    /// this setting for later users of the device, until a reboot.
    fn refuse_discards(&self) -> anyhow::Result<()> {
        let limit = self.0.join("queue/discard_max_bytes");
        fs::write(&limit, "0").with_context(|| format!("writing {}", limit.display()))
    }
}
