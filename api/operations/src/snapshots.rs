//! Snapshots of volumes. Only their nodes know of them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_control::RemoteError;
use skep_proto::ControlError;
use skep_proto::model::recovery::{Snapshot, SnapshotCall, SnapshotList, SnapshotRequest};
use skep_proto::model::{Node, NodeState};

use crate::Backend;

/// Nodes that are asked at a time, and how long each may take.
const PARALLEL: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(10);

impl Backend {
    /// Returns the snapshots of all volumes that were copied together.
    ///
    /// # Errors
    /// Those of the managers, and of the volume's node.
    pub async fn create_snapshot(&self, volume: &str, request: SnapshotRequest) -> Result<Vec<Snapshot>, RemoteError> {
        let control = self.control()?;
        let found = control.protect()?.locate_volume(volume, &request.node).await?;
        let call = SnapshotCall::Create { volumes: found.volumes, name: request.name, capture: found.capture };
        self.ask_node(&control.node(&found.node.to_string()).await?.node, &call).await
    }

    /// Those of all nodes, by volume and time.
    ///
    /// # Errors
    /// When the managers do not answer. A node that does not is a warning.
    pub async fn snapshots(&self) -> Result<SnapshotList, ControlError> {
        let ask = |node: Arc<Node>| async move {
            let answer = match node.state {
                NodeState::Ready => tokio::time::timeout(TIMEOUT, self.ask_node(&node, &SnapshotCall::List)).await.ok(),
                NodeState::Unknown | NodeState::Down | NodeState::Disconnected => None,
            };
            let answer =
                answer.ok_or_else(|| "it does not answer".to_owned()).and_then(|a| a.map_err(|e| e.to_string()));
            answer.map_err(|why| format!("the snapshots on node {} are not known: {why}", node.description.hostname))
        };
        let nodes = self.control()?.current_state().await?.nodes();
        let mut list = SnapshotList::default();
        for answer in
            stream::iter(nodes.into_iter().map(ask).collect::<Vec<_>>()).buffered(PARALLEL).collect::<Vec<_>>().await
        {
            match answer {
                Ok(snapshots) => list.snapshots.extend(snapshots),
                Err(warning) => list.warnings.push(warning),
            }
        }
        list.snapshots.sort();
        Ok(list)
    }

    /// `node` may be empty if one node has such a snapshot.
    ///
    /// # Errors
    /// Those of the managers, and of the snapshot's node.
    pub async fn remove_snapshot(&self, volume: &str, name: &str, node: &str) -> Result<(), RemoteError> {
        let mut node = node.to_owned();
        if node.is_empty() {
            let found = self.snapshots().await?.find(volume, name, "");
            node = found.map_err(ControlError::failed_precondition)?.node;
        }
        let call = SnapshotCall::Remove { volume: volume.to_owned(), name: name.to_owned() };
        self.ask_node(&self.control()?.node(&node).await?.node, &call).await.map(drop)
    }

    async fn ask_node(&self, node: &Node, call: &SnapshotCall) -> Result<Vec<Snapshot>, RemoteError> {
        let mut snapshots = self.remote.snapshots(node.id, call).await?;
        snapshots.iter_mut().for_each(|snapshot| snapshot.node.clone_from(&node.description.hostname));
        Ok(snapshots)
    }
}
