//! What statx(2) reports.

use std::num::NonZeroU32;
use std::os::fd::AsFd;

use rustix::fs::{self, AtFlags, FileType, Statx, StatxAttributes, StatxFlags, StatxTimestamp};
use rustix::io::Result;

use crate::table::{Identity, Shape};

pub struct Status(Statx);

/// The values by which a change of an inode is noticed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Stamp {
    pub identity: Identity,
    /// Bytes of a file; 0 for other types.
    pub size: u64,
    /// The ctime in nanoseconds.
    pub changed: i64,
}

impl Status {
    /// Of `name` in the folder `fd`, or of `fd` itself if `name` is empty. A symbolic link is not followed.
    pub fn at(fd: impl AsFd, name: &[u8]) -> Result<Self> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::EMPTY_PATH;
        fs::statx(fd, name, flags, StatxFlags::BASIC_STATS | StatxFlags::BTIME).map(Self)
    }

    /// `fd` and `name` are those given to [`Status::at`].
    pub fn shape(&self, fd: impl AsFd, name: &[u8]) -> Result<Shape> {
        let major = self.0.stx_rdev_major;
        let minor = self.0.stx_rdev_minor;
        Ok(match self.file_type() {
            FileType::Directory => Shape::Folder,
            FileType::RegularFile => Shape::File,
            FileType::Symlink => Shape::Symlink(fs::readlinkat(fd, name, Vec::new())?.as_bytes().into()),
            FileType::CharacterDevice => Shape::CharacterDevice(major, minor),
            FileType::BlockDevice => Shape::BlockDevice(major, minor),
            FileType::Fifo => Shape::Pipe,
            FileType::Socket | FileType::Unknown => Shape::Foreign,
        })
    }

    pub fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.0.stx_mode.into())
    }

    pub fn stamp(&self) -> Stamp {
        let Statx { stx_ino, stx_btime, stx_ctime, stx_size, .. } = self.0;
        Stamp {
            identity: Identity { number: stx_ino, born: NonZeroU32::MIN.saturating_add(stx_btime.tv_nsec) },
            size: if self.file_type() == FileType::RegularFile { stx_size } else { 0 },
            changed: nanoseconds(stx_ctime),
        }
    }

    /// The mtime in nanoseconds.
    pub fn modified(&self) -> i64 {
        nanoseconds(self.0.stx_mtime)
    }

    /// In bytes.
    pub fn allocated(&self) -> u64 {
        self.0.stx_blocks.saturating_mul(512)
    }

    pub fn device(&self) -> (u32, u32) {
        (self.0.stx_dev_major, self.0.stx_dev_minor)
    }

    pub fn raw(&self) -> &Statx {
        &self.0
    }

    /// Whether a folder is on another device than `root`, like a subvolume of btrfs, or anything is mounted here.
    pub fn is_mount_point(&self, root: &Self) -> bool {
        self.0.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
            || (self.file_type() == FileType::Directory && self.device() != root.device())
    }

    pub fn is_immutable(&self) -> bool {
        self.0.stx_attributes.intersects(StatxAttributes::IMMUTABLE | StatxAttributes::APPEND)
    }
}

fn nanoseconds(time: StatxTimestamp) -> i64 {
    time.tv_sec.saturating_mul(1_000_000_000).saturating_add(time.tv_nsec.into())
}
