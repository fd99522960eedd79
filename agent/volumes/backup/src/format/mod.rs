//! restic's repository format 2, as its `doc/design.rst` defines it.

mod cipher;
mod config;
mod header;
mod id;
mod index;
mod index_file;
mod name;
mod node;
mod pack;
mod snapshot;
mod tree;

pub use cipher::Cipher;
pub use config::new_config;
pub use header::read_headers;
pub use id::Id;
pub use index::{Index, Location, StoredPack};
pub use index_file::{BlobKind, INDEX_BLOBS, IndexFile, IndexedBlob, IndexedPack, Notes};
pub use node::Node;
pub use pack::{LEVEL, MAX_BLOB, MAX_BLOBS, PACK_SIZE, PackBuilder, TREE_PACK_SIZE, Unpacker, decompress};
pub use snapshot::{Snapshot, Summary};
pub use tree::{TREE_START, TreeBuilder, TreeCursor, TreeReader};

/// The names of `/data/_data` and `/data/dump` in a snapshot.
pub const TOP: &[u8] = b"data";
pub const FOLDER: &[u8] = b"_data";
pub const DUMP: &[u8] = b"dump";
