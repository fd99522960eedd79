//! Unpacks tar streams, which are untrusted: a layer into a directory in overlay form, and a client's archive into a
//! container ([`extract`]).
//!
//! An unpacked layer can be a lower directory of an overlay: a whiteout (`.wh.NAME`) becomes a character device 0:0, and an
//! opaque directory (`.wh..wh..opq`) gets the extended attribute `trusted.overlay.opaque` (kernel, overlayfs.rst).
//! Memory use is bounded for every archive, and no entry can affect files outside the directory.

mod decompress;
#[cfg(target_os = "linux")]
mod exercise;
#[cfg(target_os = "linux")]
mod extract;
#[cfg(target_os = "linux")]
mod layer;
mod own;
#[cfg(target_os = "linux")]
mod parents;
mod sparse;
mod tarstream;
#[cfg(target_os = "linux")]
mod tree;

use std::io::{self, Read};

use rustix::fs::FileType;

pub use decompress::Decompressed;
#[cfg(target_os = "linux")]
pub use exercise::exercise_tar;
#[cfg(target_os = "linux")]
pub use extract::extract;
#[cfg(target_os = "linux")]
pub use layer::{Contents, Unpacked, unpack_layer, unpack_plain};
pub use own::extract_own;
#[cfg(target_os = "linux")]
pub use parents::inherit_parents;
pub use sparse::Piece;
pub use tarstream::{Entry, Kind, TarStream};

/// Prefix of a whiteout's name (OCI image-spec, layer, "Whiteouts").
pub const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// An entry that marks its directory as opaque.
pub const OPAQUE: &[u8] = b".wh..wh..opq";

/// Errors of archives.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("unexpected end of the archive, it is truncated")]
    Truncated,
    /// A header or extension record is malformed.
    #[error("broken archive at byte {position}: {reason}")]
    Broken {
        /// Bytes of the uncompressed archive before the header.
        position: u64,
        reason: String,
    },
    #[error("entry {path:?} has type {kind:?}, which is not supported")]
    UnsupportedEntry {
        path: String,
        /// Type flag of the header.
        kind: char,
    },
    /// The path contains more `..` than directories.
    #[error("entry {path:?} leads out of the layer")]
    Escape { path: String },
    #[error("a path is longer than {limit} bytes")]
    PathTooLong { limit: usize },
    #[error("an extension record of {size} bytes is larger than the {limit} that are read")]
    ExtensionTooLarge { size: u64, limit: u64 },
    #[error("the content is larger than the limit of {limit} bytes")]
    TooLarge { limit: u64 },
    #[error("more than {limit} entries")]
    TooManyEntries { limit: u64 },
    #[error("cannot create {path:?}: {reason}")]
    Entry { path: String, reason: String },
    /// The client forbids that a directory and something else replace each other.
    #[error("cannot overwrite {existing} {path:?} with {given} {target:?}")]
    Overwrite {
        path: String,
        /// The directory that the archive is unpacked into.
        target: String,
        existing: &'static str,
        given: &'static str,
    },
    /// Reading the source or writing the target failed.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for ArchiveError {
    /// Unwraps an archive error that a reader passed on.
    fn from(error: io::Error) -> Self {
        match error.downcast::<Self>() {
            Ok(inner) => inner,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Self::Truncated,
            Err(error) => Self::Io(error),
        }
    }
}

/// Limits on an archive, against malicious ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Uncompressed bytes of one layer or archive.
    pub bytes: u64,
    pub entries: u64,
}

impl Default for Limits {
    /// 64 GiB and 2 million entries: several times the largest common images.
    fn default() -> Self {
        Self { bytes: 64 << 30, entries: 2_000_000 }
    }
}

/// The default is root.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FileOwner {
    pub uid: u32,
    pub gid: u32,
}

/// Where and how an archive is unpacked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Extract {
    /// The target directory, relative to the root and without links.
    pub target: Vec<u8>,
    /// User and group of all entries; `None` for those in the archive.
    pub owner: Option<FileOwner>,
    /// A directory and something else must not replace each other.
    pub keep_kinds: bool,
    /// Leading parts that are taken off the paths in the archive.
    pub strip: usize,
    /// The target is what the archive contains, and not the directory around it.
    pub is_content: bool,
}

fn check_kind(
    existing: Option<FileType>,
    is_directory: bool,
    path: &[&[u8]],
    options: &Extract,
) -> Result<(), ArchiveError> {
    let words = match (existing, is_directory) {
        (Some(FileType::Directory), false) => ("directory", "non-directory"),
        (Some(FileType::Directory), true) | (None, _) | (Some(_), false) => return Ok(()),
        (Some(_), true) => ("non-directory", "directory"),
    };
    let absolute = |path: &[u8]| format!("/{}", shown(path));
    Err(ArchiveError::Overwrite {
        path: absolute(&path.join(&b'/')),
        target: absolute(&options.target),
        existing: words.0,
        given: words.1,
    })
}

/// The path of a hard link's target; empty for other entries.
fn hard_link(entry: &Entry) -> Result<Vec<&[u8]>, ArchiveError> {
    if entry.kind == Kind::HardLink { clean(&entry.link) } else { Ok(Vec::new()) }
}

/// Splits a path into components below the root. Absolute paths start at the root, and `..` is resolved textually.
///
/// # Errors
/// [`ArchiveError::Escape`] if `..` leads above the root.
pub fn clean(path: &[u8]) -> Result<Vec<&[u8]>, ArchiveError> {
    let mut components = Vec::new();
    for component in path.split(|b| *b == b'/') {
        match component {
            b"" | b"." => {}
            b".." => {
                components.pop().ok_or_else(|| ArchiveError::Escape { path: shown(path) })?;
            }
            name => components.push(name),
        }
    }
    Ok(components)
}

/// Bytes of an archive as text for an error message, at most 200.
fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).into_owned()
}

/// A reader that fails if there are more than `limit` bytes.
#[derive(Debug)]
pub struct LimitedReader<R> {
    inner: R,
    left: u64,
    limit: u64,
}

impl<R: Read> LimitedReader<R> {
    pub fn new(inner: R, limit: u64) -> Self {
        Self { inner, left: limit, limit }
    }
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buffer)?;
        match self.left.checked_sub(n as u64) {
            Some(left) => self.left = left,
            None => return Err(io::Error::other(ArchiveError::TooLarge { limit: self.limit })),
        }
        Ok(n)
    }
}

#[cfg(test)]
mod tests;
