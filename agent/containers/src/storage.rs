//! What images and volumes use of this node's disk.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use skep_backend::EngineError;
use skep_backend::layers::Layers;
use skep_proto::model::storage::{StorageReport, StoredImage, StoredVolume};
use skep_proto::reference::without_digest;

use super::{NodeEngine, errors};

/// Time limit for counting the sizes of all volumes.
const COUNTING: Duration = Duration::from_secs(5);
/// Volumes that are counted at the same time.
const PARALLEL: usize = 2;

impl NodeEngine {
    pub(super) async fn storage(&self) -> Result<StorageReport, EngineError> {
        let root = self.inner.facts.root.clone();
        let disk = skep_io::task::spawn_blocking(move || rustix::fs::statvfs(&root)).await;
        let disk = disk.map_err(|error| errors::internal("the daemon stops", error))?;
        let disk = disk.map_err(|error| errors::internal("reading the size of the disk", error))?;
        let containers = self.runner.containers.list(true);
        let mut users: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for container in &containers {
            for mount in container.mounts.iter().filter(|mount| !mount.name.is_empty()) {
                users.entry(&mount.name).or_default().push(container.config.name.clone());
            }
        }
        let images = skep_backend::Engine::images(self).await?.into_iter().map(|image| StoredImage {
            name: image.tags.first().cloned().unwrap_or_default(),
            repository: image.digests.first().map(|digest| without_digest(digest).to_owned()).unwrap_or_default(),
            size: image.size,
            containers: containers.iter().filter(|container| container.image_id == image.id).count() as u64,
            id: image.id,
        });
        let images = images.collect();
        let layers_size = Some(Layers::read(self).await?.total());
        let volumes = skep_backend::Engine::volumes(self).await?;
        let deadline = tokio::time::Instant::now() + COUNTING;
        let counted = volumes.into_iter().map(|volume| {
            let containers = users.get(volume.name.as_str()).cloned().unwrap_or_default();
            async move {
                let size = skep_backend::Engine::volume_size(self, &volume.name);
                let size = tokio::time::timeout_at(deadline, size).await.ok().and_then(Result::ok);
                StoredVolume { name: volume.name, driver: volume.driver, size, containers }
            }
        });
        let volumes = futures_util::stream::iter(counted).buffered(PARALLEL).collect().await;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok(StorageReport { total: bytes(disk.f_blocks), free: bytes(disk.f_bavail), images, layers_size, volumes })
    }
}
