//! The layer store: unpacked layers by diffID, each in its own directory, ready to be a lower directory of an overlay.
//!
//! ```text
//! layers/sha256/<hex>/fs       the layer's content in overlay form
//! layers/sha256/<hex>/layer    `LayerMeta` as JSON
//! layers/sha256/<hex>/unlisted the directories without an entry, if there are any: paths with NUL between them
//! layers/sha256/<hex>/on-<id>  their attributes on the lower layers with this chain id: see `chain`
//! layers/tmp/<random>/         being unpacked or deleted; emptied at open
//! ```
//! rename(2) publishes a layer after syncfs(2), so every layer under its final name is complete. The directory is
//! closed to other users, because layers contain setuid programs.

mod chain;

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufReader, Read};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use skep_archive::unpack::{ArchiveError, Contents, LimitedReader, Limits, unpack_layer, unpack_plain};
use skep_io::file::{self, Kind};
use skep_proto::digest::Digest;
use tempfile::TempDir;

use super::content::sync_dir;
use super::error::ImageError;

/// Bytes read at once.
const BUFFER: usize = 128 << 10;
const UNLISTED: &str = "unlisted";

#[derive(Debug, Clone)]
pub struct LayerStore {
    layers: PathBuf,
    tmp: PathBuf,
    limits: Limits,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerMeta {
    /// Bytes of its regular files.
    pub size: u64,
}

impl LayerStore {
    /// Opens the store in `root`, creating its directories and deleting what a crash left incomplete.
    pub fn open(root: &Path, limits: Limits) -> Result<Self, ImageError> {
        let store = Self { layers: root.join("sha256"), tmp: root.join("tmp"), limits };
        for dir in [root, &store.layers, &store.tmp] {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(dir)
                .map_err(|e| ImageError::io("create directory", dir, e))?;
        }
        for entry in fs::read_dir(&store.tmp).map_err(|e| ImageError::io("read directory", &store.tmp, e))?.flatten() {
            fs::remove_dir_all(entry.path()).map_err(|e| ImageError::io("remove", &entry.path(), e))?;
        }
        Ok(store)
    }

    /// The directory of the layer's content, whether it exists or not.
    pub fn path(&self, diff_id: &Digest) -> PathBuf {
        self.layers.join(diff_id.hex()).join("fs")
    }

    /// The layer's metadata; `None` if it is not unpacked.
    pub fn meta(&self, diff_id: &Digest) -> Option<LayerMeta> {
        let text = fs::read(self.layers.join(diff_id.hex()).join("layer")).ok()?;
        serde_json::from_slice(&text).ok()
    }

    pub fn layers(&self) -> Result<Vec<Digest>, ImageError> {
        let entries = fs::read_dir(&self.layers).map_err(|e| ImageError::io("read directory", &self.layers, e))?;
        Ok(entries.flatten().filter_map(|e| Digest::from_hex(&e.file_name().to_string_lossy()).ok()).collect())
    }

    /// Unpacks a layer from `source`, which is the verified blob `blob`, unless the layer is unpacked already. Blocks; the
    /// caller holds the diffID's lock.
    ///
    /// # Errors
    /// [`ImageError::Archive`], or [`ImageError::WrongDigest`] if the content's digest is not `diff_id`.
    pub fn unpack(&self, diff_id: Digest, blob: Digest, source: impl Read) -> Result<LayerMeta, ImageError> {
        if let Some(meta) = self.meta(&diff_id) {
            return Ok(meta);
        }
        let limits = &self.limits;
        let staged = self.stage_with(&format!("layer {diff_id}"), |content| {
            // A plain layer is its own blob, so its digest has been checked.
            if blob == diff_id {
                let source = LimitedReader::new(BufReader::with_capacity(BUFFER, source), limits.bytes);
                return Ok((unpack_plain(source, content, limits)?, None));
            }
            let unpacked = unpack_layer(source, content, limits)?;
            Ok((unpacked.contents, Some(unpacked.diff_id)))
        });
        let (staged, found) = staged?;
        if let Some(found) = found.filter(|found| *found != diff_id) {
            return Err(ImageError::WrongDigest { expected: diff_id, found });
        }
        self.publish(staged, diff_id)
    }

    /// Unpacks a layer that is not compressed, and whose digest is not known yet. Blocks.
    ///
    /// # Errors
    /// [`ImageError::Archive`], [`ImageError::Storage`].
    pub fn stage(&self, source: impl Read) -> Result<Staged, ImageError> {
        let limits = &self.limits;
        self.stage_with("the new layer", |content| Ok((unpack_plain(source, content, limits)?, None)))
            .map(|(staged, _)| staged)
    }

    /// Unpacks by `unpack`, which also returns the digest if it computes that.
    fn stage_with(
        &self,
        name: &str,
        unpack: impl FnOnce(&Path) -> Result<(Contents, Option<Digest>), ArchiveError>,
    ) -> Result<(Staged, Option<Digest>), ImageError> {
        let work = work_directory(&self.tmp)?;
        let content = work.path().join("fs");
        fs::create_dir(&content).map_err(|e| ImageError::io("create directory", &content, e))?;
        // Many layers do not list their root directory. It becomes the `/` of containers, so all users must be able to
        // read it.
        fs::set_permissions(&content, fs::Permissions::from_mode(0o755))
            .map_err(|e| ImageError::io("create directory", &content, e))?;
        let (Contents { size, unlisted }, digest) = unpack(&content).map_err(|source| match source {
            ArchiveError::Io(source) => ImageError::io("unpack a layer into", &content, source),
            source => ImageError::Archive { context: format!("cannot unpack {name}"), source },
        })?;
        Ok((Staged { meta: LayerMeta { size }, unlisted, work }, digest))
    }

    /// Gives an unpacked layer its final name, unless it is there already. Blocks; the caller holds the diffID's lock.
    ///
    /// # Errors
    /// [`ImageError::Storage`].
    pub fn publish(&self, staged: Staged, diff_id: Digest) -> Result<LayerMeta, ImageError> {
        if let Some(meta) = self.meta(&diff_id) {
            return Ok(meta);
        }
        let Staged { meta, unlisted, work } = staged;
        let text = serde_json::to_vec(&meta).expect("a struct of numbers is JSON");
        let describe = |layer: &Path| {
            let write = |name: &str, bytes: &[u8]| {
                let path = layer.join(name);
                file::replace(&path, bytes, Kind::Durable).map_err(|e| ImageError::io("write", &path, e))
            };
            if !unlisted.is_empty() {
                write(UNLISTED, &unlisted.iter().map(Vec::as_slice).collect::<Vec<_>>().join(&0))?;
            }
            write("layer", &text)
        };
        let path = self.layers.join(diff_id.hex());
        if self.path(&diff_id).exists() {
            // Only its description is damaged, and containers may use its content.
            return describe(&path).map(|()| meta);
        }
        describe(work.path())?;
        fs::rename(work.path(), &path).map_err(|e| ImageError::io("rename to", &path, e))?;
        sync_dir(&self.layers)?;
        Ok(meta)
    }

    /// Removes a layer from the store. Fast enough to run under a lock: dropping the result deletes the files.
    pub fn detach(&self, diff_id: &Digest) -> Result<Detached, ImageError> {
        let size = self.meta(diff_id).map_or(0, |meta| meta.size);
        let work = work_directory(&self.tmp)?;
        let from = self.layers.join(diff_id.hex());
        let to = work.path().join("layer");
        match fs::rename(&from, &to) {
            Ok(()) => {}
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
            Err(e) => return Err(ImageError::io("remove", &from, e)),
        }
        Ok(Detached { size, work })
    }
}

/// The inverse of [`LayerStore::path`].
pub fn diff_id_of(folder: &Path) -> Option<Digest> {
    Digest::from_hex(folder.parent()?.file_name()?.to_str()?).ok()
}

/// An unpacked layer without its final name; dropping it deletes the files.
#[derive(Debug)]
pub struct Staged {
    meta: LayerMeta,
    unlisted: BTreeSet<Vec<u8>>,
    work: TempDir,
}

/// A removed layer; dropping it deletes the files.
#[derive(Debug)]
pub struct Detached {
    /// Bytes of its regular files.
    pub size: u64,
    #[expect(dead_code, reason = "held for its drop")]
    work: TempDir,
}

/// What a failure leaves of it is deleted at the next start.
fn work_directory(tmp: &Path) -> Result<TempDir, ImageError> {
    // The name stays unused after a rename, when the drop still tries to delete it.
    let made = tempfile::Builder::new().rand_bytes(24).permissions(fs::Permissions::from_mode(0o700)).tempdir_in(tmp);
    made.map_err(|e| ImageError::io("create a directory in", tmp, e))
}
