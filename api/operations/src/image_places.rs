//! Which nodes have which images, and images for nodes that lack them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, FuturesUnordered};
use skep_proto::ControlError;
use skep_proto::model::image_transfer::{DeliveredImage, FetchImage};
use skep_proto::model::storage::{ClusterImages, MissingNode, PlacedImage, StorageReport, StoredImage};
use skep_proto::model::{NodeId, NodeState};

use crate::{Backend, BackendError};

/// Nodes that are asked at the same time.
const PARALLEL: usize = 16;
/// How long a node may take.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Backend {
    /// The images of all nodes; without a cluster, those of this node.
    ///
    /// # Errors
    /// On workers, and when the nodes cannot be listed.
    pub async fn cluster_images(&self) -> Result<ClusterImages, BackendError> {
        let nodes = match self.control() {
            Ok(control) => control.nodes().await?,
            Err(ControlError::NotInSwarm | ControlError::CannotResume(_)) => {
                let info = self.engine.info().await?;
                let report = self.engine.storage().await?;
                return Ok(join(vec![(info.name, Ok(report))]));
            }
            Err(error) => return Err(error.into()),
        };
        let asking = nodes.into_iter().map(|status| async move {
            let node = status.node;
            let answer = match node.state {
                NodeState::Ready => self.storage_of(node.id).await,
                _ => Err("it is not ready".to_owned()),
            };
            (node.description.hostname.clone(), answer)
        });
        Ok(join(futures_util::stream::iter(asking).buffered(PARALLEL).collect().await))
    }

    /// Brings an image that some node has to `nodes`, each given by its id or name. Each result follows when its node is
    /// done.
    ///
    /// # Errors
    /// On workers, when no node has the image, and for an unknown node.
    pub async fn deliver_image(
        &self,
        reference: &str,
        nodes: &[String],
    ) -> Result<BoxStream<'static, DeliveredImage>, BackendError> {
        let control = self.control()?;
        let mut targets = BTreeMap::new();
        for node in nodes {
            let found = control.node(node).await?.node;
            targets.insert(found.id, found.description.hostname.clone());
        }
        let offers = control.offer_image(reference, &targets.keys().copied().collect::<Vec<_>>()).await?;
        let deliveries = targets.into_iter().zip(offers).map(|((id, node), image)| {
            let this = self.clone();
            let request = FetchImage { reference: reference.to_owned(), image, stack: None };
            async move {
                let result = match this.node() == Some(id) {
                    true => this.engine.fetch_image(request).await.map_err(|error| error.to_string()),
                    false => this.remote.fetch_image(id, &request).await.map_err(|error| error.to_string()),
                };
                DeliveredImage { node, error: result.err().unwrap_or_default() }
            }
        });
        Ok(deliveries.collect::<FuturesUnordered<_>>().boxed())
    }

    async fn storage_of(&self, node: NodeId) -> Result<StorageReport, String> {
        let asking = async {
            match self.node() == Some(node) {
                true => self.engine.storage().await.map_err(|error| error.to_string()),
                false => self.remote.storage(node).await.map_err(|error| error.to_string()),
            }
        };
        let late = |_| Err(format!("no answer in {} s", TIMEOUT.as_secs()));
        tokio::time::timeout(TIMEOUT, asking).await.unwrap_or_else(late)
    }
}

fn join(answers: Vec<(String, Result<StorageReport, String>)>) -> ClusterImages {
    let mut found = BTreeMap::<(String, String), PlacedImage>::new();
    let mut nameless = Vec::new();
    let mut missing = Vec::new();
    let mut add = |image: StoredImage, node: String| {
        let StoredImage { id, name, size, .. } = image;
        let new = PlacedImage { id: id.clone(), name: name.clone(), size, nodes: Vec::new() };
        found.entry((name, id)).or_insert(new).nodes.push(node);
    };
    for (node, answer) in answers {
        match answer {
            Ok(report) => {
                for image in report.images {
                    match image.name.as_str() {
                        "" => nameless.push((image, node.clone())),
                        _ => add(image, node.clone()),
                    }
                }
            }
            Err(reason) => missing.push(MissingNode { name: node, reason }),
        }
    }
    // Nodes get the images of their tasks by digest, without a name: it is the one that the image has elsewhere.
    for (image, node) in nameless {
        let named: Vec<&mut PlacedImage> = found.values_mut().filter(|known| known.id == image.id).collect();
        if named.is_empty() {
            let new = PlacedImage { id: image.id.clone(), size: image.size, ..PlacedImage::default() };
            found.entry((String::new(), image.id)).or_insert(new).nodes.push(node);
        } else {
            named.into_iter().for_each(|known| known.nodes.push(node.clone()));
        }
    }
    let mut images: Vec<PlacedImage> = found.into_values().collect();
    images.iter_mut().for_each(|image| image.nodes.sort_unstable());
    ClusterImages { images, missing }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_listed_once_with_its_nodes() {
        let image =
            |id: &str, name: &str| StoredImage { id: id.into(), name: name.into(), size: 1, ..StoredImage::default() };
        let report = |images| Ok(StorageReport { images, ..StorageReport::default() });
        let joined = join(vec![
            ("b".into(), report(vec![image("1", "web:1"), image("2", "")])),
            ("a".into(), report(vec![image("1", "web:1"), image("3", "web:1")])),
            ("d".into(), report(vec![image("2", ""), image("3", "")])),
            ("c".into(), Err("gone".into())),
        ]);
        let shown: Vec<String> =
            joined.images.iter().map(|i| format!("{} {} {}", i.name, i.id, i.nodes.join(","))).collect();
        assert_eq!(shown, [" 2 b,d", "web:1 1 a,b", "web:1 3 a,d"]);
        assert_eq!(joined.missing, [MissingNode { name: "c".into(), reason: "gone".into() }]);
    }
}
