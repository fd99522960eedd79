//! The safe access to a folder that a copy uses, for crates that store a folder in another form.
//!
//! No link is followed and no mount point is crossed, whatever a container does to the folder meanwhile.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::fs::{self, SeekFrom};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

pub use crate::attributes::{Attributes, is_local_xattr};
pub use crate::disk::{CHUNK, Chunks, Entry, Handle, Root, Stamp, Status, is_replaced};
pub use crate::hash::BLOCK;
pub use crate::path::{MAX_LENGTH, join, shown, split};
pub use crate::table::{Identity, MAX_NAMES, Shape};
use crate::{Error, Pass, Progress, disk, table::Table};

/// Longer than the coarsest step of a file's times.
const MIN_AGE: Duration = Duration::from_secs(2);
/// Twice the time after which the kernel writes dirty pages by default (`vm.dirty_expire_centisecs`).
const MAY_BE_DIRTY: Duration = Duration::from_secs(60);
/// From this number of dirty files, one flush of the file system is likely to be faster than waiting for each.
const MANY_FILES: usize = 2000;

/// Decides when an unchanged ctime proves that an inode is unchanged, by the rules in `README.md`.
pub struct Settler {
    sees_mapped_stores: bool,
}

/// A reading of the clock from which the kernel takes the times of files, in nanoseconds.
#[derive(Clone, Copy)]
pub struct Moment(i128);

/// The root and everything below it. A folder is followed by its content, and names in a folder ascend.
pub fn scan(root: &Root, kind: Pass) -> Result<Vec<Entry>, Error> {
    let mut entries = disk::scan(root, &Table::default(), kind, &Progress::default())?;
    entries.sort_unstable_by(|a, b| {
        let common = a.path.iter().zip(b.path.iter()).take_while(|(a, b)| a == b).count();
        let rank = |entry: &Entry| entry.path.get(common).map(|&byte| if byte == b'/' { 0 } else { byte });
        rank(a).cmp(&rank(b))
    });
    Ok(entries)
}

/// The first entry that has changed since the scan. A new name shows as a change of its folder.
pub fn find_change<'a>(root: &Root, entries: &'a [Entry]) -> Result<Option<&'a Entry>, Error> {
    disk::find_change(root, entries, &Progress::default())
}

impl Settler {
    /// Also writes back many new files among `entries` at once, so that `settle` finds them clean.
    pub fn new(root: &Root, entries: &[Entry]) -> io::Result<Self> {
        // The type of these numbers depends on the architecture and the C library.
        let known = [libc::EXT4_SUPER_MAGIC as u32, 0x5846_5342 /* XFS */, libc::BTRFS_SUPER_MAGIC as u32];
        let sees_mapped_stores = known.contains(&(fs::fstatfs(root)?.f_type as u32));
        let now = Moment::now();
        let mut dirty = entries.iter().filter(|e| e.shape == Shape::File && !now.is_later(&e.stamp, MAY_BE_DIRTY));
        if sees_mapped_stores && dirty.nth(MANY_FILES).is_some() {
            // An error may concern any file of the file system. `settle` reports those of this tree.
            _ = fs::syncfs(root);
        }
        Ok(Self { sees_mapped_stores })
    }

    /// Returns whether every later change of a regular file will alter its stamp.
    ///
    /// The order is: read `now`, take `stamp`, call this, read the file.
    pub fn settle(&self, now: Moment, file: &Handle, stamp: &Stamp) -> io::Result<bool> {
        if !self.sees_mapped_stores || !now.is_later(stamp, MIN_AGE) {
            return Ok(false);
        }
        // This waits for a write that has set the times and is still copying.
        match fs::seek(file.file(), SeekFrom::Data(0)) {
            Ok(_) | Err(Errno::NXIO) => {}
            Err(errno) => return Err(errno.into()),
        }
        // A store into a mapped page that is dirty already sets no time.
        disk::sys::write_back(file.file().as_fd())?;
        Ok(true)
    }
}

impl Moment {
    pub fn now() -> Self {
        let time = clock_gettime(ClockId::RealtimeCoarse);
        Self(i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec))
    }

    fn is_later(self, stamp: &Stamp, by: Duration) -> bool {
        self.0 - i128::from(stamp.changed) > by.as_nanos() as i128
    }
}
