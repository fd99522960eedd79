//! Directories that a layer has without listing them keep the owner and mode of the lower layers (containerd,
//! `pkg/archive/tar.go`, `mkparent`).
//!
//! An unpacked layer is shared by images with different lower layers, so it cannot have these attributes itself. An
//! overlay takes a directory's attributes from the uppermost layer that has it. So a further layer of empty directories
//! supplies them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use rustix::io::Errno;

use super::tree::Tree;
use super::{ArchiveError, Entry, clean};
use crate::{Node, open_folder};

/// Fills the empty directory `target` with what must lie above `layer`, so that its `unlisted` directories look as in
/// `lower` (lowest first). It stays empty if they already do.
///
/// # Errors
/// When a layer cannot be read, or `target` cannot be written.
pub fn inherit_parents(
    layer: &Path,
    unlisted: &BTreeSet<Vec<u8>>,
    lower: &[PathBuf],
    target: &Path,
) -> Result<(), ArchiveError> {
    let layer = open_folder(layer)?;
    let lower: Vec<Node> = lower.iter().rev().map(|folder| open_folder(folder)).collect::<io::Result<_>>()?;
    let own = |path: &[u8]| directory_in(std::slice::from_ref(&layer), path);
    let mut wanted = BTreeMap::new();
    for path in unlisted {
        let (Some(made), Some(inherited)) = (own(path)?, directory_in(&lower, path)?) else { continue };
        if inherited == (Entry { mtime: inherited.mtime, ..made }) {
            continue;
        }
        // Paths are in order, so an ancestor that inherits is there already.
        for end in (0..path.len()).filter(|at| path[*at] == b'/') {
            if !wanted.contains_key(&path[..end])
                && let Some(ancestor) = own(&path[..end])?
            {
                wanted.insert(&path[..end], ancestor);
            }
        }
        wanted.insert(path.as_slice(), inherited);
    }
    if wanted.is_empty() {
        return Ok(());
    }
    let mut tree = Tree::open(target)?;
    for (path, entry) in wanted {
        tree.make_directory(&clean(path)?, &entry)?;
    }
    tree.finish()
}

/// What the first of `layers` that has `path` has there, if that is a directory.
fn directory_in(layers: &[Node], path: &[u8]) -> io::Result<Option<Entry>> {
    for layer in layers {
        match layer.below(path) {
            Ok(node) if node.kind() == FileType::Directory => return node.entry(path.to_vec()),
            // A whiteout, a file or a link hides the layers below.
            Ok(_) | Err(Errno::NOTDIR | Errno::LOOP) => return Ok(None),
            Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(None)
}
