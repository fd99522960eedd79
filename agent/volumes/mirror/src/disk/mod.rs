//! The system calls of both sides. Every path is resolved below a [`Root`], and no device or pipe is opened for I/O.

mod content;
pub mod extents;
mod handle;
mod root;
mod scan;
mod status;
pub mod sys;

pub use content::{CHUNK, Chunks, whole_blocks};
pub use handle::Handle;
pub use root::{Context, Root, is_disk_failure, is_replaced};
pub use scan::{Entry, Lister, find_change, scan};
pub use status::{Stamp, Status};
