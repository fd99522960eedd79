//! What nodes and images have that decides where a stack's storage is.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use skep_proto::image_json;
use skep_proto::model::NodeId;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::survey::{Survey, SurveyQuery};
use skep_proto::reference::is_builtin;

use crate::Backend;
use crate::image_pins::{Copy, REGISTRY, by_age, newest_local};

/// Nodes that are asked at the same time.
const PARALLEL: usize = 64;
/// How long a node may take. A path on a file server that is down never answers.
const TIMEOUT: Duration = Duration::from_secs(10);

/// What a plan asks of nodes and registries.
#[async_trait]
pub trait Surveys: Send + Sync {
    /// The answers of those nodes that give one.
    async fn survey(&self, nodes: Vec<NodeId>, query: &SurveyQuery) -> BTreeMap<NodeId, Survey>;

    /// The `VOLUME`s of the image that [`Backend::distribution`] finds; `None` if it cannot be read.
    async fn image_volumes(&self, reference: &str, auth: Option<RegistryAuth>) -> Option<Vec<String>>;
}

#[async_trait]
impl Surveys for Backend {
    async fn survey(&self, nodes: Vec<NodeId>, query: &SurveyQuery) -> BTreeMap<NodeId, Survey> {
        let ask = |node: NodeId| async move {
            let asking = async {
                match self.node() == Some(node) {
                    true => self.engine.survey(query.clone()).await.ok(),
                    false => self.remote.survey(node, query).await.ok(),
                }
            };
            Some((node, tokio::time::timeout(TIMEOUT, asking).await.ok()??))
        };
        let answers: Vec<_> = stream::iter(nodes).map(ask).buffer_unordered(PARALLEL).collect().await;
        answers.into_iter().flatten().collect()
    }

    async fn image_volumes(&self, reference: &str, auth: Option<RegistryAuth>) -> Option<Vec<String>> {
        if is_builtin(reference) {
            return Some(Vec::new());
        }
        let search = async {
            let copies = self.copies(reference).await;
            let is_final = reference.contains('@') && !copies.is_empty();
            let local = newest_local(&copies);
            if local.is_none()
                && !is_final
                && let Ok(resolved) = self.as_resolved(reference, auth.clone()).await
                && let Ok(volumes) = self.engine.declared_volumes(&resolved, auth).await
            {
                return Some(volumes);
            }
            let same = copies.iter().filter(|copy| local.is_none_or(|local| local.manifest == copy.shared.manifest));
            self.volumes_of_copy(same.max_by(|a, b| by_age(&a.shared, &b.shared))?).await
        };
        tokio::time::timeout(REGISTRY, search).await.ok()?
    }
}

impl Backend {
    /// OCI image-spec, `manifest.md` and `config.md`.
    async fn volumes_of_copy(&self, copy: &Copy) -> Option<Vec<String>> {
        let manifest: Value = image_json::read(&copy.shared.manifest).ok()?;
        let digest = manifest["config"]["digest"].as_str()?;
        let blob = match copy.node {
            None => self.engine.image_blob(digest, 0).await.ok()?,
            Some(node) => self.remote.image_blob(node, digest, 0).await.ok()?,
        };
        let chunks: Vec<_> = blob.try_collect().await.ok()?;
        let config: Value = image_json::read(&chunks.concat()).ok()?;
        Some(config["config"]["Volumes"].as_object().into_iter().flat_map(|all| all.keys().cloned()).collect())
    }
}
