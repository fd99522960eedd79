//! Decides when an unchanged ctime proves that an inode is unchanged. `README.md` has the reasons.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::fs::{self, OFlags, SeekFrom};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

use crate::disk::{Context, Entry, Handle, Root, Stamp, sys};
use crate::table::{Inode, Shape};
use crate::{Error, Pass};

/// Longer than the coarsest step of a file's times.
const MIN_AGE: Duration = Duration::from_secs(2);
/// Twice the time after which the kernel writes dirty pages by default (`vm.dirty_expire_centisecs`).
const MAY_BE_DIRTY: Duration = Duration::from_secs(60);
/// From this number of dirty files, starting to write all of them is likely to be faster than waiting for each.
const MANY_FILES: usize = 2000;

#[derive(Clone, Copy)]
pub struct Rules {
    pub min_age: Duration,
    /// Whether writing a page back makes the next store into it set the ctime. On tmpfs it does not.
    pub sees_mapped_stores: bool,
}

/// A reading of the clock from which the kernel takes the times of files, in nanoseconds.
#[derive(Clone, Copy)]
pub struct Now(i64);

impl Rules {
    pub fn of(root: &Root) -> Result<Self, Error> {
        // The type of these numbers depends on the architecture and the C library.
        let known = [libc::EXT4_SUPER_MAGIC as u32, sys::XFS, libc::BTRFS_SUPER_MAGIC as u32];
        let file_system = fs::fstatfs(root).context("read", root, b"")?.f_type as u32;
        Ok(Self { min_age: MIN_AGE, sees_mapped_stores: known.contains(&file_system) })
    }

    /// Returns whether every later change of the inode will alter its stamp.
    ///
    /// The order is: read `now`, take `stamp`, call this, read the inode.
    pub fn settle(&self, kind: Pass, now: Now, handle: &Handle, shape: &Shape, stamp: &Stamp) -> io::Result<bool> {
        // The last pass must not wait for the disk.
        if kind == Pass::Last || !now.is_later(stamp, self.min_age) {
            return Ok(false);
        }
        if *shape != Shape::File {
            return Ok(true);
        }
        if !self.sees_mapped_stores {
            return Ok(false);
        }
        // write(2) sets the times before it copies. This takes the inode's lock, and so waits for a write that has begun.
        match fs::seek(handle.file(), SeekFrom::Data(0)) {
            Ok(_) | Err(Errno::NXIO) => {}
            Err(errno) => return Err(errno.into()),
        }
        // A store into a mapped page that is dirty already sets no time. Writing it back makes the next store fault.
        sys::write_back_keeping_errors(handle.file().as_fd())?;
        Ok(true)
    }

    /// Starts to write back many new files at once, so that `settle` finds them clean. This only saves time.
    ///
    /// syncfs(2) is not used, because it would hide a write error from a program that calls it later.
    pub fn prepare<'a>(&self, root: &Root, unsettled: impl Iterator<Item = &'a Entry>) {
        let now = Now::read();
        let is_due = |stamp: &Stamp| now.is_later(stamp, self.min_age) && !now.is_later(stamp, MAY_BE_DIRTY);
        let dirty: Vec<_> = unsettled.filter(|entry| entry.shape == Shape::File && is_due(&entry.stamp)).collect();
        if !self.sees_mapped_stores || dirty.len() <= MANY_FILES {
            return;
        }
        for entry in dirty {
            if let Ok((handle, _)) = root.open_inode(&entry.path, OFlags::RDONLY) {
                // `settle` reports an error.
                _ = sys::start_write_back(handle.file().as_fd());
            }
        }
    }
}

impl Now {
    pub fn read() -> Self {
        let time = clock_gettime(ClockId::RealtimeCoarse);
        Self(time.tv_sec.saturating_mul(1_000_000_000).saturating_add(time.tv_nsec))
    }

    fn is_later(self, stamp: &Stamp, by: Duration) -> bool {
        i128::from(self.0) - i128::from(stamp.changed) > by.as_nanos() as i128
    }
}

/// Whether the copy's `inode` is known to equal the source's inode with `stamp`.
pub fn is_current(inode: &Inode, stamp: &Stamp) -> bool {
    inode.attributes.is_some()
        && (inode.origin, inode.size, inode.settled_at) == (Some(stamp.identity), stamp.size, Some(stamp.changed))
}
