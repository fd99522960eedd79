//! Gives each node a disk of its own, so that a power cut loses what the node has not flushed.
//!
//! ```text
//! disks/NODE.ext4 or disks/NODE.xfs   the file system, which a loop device mounts on the node's directory
//! disks/NODE.log                      the daemon's log, which must not lose its last lines; NODE/daemon.log links to it
//! ```
//! These files are the only record of the disks; `lab.json` does not name them.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use rustix::mount::{MountFlags, UnmountFlags};

use super::loop_device::LoopDevice;
use super::{mounts, sys};

/// The files are sparse, so only what a node writes takes space.
const SIZE: u64 = 32 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

/// What a power cut does to the changes of names and sizes that nothing has flushed. Unflushed content is always lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Journal {
    /// They stay, as when another program has just flushed a file. New files are then empty.
    Committed,
    /// They are undone: new files are missing, and removed ones are back.
    Lost,
}

pub struct Disk {
    file_system: FileSystem,
    image: PathBuf,
    home: PathBuf,
}

/// A disk without power, which is still mounted.
pub struct Dead {
    device: LoopDevice,
    home: PathBuf,
}

impl FileSystem {
    fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

pub fn folder(dir: &Path) -> PathBuf {
    dir.join("disks")
}

impl Disk {
    /// Makes and mounts the disk of a new node.
    pub fn create(dir: &Path, node: &str, file_system: FileSystem) -> anyhow::Result<()> {
        let disk = Self::new(dir, node, file_system);
        fs::create_dir_all(folder(dir))?;
        let file = File::create(&disk.image).with_context(|| format!("creating {}", disk.image.display()))?;
        file.set_len(SIZE)?;
        let (options, package) = match file_system {
            FileSystem::Ext4 => (["-qFm0", "-Elazy_journal_init=1"], "e2fsprogs"),
            FileSystem::Xfs => (["-q", "-ssize=4096"], "xfsprogs"),
        };
        let program = format!("mkfs.{}", file_system.name());
        let made = Command::new(&program).args(options).arg(&disk.image).output();
        let made = made.with_context(|| format!("starting {program}, which is in the package {package}"))?;
        ensure!(made.status.success(), "{program}: {}", String::from_utf8_lossy(&made.stderr).trim());
        disk.mount()?;
        symlink(format!("../disks/{node}.log"), disk.home.join("daemon.log"))?;
        Ok(rustix::fs::syncfs(File::open(&disk.home)?)?)
    }

    /// `None` if the node's files are on the host's disk.
    pub fn find(dir: &Path, node: &str) -> Option<Self> {
        let candidates = [FileSystem::Ext4, FileSystem::Xfs].map(|file_system| Self::new(dir, node, file_system));
        candidates.into_iter().find(|disk| disk.image.exists())
    }

    fn new(dir: &Path, node: &str, file_system: FileSystem) -> Self {
        let image = folder(dir).join(format!("{node}.{}", file_system.name()));
        Self { file_system, image, home: dir.join(node) }
    }

    /// Mounts the disk, which replays its journal, unless something is mounted there.
    pub fn mount(&self) -> anyhow::Result<()> {
        if mounts::source_of(&self.home)?.is_some() {
            return Ok(());
        }
        fs::create_dir_all(&self.home)?;
        let device = LoopDevice::attach(&self.image).context("attaching a loop device")?;
        let options = match self.file_system {
            FileSystem::Ext4 => c"noinit_itable",
            // Another mount namespace may still have the file system from before the power cut.
            FileSystem::Xfs => c"nouuid",
        };
        rustix::mount::mount(device.path(), &self.home, self.file_system.name(), MountFlags::empty(), options)
            .with_context(|| format!("mounting {}", self.image.display()))
    }

    /// Stops all writing to the disk. Does nothing unless the node's directory shows this very disk, so that no other
    /// file system is ever shut down.
    pub fn cut_power(&self, journal: Journal) -> anyhow::Result<Option<Dead>> {
        let Some(source) = mounts::source_of(&self.home)? else { return Ok(None) };
        let Some(device) = LoopDevice::open_if_of(&source, &self.image)? else { return Ok(None) };
        let shut_down = File::open(&self.home).and_then(|root| sys::shut_down(&root, journal == Journal::Committed));
        match shut_down {
            // An interrupted command has shut it down already.
            Err(error) if error.raw_os_error() == Some(libc::EIO) => {}
            other => other.with_context(|| format!("shutting down the file system of {}", self.image.display()))?,
        }
        Ok(Some(Dead { device, home: self.home.clone() }))
    }
}

impl Dead {
    /// Unmounts the disk. Something on the host may keep the file system alive, and ext4 then still writes blocks of its
    /// journal to their places. The loop device is unplugged so that these cannot reach the disk after its next mount.
    pub fn remove(self) -> anyhow::Result<()> {
        rustix::mount::unmount(&self.home, UnmountFlags::DETACH)
            .with_context(|| format!("unmounting {}", self.home.display()))?;
        self.device.unplug(SIZE).context("unplugging a loop device")
    }
}
