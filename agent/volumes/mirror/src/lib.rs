//! Makes a folder on another node equal to a folder that containers are writing to.
//!
//! ```text
//! Source::open  <-- inventory --  Replica::open, Replica::describe
//! Source::pass  ---- Live ---->   Replica::apply     repeated while the writers run
//! Source::pass  ---- Last ---->   Replica::apply     compares digests; the copy is then equal and durable
//! ```
//!
//! [`LocalCopy`] runs the same passes on one node. [`Standby`] receives them in rounds, for a group of folders that is
//! only ever seen complete; [`Primary`] sends them. Between the rounds, both compare their disks with what they have
//! sent and received.
//!
//! All calls block. The streams and the content of both folders are untrusted: nothing outside a root is read or
//! written. `README.md` has the format, and the rules by which a pass skips a file.

mod attributes;
mod digest;
mod disk;
mod error;
pub mod fuzz;
mod hash;
mod local;
mod path;
mod primary;
mod progress;
mod replica;
mod scrub;
mod source;
mod spool;
mod standby;
mod stored;
mod table;
#[cfg(test)]
mod tests;
mod trace;
pub mod tree;
mod wire;
mod write;

pub use error::Error;
pub use local::{LocalCopy, has_clones};
pub use primary::Primary;
pub use progress::Progress;
pub use replica::Replica;
pub use scrub::Scrubbed;
pub use source::Source;
pub use spool::Spool;
pub use standby::{Generation, Standby};
pub use trace::{Tracing, Untraced};
pub use write::has_room;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    /// Writers run. What vanishes or is replaced during the pass is left to the next one, so the copy is not
    /// consistent afterwards.
    Live,
    /// No writer is expected: any change fails the pass. It ends with a digest of the whole tree.
    Last,
}

/// The figures of one pass, which are equal on both sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PassSummary {
    pub kind: Pass,
    /// Names in the whole tree, apart from folders.
    pub files: u64,
    /// Allocated bytes of the whole tree at the source.
    pub size: u64,
    /// Bytes of file content that the source read.
    pub read: u64,
    /// Bytes of file content that the source sent.
    pub sent: u64,
}
