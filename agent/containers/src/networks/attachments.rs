//! Attachments of plain containers to networks of the cluster: requested from the managers at a start, ended after the
//! end.
//!
//! A lost message or an unreachable manager can leave a stale attachment. To correct that, the managers are sent all
//! attachments of this node's containers from time to time.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use ipnet::IpNet;
use skep_backend::EngineError;
use skep_backend::attachments::{AttachmentRequest, ClusterError, ClusterNetworks};
use skep_proto::chain;
use skep_proto::model::engine::{ContainerConfig, LocalNetwork, NetworkEndpoint, NetworkMode};
use skep_proto::model::{ContainerId, Network, NetworkId};
use tokio::sync::RwLockReadGuard;

use super::plan::{self, names};
use crate::{NodeEngine, errors};
use skep_runner::network::{LinkTo, Sandbox};
use skep_runner::{Owner, is_live};

/// How long the end of a container waits for its attachments to end. After that they end in the background.
const DETACH: Duration = Duration::from_secs(2);

/// The engine's access to the managers.
pub type Cluster = Arc<dyn ClusterNetworks>;

fn attachment_request(
    config: &ContainerConfig,
    hostname: &str,
    endpoint: &NetworkEndpoint,
    network: NetworkId,
) -> AttachmentRequest {
    let further = names(config, hostname).into_iter().filter(|name| *name != config.name);
    AttachmentRequest {
        network: network.to_string(),
        container: config.id,
        name: config.name.clone(),
        aliases: further.chain(endpoint.aliases.iter().cloned()).collect(),
        address: None,
        address6: None,
    }
    .at(&endpoint.addresses)
}

/// The attachment of a container to a network that its configuration names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    /// The network's name in the configuration.
    pub reference: String,
    pub network: NetworkId,
    /// Empty until the container is started.
    pub addresses: Vec<IpNet>,
}

/// The attachments that a sandbox has, by the names in the configuration.
pub(super) fn existing(config: &ContainerConfig, sandbox: &Sandbox) -> Vec<Attachment> {
    let of_link = |link: &skep_runner::network::Link| {
        let LinkTo::Cluster { id, name } = &link.to else { return None };
        let endpoint = endpoint_of(config, *id, name)?;
        Some(Attachment { reference: endpoint.network.clone(), network: *id, addresses: link.addresses.clone() })
    };
    sandbox.links.iter().filter_map(of_link).collect()
}

/// The endpoint that an attachment to the network with this id and name was made for.
pub(super) fn endpoint_of<'a>(config: &'a ContainerConfig, id: NetworkId, name: &str) -> Option<&'a NetworkEndpoint> {
    let NetworkMode::Networks(endpoints) = &config.network else { return None };
    endpoints.iter().find(|endpoint| endpoint.network == name).or_else(|| {
        // The longest, because a short prefix such as `db` may be the name of another network.
        let id = id.to_string();
        let by_id = endpoints.iter().filter(|one| !one.network.is_empty() && id.starts_with(&one.network));
        by_id.max_by_key(|one| one.network.len())
    })
}

/// Endpoints of the container on networks that are not this node's.
fn cluster_endpoints<'a>(config: &'a ContainerConfig, local: &[LocalNetwork]) -> Vec<&'a NetworkEndpoint> {
    let NetworkMode::Networks(endpoints) = &config.network else { return Vec::new() };
    endpoints.iter().filter(|endpoint| plan::find(local, &endpoint.network).is_none()).collect()
}

fn not_attached(network: &str, error: ClusterError) -> EngineError {
    match error {
        ClusterError::Refused { code, .. } if code == "NotFound" => EngineError::NoSuchNetwork(network.to_owned()),
        // Docker's words.
        ClusterError::Refused { ref code, .. } if code == "PermissionDenied" => {
            EngineError::Forbidden(format!("Could not attach to network {network}: {error}"))
        }
        ClusterError::Refused { .. } => {
            EngineError::Conflict(format!("Could not attach to network {network}: {error}"))
        }
        ClusterError::Unreachable(_) => {
            errors::internal(format!("Could not attach to network {network}: {error}"), error)
        }
    }
}

impl NodeEngine {
    /// Finds the networks of the cluster that a new container names, and checks that it may join them.
    pub(crate) async fn check_networks(
        &self,
        config: &ContainerConfig,
        local: &[LocalNetwork],
    ) -> Result<Vec<Attachment>, EngineError> {
        let mut attachments = Vec::new();
        for endpoint in cluster_endpoints(config, local) {
            let reference = &endpoint.network;
            let network = self.cluster_network(reference).await?;
            if !network.spec.attachable {
                let text = format!("network {reference} not manually attachable");
                let refused = ClusterError::Refused { code: "PermissionDenied".into(), text };
                return Err(not_attached(reference, refused));
            }
            attachments.push(Attachment { reference: reference.clone(), network: network.id, addresses: Vec::new() });
        }
        Ok(attachments)
    }

    /// Takes `attaching` only for a container on an overlay: its holder may be waiting for the managers.
    pub(crate) async fn lock_attachments(
        &self,
        config: &ContainerConfig,
        local: &[LocalNetwork],
    ) -> Option<RwLockReadGuard<'_, ()>> {
        if cluster_endpoints(config, local).is_empty() { None } else { Some(self.inner.attaching.read().await) }
    }

    /// Attaches a container that is being started. The caller holds `attaching` until its sandbox exists.
    pub(crate) async fn attach_to_networks(
        &self,
        config: &ContainerConfig,
        hostname: &str,
        local: &[LocalNetwork],
    ) -> Result<Vec<Attachment>, EngineError> {
        let mut attachments = Vec::new();
        for endpoint in cluster_endpoints(config, local) {
            let network = self.cluster_network(&endpoint.network).await?.id;
            attachments.push(self.attach_to_network(config, hostname, endpoint, network).await?);
        }
        Ok(attachments)
    }

    pub(super) async fn cluster_network(&self, reference: &str) -> Result<Network, EngineError> {
        let found = self.inner.cluster.network(reference).await.map_err(|error| not_attached(reference, error))?;
        found.ok_or_else(|| EngineError::NoSuchNetwork(reference.to_owned()))
    }

    pub(super) async fn attach_to_network(
        &self,
        config: &ContainerConfig,
        hostname: &str,
        endpoint: &NetworkEndpoint,
        network: NetworkId,
    ) -> Result<Attachment, EngineError> {
        self.attached().insert(config.id);
        let request = attachment_request(config, hostname, endpoint, network);
        let addresses = self.inner.cluster.attach(&request).await;
        let addresses = addresses.map_err(|error| not_attached(&endpoint.network, error))?;
        Ok(Attachment { reference: endpoint.network.clone(), network, addresses })
    }

    /// Ends the attachments of a container that has ended.
    pub(crate) async fn detach_from_networks(&self, id: ContainerId) {
        if !self.attached().remove(&id) {
            return;
        }
        let this = self.clone();
        let detaching = skep_io::task::spawn(async move {
            let _lock = this.runner.lock(Owner::Container(id)).await;
            let _attaching = this.inner.attaching.read().await;
            // It may have been started again.
            if this.runner.containers.inspect(id).is_ok_and(|container| is_live(container.state.status)) {
                this.attached().insert(id);
                return;
            }
            this.detach_from_network(id, None).await;
        });
        // A client that removes the network next expects it to be unused. Managers that do not answer must not delay it
        // for long.
        if let Ok(Err(error)) = tokio::time::timeout(DETACH, detaching).await {
            tracing::error!(%error, "detaching a container");
        }
    }

    /// Ends the attachment to a network, or all. What fails is corrected by the next synchronisation.
    pub(super) async fn detach_from_network(&self, id: ContainerId, network: Option<NetworkId>) {
        if let Err(error) = self.inner.cluster.detach(id, network).await {
            tracing::warn!(container.id = %id, error = %chain(&error),
                "cannot release an address on a network of the cluster; tried again within a minute");
            self.inner.attachments_stale.store(true, Ordering::Relaxed);
        }
    }

    /// Sends the managers all attachments of this node's plain containers.
    pub(crate) async fn sync_attachments(&self) {
        let _alone = self.inner.attaching.write().await;
        let sandboxes = self.runner.network.sandboxes().await;
        let mut attachments = Vec::new();
        // Also of those that do not run yet: a container gets its sandbox before its process.
        for container in self.runner.containers.select(|config| config.task.is_none()) {
            let Some(sandbox) = sandboxes.iter().find(|s| s.owner == Owner::of(&container.config)) else { continue };
            for link in &sandbox.links {
                let LinkTo::Cluster { id, name } = &link.to else { continue };
                let endpoint = endpoint_of(&container.config, *id, name).cloned().unwrap_or_default();
                let addresses: Vec<IpAddr> = link.addresses.iter().map(IpNet::addr).collect();
                let request = attachment_request(&container.config, &container.process.hostname, &endpoint, *id);
                attachments.push(request.at(&addresses));
                self.attached().insert(container.config.id);
            }
        }
        self.inner.attachments_stale.store(false, Ordering::Relaxed);
        if let Err(error) = self.inner.cluster.sync_attachments(&attachments).await {
            self.inner.attachments_stale.store(true, Ordering::Relaxed);
            match &error {
                // Usual after a start: there is no session yet.
                ClusterError::Unreachable(_) => {
                    tracing::debug!(error = %chain(&error), "the managers do not have the attachments of containers yet")
                }
                ClusterError::Refused { .. } => tracing::error!(error = %chain(&error),
                    "a container's address on a network of the cluster is in use elsewhere; restart the container"),
            }
        }
    }

    /// Networks of the cluster that this node uses, as the managers describe them.
    pub(crate) async fn cluster_networks(&self) -> Result<Vec<Network>, EngineError> {
        let mut found = Vec::new();
        for id in self.runner.network.overlays() {
            let network = self.inner.cluster.network(&id.to_string()).await;
            found.extend(network.map_err(|error| errors::internal(error.to_string(), error))?);
        }
        Ok(found)
    }
}

/// The networks of a node that is in no cluster.
pub struct NoCluster;

#[async_trait]
impl ClusterNetworks for NoCluster {
    async fn network(&self, _: &str) -> Result<Option<Network>, ClusterError> {
        Ok(None)
    }

    fn is_mesh_removed(&self) -> bool {
        false
    }

    async fn attach(&self, request: &AttachmentRequest) -> Result<Vec<IpNet>, ClusterError> {
        Err(ClusterError::Refused { code: "NotFound".into(), text: format!("network {} not found", request.network) })
    }

    async fn detach(&self, _: ContainerId, _: Option<NetworkId>) -> Result<(), ClusterError> {
        Ok(())
    }

    async fn sync_attachments(&self, _: &[AttachmentRequest]) -> Result<(), ClusterError> {
        Ok(())
    }
}
