//! Checks of the free space.

use crate::Error;
use crate::disk::{Context, Root};
use crate::table::Table;

/// Whether a tree of `size` bytes fits in place of the one that `table` describes.
pub fn check_space(root: &Root, table: &Table, size: u64) -> Result<(), Error> {
    let disk = rustix::fs::fstatvfs(root).context("read the free space of", root, b"")?;
    let (free, held) = (disk.f_bavail.saturating_mul(disk.f_frsize), table.allocated());
    // A file system without a limit reports no blocks at all.
    if disk.f_blocks > 0 && size > free.saturating_add(held) {
        return Err(Error::NoSpace { path: root.shown(b""), size, free, held });
    }
    Ok(())
}

/// Whether `bytes` more fit beside what the disk holds now.
pub fn check_growth(root: &Root, bytes: u64) -> Result<(), Error> {
    match check_space(root, &Table::default(), bytes) {
        Err(Error::NoSpace { path, size, free, .. }) => {
            let text = format!("it needs {size} more bytes, and {free} bytes are free");
            let cause = std::io::Error::new(std::io::ErrorKind::StorageFull, text);
            Err(Error::Disk { action: "apply the journal in", path, cause })
        }
        result => result,
    }
}
