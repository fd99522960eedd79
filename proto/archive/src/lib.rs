//! Writes trees of files as tar archives. [`unpack`] is the counterpart.
//!
//! Containers change their files while they are read, and may do so with bad intent. So every object is opened with
//! `O_PATH` below a root directory that no link can leave (openat2(2)), and only regular files are then read: devices,
//! pipes and sockets are never opened. Memory use is bounded for every tree.

mod context;
#[cfg(target_os = "linux")]
mod difference;
mod node;
mod pack;
#[cfg(target_os = "linux")]
pub mod remove;
mod resolve;
mod stream;
pub mod unpack;
mod upload;
mod walk;
#[cfg(target_os = "linux")]
mod write_behind;
mod writer;

pub use context::pack_context;
#[cfg(target_os = "linux")]
pub use difference::{changes, write_changes};
pub use node::Node;
#[cfg(target_os = "linux")]
pub use node::open_folder;
pub use pack::{Packer, pack_tree};
pub use resolve::{Place, resolve, resolve_parent};
pub use stream::{Download, produce};
#[cfg(target_os = "linux")]
pub use unpack::extract;
pub use unpack::{ArchiveError, Extract, FileOwner, Limits};
pub use upload::{Upload, UploadReader, feed};
pub use walk::Walk;
#[cfg(target_os = "linux")]
pub use write_behind::write_behind;
pub use writer::TarWriter;

/// Limit on a path in bytes: Linux accepts no longer one in a call (`PATH_MAX`).
const MAX_PATH: usize = 4095;
/// Limit on the names and links that are held at a time, in bytes. Enough for 2 million files of usual names.
const MAX_HELD: usize = 128 << 20;
