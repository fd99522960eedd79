//! Images that leave a node or come to it as archives.

use std::io;

use bytes::Bytes;
use futures_util::stream::BoxStream;

/// An archive that is read while it arrives.
pub type Archive = BoxStream<'static, io::Result<Bytes>>;

/// An archive that a server sends (`docker import URL`).
pub struct RemoteArchive {
    /// The complete address.
    pub url: String,
    /// Bytes, if the server says so.
    pub size: Option<u64>,
    pub content: Archive,
}

/// The manifest of an image that one node gives to another.
#[derive(Debug, Clone, Default)]
pub struct SharedManifest {
    pub manifest: Bytes,
    /// Digest of the index from which the manifest was chosen.
    pub index: Option<String>,
    /// When the image got its name on the node, in milliseconds since the Unix epoch.
    pub tagged_at: u64,
    /// No registry is known to have it.
    pub is_local: bool,
    /// `OS/ARCHITECTURE[/VARIANT]`; empty if unknown.
    pub platform: String,
}
