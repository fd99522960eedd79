//! The lower directories of an image's overlay: its layers, and above some of them the attributes of their unlisted
//! parents ([`inherit_parents`]).
//!
//! Those attributes depend on all lower layers. They are kept in the layer's own directory under the chain id of the
//! lower ones (OCI image-spec, config.md, "Layer ChainID"), so they are held and removed with the layer.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use skep_archive::unpack::inherit_parents;
use skep_proto::digest::Digest;

use super::super::content::sync_dir;
use super::super::error::ImageError;
use super::{LayerStore, UNLISTED, work_directory};

impl LayerStore {
    /// The directories of these unpacked layers, lowest first. It only writes for a chain that no image has.
    pub fn lower_directories(&self, layers: impl Iterator<Item = Digest> + Clone) -> Vec<PathBuf> {
        self.prepare_chain(layers.clone()).unwrap_or_else(|error| {
            let error = skep_proto::chain(&error);
            tracing::warn!(error, "directories that a layer does not list will belong to root");
            layers.map(|layer| self.path(&layer)).collect()
        })
    }

    /// The same with the error.
    pub fn prepare_chain(&self, layers: impl Iterator<Item = Digest>) -> Result<Vec<PathBuf>, ImageError> {
        let mut directories = Vec::new();
        let mut chain_id: Option<Digest> = None;
        for layer in layers {
            let parents = match chain_id {
                Some(below) => self.parents(&layer, &below, &directories)?,
                None => None,
            };
            directories.push(self.path(&layer));
            directories.extend(parents);
            chain_id = Some(chain_id.map_or(layer, |below| Digest::of(format!("{below} {layer}").as_bytes())));
        }
        Ok(directories)
    }

    /// The directory that must lie above `layer`, if one is needed.
    fn parents(&self, layer: &Digest, chain_id: &Digest, lower: &[PathBuf]) -> Result<Option<PathBuf>, ImageError> {
        let home = self.layers.join(layer.hex());
        if !home.join(UNLISTED).exists() {
            return Ok(None);
        }
        let parents = home.join(format!("on-{}", chain_id.hex()));
        if !parents.exists() {
            self.write_parents(layer, lower, &parents)?;
            sync_dir(&home)?;
        }
        let mut entries = fs::read_dir(&parents).map_err(|e| ImageError::io("read directory", &parents, e))?;
        Ok(entries.next().is_some().then_some(parents))
    }

    fn write_parents(&self, layer: &Digest, lower: &[PathBuf], target: &Path) -> Result<(), ImageError> {
        let list = target.with_file_name(UNLISTED);
        let unlisted = fs::read(&list).map_err(|e| ImageError::io("read", &list, e))?;
        let unlisted = unlisted.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect();
        let work = work_directory(&self.tmp)?;
        // It may become the root of a read-only overlay.
        fs::set_permissions(&work, fs::Permissions::from_mode(0o755))
            .map_err(|e| ImageError::io("create directory", work.path(), e))?;
        inherit_parents(&self.path(layer), &unlisted, lower, work.path())
            .map_err(|source| ImageError::Archive { context: format!("cannot unpack layer {layer}"), source })?;
        match fs::rename(&work, target) {
            // Another image with the same layers was faster.
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
            renamed => renamed.map_err(|e| ImageError::io("rename to", target, e)),
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_archive::Limits;

    use super::super::super::fixture::{Archive, tar_of};
    use super::super::diff_id_of;
    use super::*;

    #[test]
    fn a_shared_layer_keeps_the_parents_of_each_image() {
        let root = tempfile::tempdir().unwrap();
        let store = LayerStore::open(root.path(), Limits::default()).unwrap();
        let unpack = |tar: Vec<u8>| {
            let diff_id = Digest::of(&tar);
            store.unpack(diff_id, diff_id, &tar[..]).unwrap();
            diff_id
        };
        let base = |mode| {
            let mut archive = Archive::new();
            archive.directory("tmp", mode);
            unpack(archive.finish())
        };
        let shared = unpack(tar_of(&[("tmp/x", "")]));
        for mode in [0o1777, 0o700, 0o1777] {
            let directories = store.lower_directories([base(mode), shared].into_iter());
            let top = directories.last().unwrap();
            assert_eq!(fs::metadata(top.join("tmp")).unwrap().permissions().mode() & 0o7777, mode);
            assert_eq!(diff_id_of(top), Some(shared));
        }
        let other = unpack(tar_of(&[("a", "")]));
        assert_eq!(store.lower_directories([other, shared].into_iter()), [store.path(&other), store.path(&shared)]);
    }
}
