//! The stores of a real node: its disk, its containers, and its calls to managers and other nodes.

mod backup;
mod contact;
pub mod copies;
mod damage;
mod download;
mod folders;
mod follow;
mod hooks;
pub mod lease;
mod mirrors;
mod pace;
mod paths;
mod pending_hooks;
mod pipe;
mod receiver;
pub mod repository;
mod rounds;
pub mod server;
pub mod store;

use std::collections::BTreeMap;
use std::time::Duration;

use skep_agent::managers::Managers;
use skep_backend::attachments::ClusterError;
use skep_proto::ControlError;
use skep_proto::model::NodeId;
use skep_proto::model::transfer::TransferPeer;
use skep_rpc::volumes::volumes_client::VolumesClient;
use skep_wire::volumes::Names;
use tonic::transport::Channel;

/// How long the removal of a volume waits for the managers. Without them their record stays, which loses nothing.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the creation of a plain container waits for the managers.
const OWNERS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    #[error("the other node has no address on the WireGuard link")]
    NoAddress,
}

/// Opens connections to other nodes.
pub trait Peers: Send + Sync + 'static {
    /// The channel connects at its first use.
    ///
    /// # Errors
    /// While this node is in no cluster or the peer has no address.
    fn channel(&self, peer: TransferPeer) -> Result<Channel, PeerError>;

    /// `None` while this node is in no cluster.
    fn own_id(&self) -> Option<NodeId>;
}

/// Those of `names` that services need.
///
/// # Errors
/// When no manager answers.
pub async fn needed_volumes(managers: &Managers, names: Vec<String>) -> Result<Vec<String>, ControlError> {
    let names = &Names { names };
    match managers.request(|manager| async move { VolumesClient::new(manager).needed(names.clone()).await }).await {
        Ok(answer) => Ok(answer.map(|answer| answer.into_inner().names).unwrap_or_default()),
        Err(error) => Err(ControlError::FailedPrecondition(format!(
            "only the managers know which named volumes services need, and they cannot be asked or are not \
                 upgraded yet ({error}): prune later, or remove volumes by name"
        ))),
    }
}

/// See `Swarm::other_owners` of `skep-control`.
pub async fn other_owners(managers: &Managers, names: Vec<String>) -> Option<BTreeMap<String, String>> {
    let names = &Names { names };
    let asking = managers.request(|manager| async move { VolumesClient::new(manager).owners(names.clone()).await });
    let answer = tokio::time::timeout(OWNERS_TIMEOUT, asking).await.ok()?.ok()?;
    Some(answer.into_iter().flat_map(|answer| answer.into_inner().nodes).collect())
}

/// Lets the managers drop their records of these volumes.
pub async fn volumes_removed(managers: &Managers, names: Vec<String>) {
    let names = &Names { names };
    let report = managers.request(|manager| async move { VolumesClient::new(manager).removed(names.clone()).await });
    let late = || Err(ClusterError::Unreachable(format!("no answer within {} s", REPORT_TIMEOUT.as_secs())));
    if let Err(error) = tokio::time::timeout(REPORT_TIMEOUT, report).await.unwrap_or_else(|_| late()) {
        tracing::warn!(%error, "the managers may still have a record of a removed volume: see `skep volume forget`");
    }
}
