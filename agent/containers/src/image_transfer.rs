//! Images that leave this node or come to it as archives.

use std::collections::BTreeSet;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use skep_backend::engine::EngineError;
use skep_backend::image_transfer::{Archive, RemoteArchive};
use skep_engine::images::Reference;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::image_transfer::PushProgress;

use super::{NodeEngine, errors};

impl NodeEngine {
    pub(super) async fn save(&self, names: &[String], platform: Option<String>) -> Result<Archive, EngineError> {
        let (ids, archive) = self.runner.images.save(names, platform.as_deref()).await.map_err(errors::image)?;
        ids.iter().for_each(|id| self.publish_image("save", id));
        Ok(archive)
    }

    pub(super) async fn load(&self, archive: Archive, platform: Option<String>) -> Result<Vec<String>, EngineError> {
        let lines = self.runner.images.load_for(archive, platform.as_deref()).await.map_err(errors::image)?;
        let name = |line: &String| line.split_once(": ").map_or(line.clone(), |(_, name)| name.to_owned());
        // An image with several names is loaded once.
        let ids: BTreeSet<String> =
            lines.iter().filter_map(|line| Some(self.runner.images.get(&name(line)).ok()?.id)).collect();
        ids.iter().for_each(|id| self.publish_image("load", id));
        Ok(lines)
    }

    pub(super) async fn download(&self, url: &str) -> Result<RemoteArchive, EngineError> {
        let found = skep_engine::images::download(url).await.map_err(errors::image)?;
        Ok(RemoteArchive { url: found.url, size: found.size, content: found.content })
    }

    pub(super) async fn push(
        &self,
        reference: &str,
        platform: Option<String>,
        auth: Option<RegistryAuth>,
    ) -> Result<BoxStream<'static, Result<PushProgress, EngineError>>, EngineError> {
        let steps = self.runner.images.push(reference, platform.as_deref(), auth.as_ref()).await;
        let steps = steps.map_err(errors::image)?.map(|step| step.map_err(errors::image));
        // dockerd names the repository, also when a single tag was pushed.
        let repository = Reference::parse_untagged(reference).map_or(reference.to_owned(), |r| r.familiar_name());
        let this = self.clone();
        let mut failed = false;
        let end = futures_util::stream::once(async { None });
        let steps = steps.map(Some).chain(end).filter_map(move |step| {
            match &step {
                Some(step) => failed |= step.is_err(),
                None if !failed => this.publish_image("push", &repository),
                None => {}
            }
            std::future::ready(step)
        });
        Ok(steps.boxed())
    }
}
