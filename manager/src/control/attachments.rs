//! Attachments of plain containers to networks of the cluster: tasks without a service.
//!
//! An attachment is created when a container starts and removed when it ends. The node is the authority on its
//! containers: it regularly reports all attachments that it needs, which corrects the effect of lost messages.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use skep_proto::ControlError;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::compose::ComposeService;
use skep_proto::model::{ContainerId, Network, NetworkId, NodeId, TaskId, TaskState};

use super::{Control, TIMEOUT, from_proposal, networks, refusal};
use crate::store::{Attached, Change, Group, Outcome, Reference, State, TaskRef, TaskRow};

/// Attempts to remove an attachment while others change it.
const TRIES: usize = 5;

/// A plain container that is to be attached to a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachRequest {
    pub node: NodeId,
    pub container: ContainerId,
    pub name: String,
    /// Id, name, or unique prefix of an id.
    pub network: String,
    /// Further names on the network.
    pub aliases: Vec<String>,
    /// The requested IPv4 address; `None` for any.
    pub address: Option<Ipv4Addr>,
    /// The requested IPv6 address; `None` for any.
    pub address6: Option<Ipv6Addr>,
}

/// A container's attachment to a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    pub network: NetworkId,
    /// The container's addresses with prefix length.
    pub addresses: Vec<IpNet>,
}

/// A container cannot be attached.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// Only services may use the network. swarmkit's text.
    #[error("network {0} not manually attachable")]
    NotAttachable(String),
    #[error(transparent)]
    Control(#[from] ControlError),
}

impl Control {
    /// Finds a network that a container of the node is to join. It is attachable if that may join.
    ///
    /// # Errors
    /// [`ControlError::NotFound`], and those of reading.
    pub async fn network_to_join(&self, reference: &str, node: NodeId) -> Result<Arc<Network>, ControlError> {
        let state = self.read().await?;
        let mut network = networks::find(&state, reference)?;
        Arc::make_mut(&mut network).spec.attachable = may_attach(&state, &network, node);
        Ok(network)
    }

    /// Attaches a container; repeated calls return the same attachment.
    ///
    /// # Errors
    /// [`AttachError`]. No attachment is left behind then.
    pub async fn attach(&self, request: &AttachRequest) -> Result<Attachment, AttachError> {
        let state = self.read().await?;
        let network = networks::find(&state, &request.network)?;
        if !may_attach(&state, &network, request.node) {
            return Err(AttachError::NotAttachable(network.spec.annotations.name.clone()));
        }
        let task = match find_attachment(&state, request, network.id) {
            Some(found) => {
                self.rename_attachment(&state, found, request).await?;
                found
            }
            None => self.create_attachment(&state, request, network.id).await?,
        };
        match tokio::time::timeout(TIMEOUT, self.wait_for_addresses(task)).await {
            Ok(Ok(addresses)) => Ok(Attachment { network: network.id, addresses }),
            Ok(Err(error)) => {
                self.remove_attachment(task).await?;
                Err(error.into())
            }
            Err(_) => {
                self.remove_attachment(task).await?;
                Err(ControlError::Timeout.into())
            }
        }
    }

    async fn create_attachment(
        &self,
        state: &State,
        request: &AttachRequest,
        network: NetworkId,
    ) -> Result<TaskRef, ControlError> {
        let gone = |what: &str| ControlError::FailedPrecondition(format!("the {what} was removed meanwhile"));
        let node = state.nodes().reference(request.node).ok_or_else(|| gone("node"))?;
        let network = state.networks().reference(network).ok_or_else(|| gone("network"))?;
        let attached = Attached {
            network,
            container: request.container,
            name: request.name.clone(),
            aliases: request.aliases.clone(),
            address: request.address,
        };
        let id = TaskId::random(&mut rand::rng());
        let change = match request.address6 {
            None => Change::Attach { id, node, attached },
            Some(address6) => Change::AttachAt { id, node, attached, address6 },
        };
        match self.parts.proposer.propose(Group::of(change)).await.map_err(from_proposal)? {
            Outcome::Applied { created, .. } => created.first().copied().ok_or(ControlError::Timeout),
            Outcome::Refused(refusal) => Err(refusal::to_control_error(refusal)),
        }
    }

    /// Waits until the allocator has allocated the addresses.
    async fn wait_for_addresses(&self, task: TaskRef) -> Result<Vec<IpNet>, ControlError> {
        let (mut state, mut watch) = self.parts.store.view_and_watch();
        loop {
            let row = state.row(task).filter(|row| !row.is_dead());
            let row =
                row.ok_or_else(|| ControlError::FailedPrecondition("the attachment was removed meanwhile".into()))?;
            if row.state == TaskState::Running {
                let attachments = state.attachments(task.handle(), row);
                return Ok(attachments.into_iter().flat_map(|a| a.addresses).collect());
            }
            if let Some(reason) = state.reason(task.handle()) {
                return Err(ControlError::FailedPrecondition(reason.to_string()));
            }
            state = watch.next().await.ok_or(ControlError::NoLeader)?.0;
        }
    }

    /// Removes all attachments of a container, or the one to `network`.
    ///
    /// # Errors
    /// Those of reading and of proposals.
    pub async fn detach(
        &self,
        node: NodeId,
        container: ContainerId,
        network: Option<NetworkId>,
    ) -> Result<(), ControlError> {
        let state = self.read().await?;
        let is_meant = |network_of: NetworkId, attached: &Attached| {
            attached.container == container && network.is_none_or(|network| network == network_of)
        };
        let attachments = attachments_on(&state, node).filter(|one| is_meant(one.network, one.attached));
        let tasks: Vec<TaskRef> = attachments.map(|one| one.task).collect();
        for task in tasks {
            self.remove_attachment(task).await?;
        }
        Ok(())
    }

    /// Creates and removes attachments until the node's containers have exactly those in `wanted`.
    ///
    /// # Errors
    /// The first attachment that is not possible any longer; the others are processed nevertheless.
    pub async fn sync_attachments(&self, node: NodeId, wanted: &[AttachRequest]) -> Result<(), AttachError> {
        let state = self.read().await?;
        let known: BTreeSet<(ContainerId, String)> =
            wanted.iter().map(|request| (request.container, request.network.clone())).collect();
        for NodeAttachment { task, network, attached } in attachments_on(&state, node) {
            if !known.contains(&(attached.container, network.to_string())) {
                self.remove_attachment(task).await?;
            }
        }
        let mut result = Ok(());
        for request in wanted {
            let network = request.network.parse::<NetworkId>().ok();
            let synced = match network.and_then(|network| find_attachment(&state, request, network)) {
                Some(found) => self.rename_attachment(&state, found, request).await.map_err(AttachError::from),
                None => self.attach(request).await.map(drop),
            };
            result = result.and(synced);
        }
        result
    }

    /// Updates the names of an attachment to the present ones of its container.
    async fn rename_attachment(
        &self,
        state: &State,
        task: TaskRef,
        request: &AttachRequest,
    ) -> Result<(), ControlError> {
        let has_others = |known: &Arc<Attached>| (&known.name, &known.aliases) != (&request.name, &request.aliases);
        if !state.attached(task.handle()).is_some_and(has_others) {
            return Ok(());
        }
        let name = request.name.clone();
        let aliases = request.aliases.clone();
        let change = Change::RenameAttached { task, name, aliases };
        match self.parts.proposer.propose(Group::of(change)).await.map_err(from_proposal)? {
            Outcome::Applied { .. } => Ok(()),
            Outcome::Refused(refusal) => Err(refusal::to_control_error(refusal)),
        }
    }

    /// Removes an attachment. Its addresses are free when this returns.
    async fn remove_attachment(&self, task: TaskRef) -> Result<(), ControlError> {
        for _ in 0..TRIES {
            let state = self.local_state();
            let Some(row) = state.row(task).filter(|row| !row.is_dead()) else { return Ok(()) };
            let change = match row.state {
                TaskState::New => Change::Desire { task, if_version: row.version, to: TaskState::Remove },
                _ => Change::Status { task, state: TaskState::Shutdown, at_ms: state.now().0, exit: None },
            };
            self.parts.proposer.propose(Group::of(change)).await.map_err(from_proposal)?;
        }
        Err(ControlError::FailedPrecondition(
            "the container's attachment to the network changes too often: try again".into(),
        ))
    }
}

struct NodeAttachment<'a> {
    task: TaskRef,
    network: NetworkId,
    attached: &'a Arc<Attached>,
}

/// Attachments that containers of a node have or wait for.
fn attachments_on(state: &State, node: NodeId) -> impl Iterator<Item = NodeAttachment<'_>> {
    let rows = state.nodes().reference(node).into_iter().flat_map(|node| state.rows_on_node(node));
    let is_live = |(_, row): &(u32, &TaskRow)| row.service.is_none() && !row.is_dead();
    rows.filter(is_live).filter_map(|(handle, row)| {
        let attached = state.attached(handle)?;
        let network = state.networks().lookup(attached.network)?.id;
        Some(NodeAttachment { task: row.reference(handle), network, attached })
    })
}

/// A network of a Compose project is open to plain containers, as its bridge was. Not on workers: they could then join
/// the networks of tasks that they do not run.
fn may_attach(state: &State, network: &Network, node: NodeId) -> bool {
    let is_of_project = |stack: &String| {
        state.services().values().filter_map(|one| ComposeService::of(&one.spec)).any(|one| one.project == stack)
    };
    network.spec.attachable
        || (state.managers().any(|manager| manager.id == node)
            && network.spec.annotations.labels.get(STACK_LABEL).is_some_and(is_of_project))
}

fn find_attachment(state: &State, request: &AttachRequest, network: NetworkId) -> Option<TaskRef> {
    let is_same = |of: NetworkId, attached: &Attached| of == network && attached.container == request.container;
    attachments_on(state, request.node).find(|one| is_same(one.network, one.attached)).map(|one| one.task)
}
