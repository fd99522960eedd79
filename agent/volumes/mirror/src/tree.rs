//! The safe access to a folder that a copy uses, for crates that store a folder in another form.
//!
//! No link is followed and no mount point is crossed, whatever a container does to the folder at the same time.

pub use crate::attributes::{Attributes, is_local_xattr};
pub use crate::disk::{CHUNK, Chunks, Entry, Handle, Root, Stamp, Status, is_replaced};
pub use crate::hash::BLOCK;
pub use crate::path::{MAX_LENGTH, join, shown, split};
pub use crate::source::settle::{Now, Rules};
pub use crate::table::{Identity, MAX_NAMES, Shape};
use crate::{Error, Pass, Progress, disk, table::Table};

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
