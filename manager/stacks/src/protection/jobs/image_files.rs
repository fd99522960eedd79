//! The images of a recovery point, as a folder with a file for each blob. It exists on the leader during the transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use futures_util::TryStreamExt;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use skep_backend::image_transfer::SharedManifest;
use skep_backend::repositories::Content;
use skep_operations::Backend;
use skep_proto::chain;
use skep_proto::digest::Digest;
use skep_proto::model::NodeId;
use skep_proto::model::image_transfer::ImageCopies;
use skep_proto::model::repository::{Backup, Retention};
use skep_proto::model::stack::points::{IMAGES, PART_LINEAGE};
use tokio::fs;
use tokio::io::AsyncWriteExt;

use super::{Engine, Keeper, Run};
use crate::StackError;
use crate::protection::point::Point;
use crate::protection::{failed, images};

/// OCI image-spec, "Image Manifest".
#[derive(Deserialize)]
struct Manifest {
    config: Descriptor,
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: Digest,
}

/// Removes the folder that a [`Keeper`] uses for the files of images, as a killed daemon leaves it.
pub async fn clear_scratch(folder: &Path) {
    if let Err(error) = fs::remove_dir_all(folder).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(folder = %folder.display(), %error, "the files of images stay");
    }
}

impl Keeper {
    /// Runs `work` while the scratch folder exists. The caller holds [`Self::shared`].
    async fn with_scratch<T>(
        &self,
        folder: &Path,
        work: impl Future<Output = Result<T, StackError>>,
    ) -> Result<T, StackError> {
        clear_scratch(folder).await;
        fs::DirBuilder::new()
            .mode(0o700)
            .create(folder)
            .await
            .map_err(|error| failed(format!("cannot create {} on the leader: {error}", folder.display())))?;
        let result = work.await;
        clear_scratch(folder).await;
        result
    }
}

impl Run {
    /// Adds to the point the images that no registry has, and returns the backup of their blobs.
    pub async fn save_images(
        &self,
        point: &mut Point,
        target: &str,
        sequence: u64,
    ) -> Result<Option<Backup>, StackError> {
        let Some(Engine { backend, scratch: folder }) = &self.keeper.engine else { return Ok(None) };
        let save = async {
            let state = self.control.state();
            for image in point.specs().flat_map(|spec| spec.task.images()).map(str::to_owned).collect::<BTreeSet<_>>() {
                if skep_proto::reference::is_builtin(&image) {
                    continue;
                }
                let holders = images::holders(backend, &state, &image).await?;
                if !images::is_local(&image, &holders, &state.local_images()?.images) {
                    continue;
                }
                if !images::can_copy(&image) {
                    point.omitted.push(format!("the image {image}, which is from no registry and has no digest,"));
                    continue;
                }
                // The data is worth a backup also without it.
                let Some((node, shared)) = holders.first() else {
                    point.omitted.push(format!("the image {image}, which no node has,"));
                    continue;
                };
                let manifest = export(backend, *node, shared, folder)
                    .await
                    .map_err(|error| failed(format!("cannot copy the image {image} to the leader: {error}")))?;
                point.images.insert(image, manifest.to_string());
            }
            if point.images.is_empty() {
                return Ok(None);
            }
            let work = self.work()?;
            let backup = Backup { sequence, at: self.now(), lineage: PART_LINEAGE.into(), ..Backup::default() };
            let (backup, pruned) = work
                .repositories()
                .store(&work.access(target, IMAGES)?, Content::Folder(folder.clone()), backup, Retention::default())
                .await
                .map_err(failed)?;
            if let Err(error) = pruned {
                tracing::warn!(error, "unused blobs of images stay in the target");
            }
            Ok(Some(backup))
        };
        self.keeper.with_scratch(folder, save).await
    }

    /// Installs on this node those that no node has.
    pub async fn restore_images(&self, point: &Point, target: &str) -> Result<(), StackError> {
        let Some(Engine { backend, scratch: folder }) = &self.keeper.engine else { return Ok(()) };
        let Some(id) = &point.blobs else { return Ok(()) };
        let mut missing = Vec::new();
        for (image, manifest) in &point.images {
            if images::holders(backend, &self.control.state(), image).await?.is_empty() {
                missing.push((image, manifest));
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let _shared = self.keeper.shared.lock().await;
        let restore = async {
            let work = self.work()?;
            let blobs = folder.join("blobs");
            work.repositories()
                .fetch(&work.access(target, IMAGES)?, id, blobs.clone())
                .await
                .map_err(|why| failed(format!("cannot fetch the images to the leader: {why}")))?;
            for (image, manifest) in missing {
                backend.engine.import_blobs(image, manifest, &blobs).await.map_err(|error| {
                    failed(format!("cannot restore the image {image} on the leader: {}", chain(&error)))
                })?;
            }
            Ok(())
        };
        self.keeper.with_scratch(folder, restore).await
    }

    /// To its node, a restored image looks like a pulled one.
    pub async fn record_images(&self, point: &Point) -> Result<(), StackError> {
        let known = self.control.current_state().await?.local_images()?.images;
        let new: BTreeMap<_, _> = point
            .images
            .keys()
            .filter(|image| !known.contains_key(*image))
            .map(|image| (image.clone(), Some(ImageCopies::default())))
            .collect();
        if new.is_empty() { Ok(()) } else { images::record(&*self.control, &new).await }
    }
}

/// Returns the digest of the manifest.
async fn export(backend: &Backend, node: NodeId, shared: &SharedManifest, folder: &Path) -> io::Result<Digest> {
    let Manifest { config, layers } = serde_json::from_slice(&shared.manifest)?;
    let own = Digest::of(&shared.manifest);
    fs::write(folder.join(own.to_string()), &shared.manifest).await?;
    let index = shared.index.as_ref().map(|index| index.parse::<Digest>()).transpose().map_err(io::Error::other)?;
    for digest in layers.into_iter().chain([config]).map(|blob| blob.digest).chain(index).collect::<Vec<_>>() {
        let path = folder.join(digest.to_string());
        if fs::try_exists(&path).await? {
            continue;
        }
        let mut parts = backend.remote.image_blob(node, &digest.to_string(), 0).await.map_err(io::Error::other)?;
        let mut file = fs::File::create(path).await?;
        let mut hasher = Sha256::new();
        while let Some(part) = parts.try_next().await? {
            hasher.update(&part);
            file.write_all(&part).await?;
        }
        file.flush().await?;
        if hex::encode(hasher.finalize()) != digest.hex() {
            return Err(io::Error::other(format!("its blob {digest} is damaged")));
        }
    }
    Ok(own)
}
