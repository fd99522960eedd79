//! Messages of a session.
//!
//! The size of an assignment set is unlimited, but that of a message is not: [`into_messages`] splits a set, and
//! [`Assembler`] joins the parts. A node must accept whatever the managers have accepted and assigned to it.

use bytes::Bytes;
use prost::Message as _;
use skep_proto::model::awaited_ports::AwaitedPorts;

use super::DecodeError;
use super::error::{At, FieldError};
use super::field::{Field, MAX_ITEMS, at_most, message, record, required};
use crate::session as wire;
use crate::session::agent_message::Message as FromAgent;
use crate::session::assignment_change::Change;
use crate::session::manager_message::Message as FromManager;
use skep_proto::model::document::DOCUMENT_BYTES;
use skep_proto::model::gateway::{GatewayReport, GatewayRequest};
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::secret::SecretData;
use skep_proto::model::session::{
    AgentMessage, AssignedFile, AssignedSpec, AssignedTask, AssignmentChange, Assignments, FileContent, FileId, Hello,
    ManagerMessage, ManagerPeer, OpenStream, Position, SpecKey, StatusReport, TaskVitals, Welcome,
};
use skep_proto::model::{NodeRole, Timestamp};

/// Size in bytes at which a part of an assignment set ends. A larger change gets a part of its own; gRPC's limit is 4
/// MiB. A connection's buffer keeps the size of its largest message, and a manager has thousands of connections.
pub const PART_BYTES: usize = 4 * 1024;
/// Positions in one part.
const PART_POSITIONS: usize = 128;

record!(Hello { description, last_index, instance, positions });
record!(Position { service, digest });
record!(StatusReport { task, status, vitals, mesh, unready });
record!(TaskVitals { pid, container, health });
record!(Welcome { session, heartbeat, index, data_path_port, mesh_removed, infra });
record!(ManagerPeer { node, address });
record!(OpenStream { manager, nonce });
record!(GatewayRequest { sequence, complete, changes, endpoints, removed_endpoints, retire, stop });
record!(GatewayReport { sequence, busy, routes });
record!(SpecKey { service, version });
record!(AssignedSpec { key, service_name, service_labels, task, ports });
record!(AssignedFile { id, content });
record!(AssignedTask {
    id,
    spec,
    slot,
    desired,
    observed,
    attachments,
    pod,
    recorded_volumes,
    awaited,
    owns_names,
    distrusts_images
});
record!(AwaitedPorts { ports, timeout, published, pages });

impl From<&AgentMessage> for wire::AgentMessage {
    fn from(value: &AgentMessage) -> Self {
        let message = match value {
            AgentMessage::Hello(hello) => FromAgent::Hello(hello.into()),
            AgentMessage::Heartbeat { at } => FromAgent::Heartbeat(wire::Heartbeat { at: at.0 }),
            AgentMessage::Statuses(reports) => FromAgent::Statuses(wire::Statuses { reports: reports.to_wire() }),
            AgentMessage::Describe(description) => FromAgent::Describe(description.into()),
            AgentMessage::Leaving => FromAgent::Leaving(wire::Leaving {}),
            AgentMessage::Applied { sets, busy } => {
                FromAgent::Applied(wire::Applied { sets: *sets, busy: busy.to_wire() })
            }
            AgentMessage::Usage(usage) => FromAgent::Usage(usage.into()),
        };
        Self { message: Some(message) }
    }
}

impl TryFrom<wire::AgentMessage> for AgentMessage {
    type Error = DecodeError;
    fn try_from(message: wire::AgentMessage) -> Result<Self, DecodeError> {
        Ok(match required(message.message)? {
            FromAgent::Hello(hello) => Self::Hello(hello.try_into().at("hello")?),
            FromAgent::Heartbeat(wire::Heartbeat { at }) => Self::Heartbeat { at: Timestamp(at) },
            FromAgent::Statuses(statuses) => Self::Statuses(Vec::from_wire(statuses.reports).at("statuses")?),
            FromAgent::Describe(description) => Self::Describe(description.try_into().at("describe")?),
            FromAgent::Leaving(wire::Leaving {}) => Self::Leaving,
            FromAgent::Applied(wire::Applied { sets, busy }) => {
                Self::Applied { sets, busy: Vec::from_wire(busy).at("busy")? }
            }
            FromAgent::Usage(usage) => Self::Usage(usage.try_into().at("usage")?),
        })
    }
}

impl From<&AssignmentChange> for wire::AssignmentChange {
    fn from(value: &AssignmentChange) -> Self {
        let change = match value {
            AssignmentChange::PutSpec(spec) => Change::PutSpec(spec.as_ref().into()),
            AssignmentChange::PutTask(task) => Change::PutTask(task.into()),
            AssignmentChange::RemoveTask(id) => Change::RemoveTask(id.to_wire()),
            AssignmentChange::PutPeer(peer) => Change::PutPeer(peer.into()),
            AssignmentChange::RemovePeer(id) => Change::RemovePeer(id.to_wire()),
            AssignmentChange::PutNetwork(network) => Change::PutNetwork(network.into()),
            AssignmentChange::RemoveNetwork(id) => Change::RemoveNetwork(id.to_wire()),
            AssignmentChange::PutService(service) => Change::PutService(service.into()),
            AssignmentChange::RemoveService(id) => Change::RemoveService(id.to_wire()),
            AssignmentChange::PutEndpoint(endpoint) => Change::PutEndpoint(endpoint.into()),
            AssignmentChange::RemoveEndpoint(id) => Change::RemoveEndpoint(id.to_wire()),
            AssignmentChange::PutFile(file) => Change::PutFile(file.into()),
            AssignmentChange::RemoveFile(id) => Change::RemoveFile(id.into()),
            AssignmentChange::SetVolumes(all) => Change::SetVolumes((&**all).into()),
            AssignmentChange::Gateway(change) => Change::Gateway(change.into()),
            AssignmentChange::PutNamespace(namespace) => Change::PutNamespace((&**namespace).into()),
            AssignmentChange::RemoveNamespace(name) => Change::RemoveNamespace(name.clone()),
        };
        Self { change: Some(change) }
    }
}

impl TryFrom<wire::AssignmentChange> for AssignmentChange {
    type Error = DecodeError;
    fn try_from(message: wire::AssignmentChange) -> Result<Self, DecodeError> {
        Ok(match required(message.change)? {
            Change::PutSpec(spec) => Self::PutSpec(Field::from_wire(spec).at("put_spec")?),
            Change::PutTask(task) => Self::PutTask(task.try_into().at("put_task")?),
            Change::RemoveTask(id) => Self::RemoveTask(Field::from_wire(id).at("remove_task")?),
            Change::PutPeer(peer) => Self::PutPeer(peer.try_into().at("put_peer")?),
            Change::RemovePeer(id) => Self::RemovePeer(Field::from_wire(id).at("remove_peer")?),
            Change::PutNetwork(network) => Self::PutNetwork(network.try_into().at("put_network")?),
            Change::RemoveNetwork(id) => Self::RemoveNetwork(Field::from_wire(id).at("remove_network")?),
            Change::PutService(service) => Self::PutService(service.try_into().at("put_service")?),
            Change::RemoveService(id) => Self::RemoveService(Field::from_wire(id).at("remove_service")?),
            Change::PutEndpoint(endpoint) => Self::PutEndpoint(endpoint.try_into().at("put_endpoint")?),
            Change::RemoveEndpoint(id) => Self::RemoveEndpoint(Field::from_wire(id).at("remove_endpoint")?),
            Change::PutFile(file) => Self::PutFile(file.try_into().at("put_file")?),
            Change::RemoveFile(id) => Self::RemoveFile(id.try_into().at("remove_file")?),
            Change::SetVolumes(all) => Self::SetVolumes(Field::from_wire(all).at("set_volumes")?),
            Change::Gateway(change) => Self::Gateway(change.try_into().at("gateway")?),
            Change::PutNamespace(namespace) => {
                Self::PutNamespace(Namespace::try_from(namespace).at("put_namespace")?.into())
            }
            Change::RemoveNamespace(name) => Self::RemoveNamespace(Field::from_wire(name).at("remove_namespace")?),
        })
    }
}

message!(AssignmentChange);

impl From<&FileContent> for wire::FileContent {
    fn from(value: &FileContent) -> Self {
        Self { data: value.data.to_wire(), template: value.template }
    }
}

/// A ConfigMap may be larger than a config.
impl TryFrom<wire::FileContent> for FileContent {
    type Error = DecodeError;
    fn try_from(message: wire::FileContent) -> Result<Self, DecodeError> {
        let data = required(message.data).at("data")?.value;
        at_most(data.len(), DOCUMENT_BYTES, "bytes").at("data")?;
        Ok(Self { data: SecretData(data), template: message.template })
    }
}

message!(FileContent);

impl From<&FileId> for wire::FileId {
    fn from(value: &FileId) -> Self {
        let id = match value {
            FileId::Secret(id) => wire::file_id::Id::Secret(id.to_wire()),
            FileId::Config(id) => wire::file_id::Id::Config(id.to_wire()),
            FileId::Data(id) => wire::file_id::Id::Data(id.to_wire()),
            FileId::Identity(id) => wire::file_id::Id::Identity(id.to_wire()),
        };
        Self { id: Some(id) }
    }
}

impl TryFrom<wire::FileId> for FileId {
    type Error = DecodeError;
    fn try_from(message: wire::FileId) -> Result<Self, DecodeError> {
        Ok(match required(message.id)? {
            wire::file_id::Id::Secret(id) => Self::Secret(Field::from_wire(id).at("secret")?),
            wire::file_id::Id::Config(id) => Self::Config(Field::from_wire(id).at("config")?),
            wire::file_id::Id::Data(id) => Self::Data(Field::from_wire(id).at("data")?),
            wire::file_id::Id::Identity(id) => Self::Identity(Field::from_wire(id).at("identity")?),
        })
    }
}

message!(FileId);

/// Converts a message to one or, for a large assignment set, several messages, which must be sent in this order without
/// others in between.
pub fn into_messages(message: &ManagerMessage) -> Vec<wire::ManagerMessage> {
    let one = match message {
        ManagerMessage::Assignments(set) => return into_parts(set, Vec::new()),
        ManagerMessage::Welcome(welcome) => FromManager::Welcome(welcome.into()),
        ManagerMessage::Managers(peers) => FromManager::Managers(wire::Managers { peers: peers.to_wire() }),
        ManagerMessage::OpenStream(open) => FromManager::OpenStream(open.into()),
        ManagerMessage::RenewCertificate { role } => {
            FromManager::RenewCertificate(wire::RenewCertificate { role: role.to_wire() })
        }
        ManagerMessage::Redirect { to } => {
            FromManager::Redirect(wire::Redirect { to: to.to_wire(), dismissal: String::new() })
        }
        ManagerMessage::Dismissed { reason } => {
            FromManager::Redirect(wire::Redirect { dismissal: reason.clone(), ..wire::Redirect::default() })
        }
        ManagerMessage::KeyKnown { key } => FromManager::KeyKnown(wire::KeyKnown { key: key.to_wire() }),
        ManagerMessage::Refused { reason } => FromManager::Refused(reason.clone()),
    };
    vec![wire::ManagerMessage { message: Some(one) }]
}

/// A change as it stands in a set.
pub fn encode_change(change: &AssignmentChange) -> Bytes {
    wire::AssignmentChange::from(change).encode_to_vec().into()
}

fn decode_change(bytes: Bytes) -> Result<AssignmentChange, DecodeError> {
    let malformed = |source| DecodeError::Malformed { kind: "change of assignments", source };
    wire::AssignmentChange::decode(bytes).map_err(malformed)?.try_into()
}

/// The messages of a set that begins with the changes `encoded`, which are from [`encode_change`].
pub fn into_parts(set: &Assignments, encoded: Vec<Bytes>) -> Vec<wire::ManagerMessage> {
    let Assignments { index, complete, prune_specs, .. } = *set;
    let empty = wire::Assignments { index, complete, more: true, prune_specs, ..Default::default() };
    let mut parts = Vec::new();
    let mut current = empty.clone();
    let mut bytes = 0;
    for change in encoded.into_iter().chain(set.changes.iter().map(encode_change)) {
        if !current.changes.is_empty() && bytes + change.len() > PART_BYTES {
            parts.push(std::mem::replace(&mut current, empty.clone()));
            bytes = 0;
        }
        bytes += change.len();
        current.changes.push(change);
    }
    let mut positions = set.positions.iter().map(Into::into);
    let mut kept = set.kept.iter().map(Into::into);
    loop {
        current.positions = positions.by_ref().take(PART_POSITIONS).collect();
        current.kept = kept.by_ref().take(PART_POSITIONS).collect();
        current.more = positions.len() + kept.len() > 0;
        parts.push(std::mem::replace(&mut current, empty.clone()));
        if positions.len() + kept.len() == 0 {
            break;
        }
    }
    parts.into_iter().map(|part| wire::ManagerMessage { message: Some(FromManager::Assignments(part)) }).collect()
}

/// Joins the parts from [`into_messages`]. Each session needs its own.
#[derive(Debug, Default)]
pub struct Assembler {
    pending: Option<Assignments>,
}

impl Assembler {
    /// Adds the session's next message; returns the complete message, or `None` while parts are missing.
    ///
    /// # Errors
    /// When the message is invalid, or does not continue the current set. The session must then end.
    pub fn push(&mut self, message: wire::ManagerMessage) -> Result<Option<ManagerMessage>, DecodeError> {
        Ok(Some(match required(message.message)? {
            FromManager::Assignments(part) => return self.join(part).at("assignments"),
            _ if self.pending.is_some() => return Err(FieldError::Interrupted.into()).at("assignments"),
            FromManager::Welcome(welcome) => ManagerMessage::Welcome(welcome.try_into().at("welcome")?),
            FromManager::Managers(managers) => ManagerMessage::Managers(Vec::from_wire(managers.peers).at("managers")?),
            FromManager::OpenStream(open) => ManagerMessage::OpenStream(open.try_into().at("open_stream")?),
            FromManager::RenewCertificate(renew) => {
                let role = NodeRole::from_wire(renew.role).at("renew_certificate.role")?;
                ManagerMessage::RenewCertificate { role }
            }
            FromManager::Redirect(wire::Redirect { dismissal, .. }) if !dismissal.is_empty() => {
                ManagerMessage::Dismissed { reason: Field::from_wire(dismissal).at("redirect.dismissal")? }
            }
            FromManager::Redirect(redirect) => {
                ManagerMessage::Redirect { to: Field::from_wire(redirect.to).at("redirect.to")? }
            }
            FromManager::KeyKnown(known) => {
                ManagerMessage::KeyKnown { key: Field::from_wire(known.key).at("key_known.key")? }
            }
            FromManager::Refused(reason) => ManagerMessage::Refused { reason: Field::from_wire(reason).at("refused")? },
        }))
    }

    fn join(&mut self, part: wire::Assignments) -> Result<Option<ManagerMessage>, DecodeError> {
        let wire::Assignments { index, complete, prune_specs, .. } = part;
        let first = || Assignments { index, complete, prune_specs, ..Assignments::default() };
        let mut set = self.pending.take().unwrap_or_else(first);
        if (set.index, set.complete) != (index, complete) {
            return Err(FieldError::Interrupted.into());
        }
        at_most(part.changes.len(), MAX_ITEMS, "items").at("changes")?;
        for change in part.changes {
            set.changes.push(decode_change(change).at("changes")?);
        }
        set.positions.extend::<Vec<Position>>(Vec::from_wire(part.positions).at("positions")?);
        set.kept.extend::<Vec<Position>>(Vec::from_wire(part.kept).at("kept")?);
        if part.more {
            self.pending = Some(set);
            return Ok(None);
        }
        Ok(Some(ManagerMessage::Assignments(set)))
    }
}
