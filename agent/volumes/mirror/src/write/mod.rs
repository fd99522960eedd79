//! Changes a copy on the disk. Nothing here knows a table, so the caller has checked the records or made them.

mod folder;
mod inode;
mod reclone;
mod space;
mod unsynced;
mod written;

pub use folder::Writer;
pub use inode::{OpenInode, Stored};
pub use space::{check_growth, check_space, has_room};
pub use unsynced::Unsynced;
pub use written::Written;
