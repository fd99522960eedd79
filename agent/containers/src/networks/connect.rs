//! An existing container joins or leaves a network (`docker network connect`, `disconnect`), or changes its name on
//! them.
//!
//! Its networks are part of its configuration, so that a restart of the container or of the daemon keeps them. The
//! sandbox of a running container is changed to match; links that stay are not touched.

use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::Ordering;

use skep_backend::EngineError;
use skep_proto::model::compose::PROJECT_LABEL;
use skep_proto::model::engine::{Container, ContainerConfig, LocalNetwork, NetworkEndpoint, NetworkMode};
use skep_proto::model::{ContainerId, Network, NetworkId};

use super::attachments::{Attachment, endpoint_of, existing};
use super::plan::{self, BRIDGE, HOST, NONE};
use crate::{NodeEngine, errors};
use skep_runner::network::{LinkTo, Sandbox};
use skep_runner::{Connection, Owner, etc, is_live};

/// Docker's words (moby runconfig/errors.go).
const SHARED: &str =
    "container sharing network namespace with another container or host cannot be connected to any other network";
const NODES_OWN: &str = "container cannot be disconnected from host network or connected to host network";
const PRIVATE: &str =
    "container cannot be connected to multiple networks with one of the networks in private (none) mode";
const ALIASES: &str = "network-scoped alias is supported only for containers in user defined networks";

const LINKS: &str = "links to containers on the default bridge are made with the container: use docker run --link";

/// The network that a client named.
enum NetworkTarget {
    Local(LocalNetwork),
    Cluster(Network),
}

impl NetworkTarget {
    fn name(&self) -> &str {
        match self {
            Self::Local(network) => &network.name,
            Self::Cluster(network) => &network.spec.annotations.name,
        }
    }

    /// Its name, or its id if a bridge has that name.
    fn reference(&self, local: &[LocalNetwork]) -> String {
        match self {
            Self::Cluster(network) if plan::find(local, self.name()).is_some() => network.id.to_string(),
            Self::Cluster(_) | Self::Local(_) => self.name().to_owned(),
        }
    }
}

/// The networks of a container that has its own sandbox.
///
/// # Errors
/// In Docker's words, for a container without a sandbox and for a task's container.
fn own_networks(config: &ContainerConfig) -> Result<Vec<NetworkEndpoint>, EngineError> {
    if let Some(owner) = &config.task {
        return Err(EngineError::Conflict(format!(
            "container {} belongs to task {}: its networks are its service's; use docker service update --network-add or \
             --network-rm",
            config.name, owner.task
        )));
    }
    let invalid = |text: &str| Err(EngineError::Invalid(text.to_owned()));
    match &config.network {
        NetworkMode::Bridge => Ok(vec![NetworkEndpoint { network: BRIDGE.to_owned(), ..NetworkEndpoint::default() }]),
        NetworkMode::Host => invalid(NODES_OWN),
        NetworkMode::None => invalid(PRIVATE),
        NetworkMode::Container(_) | NetworkMode::ContainerNamed(_) | NetworkMode::Sandbox(_) => invalid(SHARED),
        NetworkMode::Networks(endpoints) => match &endpoints[..] {
            [only] if only.network == HOST => invalid(NODES_OWN),
            [only] if only.network == NONE => invalid(PRIVATE),
            all => Ok(all.to_vec()),
        },
    }
}

/// The id and name of the cluster's network to which the sandbox is linked for `endpoint`.
fn linked_overlay<'a>(
    config: &ContainerConfig,
    sandbox: &'a Sandbox,
    endpoint: &NetworkEndpoint,
) -> Option<(NetworkId, &'a str)> {
    sandbox.links.iter().find_map(|link| match &link.to {
        LinkTo::Cluster { id, name } if endpoint_of(config, *id, name) == Some(endpoint) => Some((*id, name.as_str())),
        LinkTo::Cluster { .. } | LinkTo::Bridge(_) | LinkTo::Node => None,
    })
}

/// Whether the network may be joined with these settings.
fn check_target(target: &NetworkTarget, endpoint: &NetworkEndpoint) -> Result<(), EngineError> {
    let invalid = |text: &str| Err(EngineError::Invalid(text.to_owned()));
    match target {
        NetworkTarget::Local(network) if network.name == HOST => invalid(NODES_OWN),
        NetworkTarget::Local(network) if network.name == NONE => invalid(PRIVATE),
        NetworkTarget::Local(network) if network.name == BRIDGE && !endpoint.aliases.is_empty() => invalid(ALIASES),
        NetworkTarget::Local(network) if network.name == BRIDGE && !endpoint.links.is_empty() => invalid(LINKS),
        NetworkTarget::Cluster(network) if !network.spec.attachable => {
            let name = &network.spec.annotations.name;
            Err(EngineError::Forbidden(format!(
                "Could not attach to network {name}: network {name} not manually attachable"
            )))
        }
        NetworkTarget::Local(_) | NetworkTarget::Cluster(_) => Ok(()),
    }
}

impl NodeEngine {
    /// Before a container gets addresses: keeps those that other containers request for them, even while they are
    /// stopped.
    pub(crate) fn keep_fixed_addresses(&self, config: &ContainerConfig) {
        let requested = |config: &ContainerConfig| match &config.network {
            NetworkMode::Networks(all) => all.iter().flat_map(|endpoint| endpoint.addresses.clone()).collect(),
            _ => Vec::new(),
        };
        // The default bridge has no fixed addresses.
        if matches!(config.network, NetworkMode::Networks(_)) {
            self.runner.network.keep_addresses(self.runner.containers.gather(requested));
        }
    }

    /// After a takeover, the name of Compose's bridge means the stack's network, except to Compose's own containers and
    /// those that are on the bridge.
    async fn target(
        &self,
        reference: &str,
        config: &ContainerConfig,
        local: &[LocalNetwork],
    ) -> Result<NetworkTarget, EngineError> {
        if let Some(network) = self.shadowed_overlay(reference, local).await? {
            return Ok(NetworkTarget::Cluster(network));
        }
        if let Some(bridge) = plan::find(local, reference) {
            let target = NetworkTarget::Local(bridge.clone());
            let is_meant = bridge.name != reference
                || config.spec.labels.get(PROJECT_LABEL) == bridge.labels.get(PROJECT_LABEL)
                || !self.positions(&target, &own_networks(config)?, local).await?.is_empty();
            return Ok(if is_meant {
                target
            } else {
                self.network_behind(bridge).await.map_or(target, NetworkTarget::Cluster)
            });
        }
        let found = self.find_overlay(reference).await?;
        found.map(NetworkTarget::Cluster).ok_or_else(|| EngineError::NoSuchNetwork(reference.to_owned()))
    }

    async fn find_overlay(&self, reference: &str) -> Result<Option<Network>, EngineError> {
        self.inner.cluster.network(reference).await.map_err(|error| errors::internal(error.to_string(), error))
    }

    /// Which endpoints name `target`. A prefix of its id does not if another network has that name.
    async fn positions(
        &self,
        target: &NetworkTarget,
        endpoints: &[NetworkEndpoint],
        local: &[LocalNetwork],
    ) -> Result<Vec<usize>, EngineError> {
        let mut positions = Vec::new();
        for (at, NetworkEndpoint { network: reference, .. }) in endpoints.iter().enumerate() {
            let is_target = match (target, plan::find(local, reference)) {
                (NetworkTarget::Local(network), Some(bridge)) => bridge.id == network.id,
                (NetworkTarget::Cluster(network), None) if network.id.to_string().starts_with(reference) => {
                    self.find_overlay(reference).await?.is_some_and(|found| found.id == network.id)
                }
                _ => reference == target.name(),
            };
            if is_target {
                positions.push(at);
            }
        }
        Ok(positions)
    }

    pub(crate) async fn connect_network(&self, id: ContainerId, wanted: NetworkEndpoint) -> Result<(), EngineError> {
        if let Some(network) = self.joinable(&self.inspect(id)?, &wanted.network) {
            return self.set_joined(id, &network, Some(wanted)).await;
        }
        let _lock = self.runner.lock(Owner::Container(id)).await;
        let container = self.runner.containers.inspect(id).map_err(errors::container)?;
        let local = self.networks();
        let target = self.target(&wanted.network, &container.config, &local).await?;
        let mut endpoints = own_networks(&container.config)?;
        check_target(&target, &wanted)?;
        let live = is_live(container.state.status);
        let known = self.positions(&target, &endpoints, &local).await?.first().copied();
        if known.is_some() && live {
            let name = &container.config.name;
            let network = target.name();
            let text = format!("endpoint with name {name} already exists in network {network}");
            return Err(EngineError::Forbidden(text));
        }
        let endpoint = NetworkEndpoint { network: target.reference(&local), ..wanted };
        match known {
            Some(at) => endpoints[at] = endpoint.clone(),
            None => endpoints.push(endpoint.clone()),
        }
        let config = ContainerConfig { network: NetworkMode::Networks(endpoints), ..container.config.clone() };
        if !live {
            // Networks that exclude each other are refused at once and not at the start.
            let attachments = self.check_networks(&config, &local).await?;
            plan::connection(&config, "", &local, &attachments)?;
            return self.runner.containers.set_network(id, config.network).map_err(errors::container);
        }
        self.keep_fixed_addresses(&config);
        let _attaching = self.lock_attachments(&config, &local).await;
        let joined = match &target {
            NetworkTarget::Local(_) => None,
            NetworkTarget::Cluster(network) => {
                let hostname = &container.process.hostname;
                Some(self.attach_to_network(&config, hostname, &endpoint, network.id).await?)
            }
        };
        let reshaped = self.reshape(&config, &container, &local, joined.as_ref()).await;
        if let (Err(_), Some(attachment)) = (&reshaped, &joined) {
            self.detach_from_network(id, Some(attachment.network)).await;
        }
        reshaped?;
        self.runner.containers.set_network(id, config.network).map_err(errors::container)?;
        self.publish_target("connect", id, &target);
        Ok(())
    }

    pub(crate) async fn disconnect_network(&self, id: ContainerId, reference: &str) -> Result<(), EngineError> {
        if let Some(network) = self.joinable(&self.inspect(id)?, reference) {
            return self.set_joined(id, &network, None).await;
        }
        let _lock = self.runner.lock(Owner::Container(id)).await;
        let container = self.runner.containers.inspect(id).map_err(errors::container)?;
        let local = self.networks();
        let mut endpoints = own_networks(&container.config)?;
        let live = is_live(container.state.status);
        let sandbox = self.runner.network.sandbox(Owner::of(&container.config)).await;
        let overlay_of = |endpoint: &NetworkEndpoint| linked_overlay(&container.config, sandbox.as_ref()?, endpoint);
        let is_bridge = |endpoint: &NetworkEndpoint| {
            overlay_of(endpoint).is_none() && plan::find(&local, &endpoint.network).is_some()
        };
        // By the name in its configuration or sandbox first, so that a container can leave while no manager answers.
        let has_name = |endpoint: &NetworkEndpoint| {
            endpoint.network == reference || overlay_of(endpoint).is_some_and(|(_, name)| name == reference)
        };
        let (at, target) = match endpoints.iter().position(|endpoint| has_name(endpoint) && !is_bridge(endpoint)) {
            Some(at) => (Some(at), None),
            None => {
                let target = self.target(reference, &container.config, &local).await?;
                // A bridge and an overlay may have the same name.
                let wants_bridge = matches!(target, NetworkTarget::Local(_));
                let named = self.positions(&target, &endpoints, &local).await?;
                (named.into_iter().find(|&at| is_bridge(&endpoints[at]) == wants_bridge), Some(target))
            }
        };
        let name = target.as_ref().map_or(reference, NetworkTarget::name).to_owned();
        // Terraform looks for these words.
        let not_connected = || EngineError::Conflict(format!("container {id} is not connected to the network {name}"));
        let gone = endpoints.remove(at.ok_or_else(not_connected)?);
        let config = ContainerConfig { network: NetworkMode::Networks(endpoints), ..container.config.clone() };
        if !live {
            return self.runner.containers.set_network(id, config.network).map_err(errors::container);
        }
        let _attaching = self.lock_attachments(&container.config, &local).await;
        self.reshape(&config, &container, &local, None).await?;
        self.runner.containers.set_network(id, config.network).map_err(errors::container)?;
        if let Some((network, name)) = overlay_of(&gone) {
            self.detach_from_network(id, Some(network)).await;
            self.publish_overlay("disconnect", id, &network.to_string(), name);
        } else if let Some(target) = &target {
            self.publish_target("disconnect", id, target);
        }
        Ok(())
    }

    /// Updates the names of a running container on its networks, after it was renamed.
    pub(crate) async fn update_names(&self, id: ContainerId) -> Result<(), EngineError> {
        let _lock = self.runner.lock(Owner::Container(id)).await;
        let container = self.runner.containers.inspect(id).map_err(errors::container)?;
        if !is_live(container.state.status) || own_networks(&container.config).is_err() {
            return Ok(());
        }
        let local = self.networks();
        let _attaching = self.lock_attachments(&container.config, &local).await;
        let sandbox = self.reshape(&container.config, &container, &local, None).await?;
        // Other nodes receive the name from the managers, which get it with the next synchronisation.
        if sandbox.links.iter().any(|link| matches!(link.to, LinkTo::Cluster { .. })) {
            self.inner.attachments_stale.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn sandbox_of(&self, container: &Container) -> Result<Sandbox, EngineError> {
        let lost =
            || EngineError::Conflict(format!("the network of container {} is lost; restart it", container.config.name));
        self.runner.network.sandbox(Owner::of(&container.config)).await.ok_or_else(lost)
    }

    /// Changes the sandbox of a running container to match `config`. It keeps its attachments to networks of the
    /// cluster, and gets `joined`.
    async fn reshape(
        &self,
        config: &ContainerConfig,
        container: &Container,
        local: &[LocalNetwork],
        joined: Option<&Attachment>,
    ) -> Result<Sandbox, EngineError> {
        let before = self.sandbox_of(container).await?;
        let attachments: Vec<Attachment> = existing(config, &before).into_iter().chain(joined.cloned()).collect();
        let hostname = &container.process.hostname;
        let Connection::Sandbox(request) = plan::connection(config, hostname, local, &attachments)? else {
            return Err(EngineError::Invalid(SHARED.to_owned()));
        };
        let after = self.runner.network.reshape_sandbox(request).await;
        let after = after.map_err(|error| errors::connecting(&config.name, error))?;
        if let Err(error) = rewrite_hosts(&container.etc.hosts, &etc::own_names(container), &before, &after).await {
            tracing::warn!(container.id = %config.id, %error, "a container's /etc/hosts still has its old addresses");
        }
        Ok(after)
    }

    fn publish_target(&self, action: &str, id: ContainerId, target: &NetworkTarget) {
        match target {
            NetworkTarget::Local(network) => self.publish_connection(action, id, network),
            NetworkTarget::Cluster(network) => {
                self.publish_overlay(action, id, &network.id.to_string(), &network.spec.annotations.name);
            }
        }
    }
}

/// Removes old addresses of the container from `/etc/hosts` and adds new ones; lines of the container's own stay. The
/// file is written in place, because it is mounted in the container.
async fn rewrite_hosts(path: &Path, names: &str, before: &Sandbox, after: &Sandbox) -> std::io::Result<()> {
    let text = tokio::fs::read_to_string(path).await?;
    let before: Vec<IpAddr> = before.own_addresses().collect();
    let after: Vec<IpAddr> = after.own_addresses().collect();
    let changed = etc::move_hosts(&text, names, &before, &after);
    if changed == text {
        return Ok(());
    }
    tokio::fs::write(path, changed).await
}
