//! Unpacks tar streams, which are untrusted: a layer into a directory in overlay form, and a client's archive into a
//! container ([`extract`]).
//!
//! An unpacked layer can be a lower directory of an overlay: a whiteout (`.wh.NAME`) becomes a character device 0:0, and an
//! opaque directory (`.wh..wh..opq`) gets the extended attribute `trusted.overlay.opaque` (kernel, overlayfs.rst).
//! Memory use is bounded for every archive, and no entry can affect files outside the directory.

mod decompress;
mod exercise;
mod extract;
mod sparse;
mod tarstream;
mod tree;

use std::io::{self, Read};
use std::path::Path;

pub use decompress::Decompressed;
pub use exercise::exercise_tar;
pub use extract::{Extract, extract};
pub use tarstream::{Entry, Kind, TarStream};

use skep_proto::digest::{Digest, DigestReader};
use tree::Tree;

/// Prefix of a whiteout's name (OCI image-spec, layer, "Whiteouts").
pub const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// An entry that marks its directory as opaque.
pub const OPAQUE: &[u8] = b".wh..wh..opq";
/// Other names with this prefix are AUFS metadata, which Docker skips, too.
const AUFS_PREFIX: &[u8] = b".wh..wh.";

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unpacked {
    /// Digest of the whole uncompressed stream.
    pub diff_id: Digest,
    /// Bytes of its regular files.
    pub size: u64,
}

/// Unpacks the layer in `source`, compressed or not, into the existing empty directory `root`.
///
/// # Errors
/// [`ArchiveError`]; the directory then contains the entries before the error.
pub fn unpack_layer(source: impl Read, root: &Path, limits: &Limits) -> Result<Unpacked, ArchiveError> {
    let mut content = DigestReader::new(LimitedReader::new(Decompressed::new(source)?, limits.bytes));
    let size = unpack_plain(&mut content, root, limits)?;
    Ok(Unpacked { diff_id: content.finish().0, size })
}

/// The same for an archive that is not compressed, without its digest. Returns the bytes of its regular files.
///
/// # Errors
/// As [`unpack_layer`].
pub fn unpack_plain(source: impl Read, root: &Path, limits: &Limits) -> Result<u64, ArchiveError> {
    let mut archive = TarStream::new(source);
    let mut tree = Tree::open(root)?;
    let (mut entries, mut size) = (0, 0);
    while let Some(entry) = archive.next_entry()? {
        entries += 1;
        if entries > limits.entries {
            return Err(ArchiveError::TooManyEntries { limit: limits.entries });
        }
        size += apply(&entry, &mut archive, &mut tree)?;
    }
    tree.finish()?;
    io::copy(&mut archive.into_source(), &mut io::sink())?;
    Ok(size)
}

/// Creates one entry; returns the number of bytes that it adds to the layer's size.
fn apply<R: Read>(entry: &Entry, archive: &mut TarStream<R>, tree: &mut Tree) -> Result<u64, ArchiveError> {
    let path = clean(&entry.path)?;
    let name = path.last().copied().unwrap_or_default();
    if name == OPAQUE {
        tree.make_opaque(&path[..path.len() - 1])?;
        return Ok(0);
    }
    if name.starts_with(AUFS_PREFIX) {
        return Ok(0);
    }
    if let Some(hidden) = name.strip_prefix(WHITEOUT_PREFIX) {
        if matches!(hidden, b"" | b"." | b"..") {
            return Err(ArchiveError::Escape { path: shown(&entry.path) });
        }
        tree.make_whiteout(&path[..path.len() - 1], hidden)?;
        return Ok(0);
    }
    create(&path, &hard_link(entry)?, entry, archive, tree)?;
    Ok(entry.size)
}

/// Creates one entry at `path`. `link` is the path of a hard link's target.
fn create<R: Read>(
    path: &[&[u8]],
    link: &[&[u8]],
    entry: &Entry,
    archive: &mut TarStream<R>,
    tree: &mut Tree,
) -> Result<(), ArchiveError> {
    match &entry.kind {
        Kind::File => tree.write_file(path, entry, archive),
        Kind::Sparse(pieces) => tree.write_sparse(path, entry, pieces, archive),
        Kind::Directory => tree.make_directory(path, entry),
        Kind::Symlink => tree.make_symlink(path, entry),
        Kind::HardLink => tree.make_hard_link(path, link),
        Kind::CharDevice | Kind::BlockDevice | Kind::Fifo => tree.make_node(path, entry),
    }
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
