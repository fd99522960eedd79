//! Images of this node.

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use skep_backend::engine::{Distribution, EngineError};
use skep_engine::images::ImageUse;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::engine::{PullProgress, RemovedImages};

use super::{NodeEngine, errors};
use skep_runner::is_live;

impl NodeEngine {
    pub(super) async fn pull(
        &self,
        reference: &str,
        platform: Option<String>,
        auth: Option<RegistryAuth>,
    ) -> Result<BoxStream<'static, Result<PullProgress, EngineError>>, EngineError> {
        let progress = self.runner.images.pull(reference, platform.as_deref(), auth.as_ref()).await;
        let progress = progress.map_err(errors::image)?.map(|step| step.map_err(errors::image));
        let this = self.clone();
        let reference = reference.to_owned();
        let mut failed = false;
        // The event follows the last step: the image exists by then.
        let end = futures_util::stream::once(async { None });
        let steps = progress.map(Some).chain(end).filter_map(move |step| {
            match &step {
                Some(step) => failed |= step.is_err(),
                None if !failed => this.publish_image("pull", &reference),
                None => {}
            }
            std::future::ready(step)
        });
        Ok(steps.boxed())
    }

    pub(super) async fn remove_image(&self, reference: &str, force: bool) -> Result<RemovedImages, EngineError> {
        let usage: Vec<ImageUse> = self
            .runner
            .containers
            .list(true)
            .into_iter()
            .map(|c| ImageUse {
                running: is_live(c.state.status),
                container: c.config.id.to_string(),
                image: c.image_id,
            })
            .collect();
        let id = self.runner.images.get(reference).map(|image| image.id);
        let removed = self.runner.images.remove(reference, force, &usage).await.map_err(errors::image)?;
        // As with dockerd, the event names the image by its id and not by the removed tag.
        removed.untagged.iter().for_each(|name| self.publish_image("untag", id.as_ref().unwrap_or(name)));
        removed.deleted.iter().for_each(|id| self.publish_image("delete", id));
        Ok(removed)
    }

    /// Removes the images that stacks have left behind, and what the build cache has of them alone.
    pub(super) async fn retire_images(&self) -> Result<(), EngineError> {
        let (ids, layers) = self.runner.images.retire(&*self.inner.peers).await.map_err(errors::image)?;
        if ids.is_empty() {
            return Ok(());
        }
        ids.iter().for_each(|id| self.publish_image("delete", &id.to_string()));
        let builds = self.inner.builds.clone();
        skep_io::task::spawn_blocking(move || builds.forget_layers(&layers))
            .await
            .unwrap_or_else(|e| Err(std::io::Error::other(e)))
            .map_err(|e| errors::internal("pruning the build cache", e))?;
        self.runner.images.free_unused().await.map(drop).map_err(errors::image)
    }

    pub(super) async fn distribution(
        &self,
        reference: &str,
        auth: Option<RegistryAuth>,
    ) -> Result<Distribution, EngineError> {
        let found = self.runner.images.distribution(reference, auth.as_ref()).await.map_err(errors::image)?;
        Ok(Distribution {
            digest: found.digest,
            media_type: found.media_type,
            size: found.size,
            platforms: found.platforms,
        })
    }
}
