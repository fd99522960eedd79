//! What a manager asks of nodes about sent files: of those with volumes, and of those with images.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::future::join_all;
use skep_control::Documents;
use skep_operations::Backend;
use skep_proto::model::sent_files::{Ask, Listing, VolumeAnswer, VolumeQuestion};
use skep_proto::model::{Node, NodeId, NodeState};
use tokio::time::timeout;

use super::layout::{Tree, VolumePath};

/// For a question that reads no content.
const ANSWER: Duration = Duration::from_secs(5);
/// For a comparison or a transfer of the largest tree.
const WORK: Duration = Duration::from_secs(600);
/// Nodes that are tried for the second copy of an image.
const CANDIDATES: usize = 3;

#[async_trait]
pub trait Nodes: Send + Sync {
    /// An answer from each copy of each volume that has the tree, or why there is none.
    async fn ask(&self, tree: &Tree, ask: &Ask) -> Vec<Result<VolumeAnswer, String>>;
    /// Brings an image to this node; false if no node has it.
    async fn fetch(&self, image: &str) -> bool;
    /// Of an image on this node.
    async fn listing(&self, image: &str) -> Option<Listing>;
    /// Makes sure that a second node has the image, if the cluster has one.
    async fn replicate(&self, image: &str) -> Result<(), String>;
}

pub struct ClusterNodes {
    pub backend: Backend,
    pub documents: Arc<dyn Documents>,
}

impl ClusterNodes {
    async fn ask_node(&self, node: NodeId, name: &str, question: VolumeQuestion) -> Result<VolumeAnswer, String> {
        if self.documents.state().node(node).is_none_or(|node| node.state != NodeState::Ready) {
            return Err(format!("its node {name} is down"));
        }
        let limit = if question.ask == Ask::Status { ANSWER } else { WORK };
        let asking = async {
            match self.backend.node() == Some(node) {
                true => self.backend.engine.ask_volume(question).await.map_err(|error| error.to_string()),
                false => self.backend.remote.ask_volume(node, &question).await.map_err(|error| error.to_string()),
            }
        };
        let answer = timeout(limit, asking).await.map_err(|_| format!("its node {name} does not answer"))?;
        answer.map_err(|why| format!("its node {name}: {why}"))
    }

    async fn deliver(&self, image: &str, node: NodeId) -> Result<(), String> {
        let delivery = async {
            let mut results =
                self.backend.deliver_image(image, &[node.to_string()]).await.map_err(|e| e.to_string())?;
            results.next().await.filter(|result| !result.error.is_empty()).map_or(Ok(()), |result| Err(result.error))
        };
        timeout(WORK, delivery).await.map_err(|_| format!("it takes more than {} s", WORK.as_secs()))?
    }
}

#[async_trait]
impl Nodes for ClusterNodes {
    async fn ask(&self, tree: &Tree, ask: &Ask) -> Vec<Result<VolumeAnswer, String>> {
        let records = self.documents.state().volumes();
        let mut questions = Vec::new();
        for VolumePath { volume, location } in &tree.places {
            for record in records.iter().filter(|record| record.name() == volume) {
                let volume = volume.clone();
                let location = location.clone();
                let nested = tree.nested.keys().cloned().collect();
                let question = VolumeQuestion { volume, location, nested, ask: ask.clone() };
                questions.push(self.ask_node(record.owner, &record.owner_name, question));
            }
        }
        join_all(questions).await
    }

    async fn fetch(&self, image: &str) -> bool {
        if self.backend.engine.image(image).await.is_ok() {
            return true;
        }
        let Some(own) = self.backend.node() else { return false };
        self.deliver(image, own).await.is_ok()
    }

    async fn listing(&self, image: &str) -> Option<Listing> {
        self.backend.engine.sent_listing(image).await.ok()
    }

    async fn replicate(&self, image: &str) -> Result<(), String> {
        let can_keep = |node: &Arc<Node>| Some(node.id) != self.backend.node() && node.state == NodeState::Ready;
        let mut nodes: Vec<Arc<Node>> = self.documents.state().nodes().into_iter().filter(can_keep).collect();
        // In a large cluster, images are looked for on managers.
        nodes.sort_by_key(|node| (node.manager.is_none(), node.id));
        let mut result = Ok(());
        for node in nodes.into_iter().take(CANDIDATES) {
            let delivered = match timeout(ANSWER, self.backend.remote.image(node.id, image, None)).await {
                Ok(Ok(found)) if found.manifest.is_some() => Ok(()),
                Ok(Ok(_)) => self.deliver(image, node.id).await,
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err("it does not answer".to_owned()),
            };
            result = delivered.map_err(|why| format!("{}: {why}", node.description.hostname));
            if result.is_ok() {
                break;
            }
        }
        result
    }
}
