//! Unpacks a layer into a directory in overlay form.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;

use skep_proto::digest::{Digest, DigestReader};

use super::tree::Tree;
use super::{
    ArchiveError, Decompressed, Entry, Kind, LimitedReader, Limits, OPAQUE, TarStream, WHITEOUT_PREFIX, clean,
    hard_link, shown,
};

/// Other names with this prefix are AUFS metadata, which Docker skips, too.
const AUFS_PREFIX: &[u8] = b".wh..wh.";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unpacked {
    /// Digest of the whole uncompressed stream.
    pub diff_id: Digest,
    pub contents: Contents,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contents {
    /// Bytes of the regular files.
    pub size: u64,
    /// The paths of directories that have no entry of their own: see [`inherit_parents`](super::inherit_parents).
    pub unlisted: BTreeSet<Vec<u8>>,
}

/// Unpacks the layer in `source`, compressed or not, into the existing empty directory `root`.
///
/// # Errors
/// [`ArchiveError`]; the directory then contains the entries before the error.
pub fn unpack_layer(source: impl Read, root: &Path, limits: &Limits) -> Result<Unpacked, ArchiveError> {
    let mut content = DigestReader::new(LimitedReader::new(Decompressed::new(source)?, limits.bytes));
    let contents = unpack_plain(&mut content, root, limits)?;
    Ok(Unpacked { diff_id: content.finish().0, contents })
}

/// The same for an archive that is not compressed, without its digest.
///
/// # Errors
/// As [`unpack_layer`].
pub fn unpack_plain(source: impl Read, root: &Path, limits: &Limits) -> Result<Contents, ArchiveError> {
    let mut archive = TarStream::new(source);
    let mut tree = Tree::open(root)?;
    let mut entries = 0;
    let mut size = 0;
    while let Some(entry) = archive.next_entry()? {
        entries += 1;
        if entries > limits.entries {
            return Err(ArchiveError::TooManyEntries { limit: limits.entries });
        }
        size += apply(&entry, &mut archive, &mut tree)?;
    }
    tree.finish()?;
    io::copy(&mut archive.into_source(), &mut io::sink())?;
    Ok(Contents { size, unlisted: tree.into_unlisted() })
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
    if entry.kind == Kind::HardLink {
        tree.set_linked_metadata(&path, entry)?;
    }
    Ok(entry.size)
}

/// Creates one entry at `path`. `link` is the path of a hard link's target.
pub(super) fn create<R: Read>(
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
