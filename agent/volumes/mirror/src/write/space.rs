//! The free space that copies may use. All of them, in any process, leave a reserve to the services on the same disk.

use std::os::fd::AsFd;

use crate::Error;
use crate::disk::{Context, Root};
use crate::table::Table;

/// The reserve is a twentieth of the disk, and at most this many bytes.
const MAX_RESERVE: u64 = 2 << 30;

/// Whether a copy may add `bytes` to the disk of an open file or folder. Writers ask again and again, because services
/// and other copies write too.
pub fn has_room(disk: impl AsFd, bytes: u64) -> bool {
    // The write itself reports a broken disk.
    free_for_copies(disk).ok().is_none_or(|free| bytes <= free)
}

/// Whether a tree of `size` bytes fits in place of the one that `table` describes.
pub fn check_space(root: &Root, table: &Table, size: u64) -> Result<(), Error> {
    let free = free_for_copies(root).context("read the free space of", root, b"")?;
    let held = table.allocated();
    if size > free.saturating_add(held) {
        return Err(Error::NoSpace { path: root.shown(b""), size, free, held });
    }
    Ok(())
}

fn free_for_copies(disk: impl AsFd) -> rustix::io::Result<u64> {
    let disk = rustix::fs::fstatvfs(disk)?;
    let [free, size] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    // A file system without a limit reports no blocks at all.
    Ok(if size == 0 { u64::MAX } else { free.saturating_sub((size / 20).min(MAX_RESERVE)) })
}

/// Whether `bytes` more fit beside what the disk holds now.
pub fn check_growth(root: &Root, bytes: u64) -> Result<(), Error> {
    match check_space(root, &Table::default(), bytes) {
        Err(Error::NoSpace { path, size, free, .. }) => {
            let text = format!("it needs {size} more bytes, and {free} bytes are free for copies");
            let cause = std::io::Error::new(std::io::ErrorKind::StorageFull, text);
            Err(Error::Disk { action: "apply the journal in", path, cause })
        }
        result => result,
    }
}
