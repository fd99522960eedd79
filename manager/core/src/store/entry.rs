//! Entries of the Raft log: groups of changes, and the outcome of each group.
//!
//! An entry is encoded as a format byte followed by postcard. Postcard data does not describe itself, so **variants of
//! [`Change`] are only appended and never altered**. Whole objects change with every release, so they are protobuf
//! inside [`Change::Put`]. An entry that this build cannot read stops the node, because skipping it would make replicas
//! diverge.

use std::net::{IpAddr, Ipv6Addr};

use bytes::Bytes;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use skep_proto::model::{NodeId, TaskId, TaskState};

use super::refs::{NetworkRef, NodeRef, ServiceRef, TaskRef};
use super::row::{Attached, HostPort};
use super::status::{Codes, Explanation};
use super::table::{Object, RawId};

/// The latest entry format that this build can read.
pub const FORMAT: u8 = 1;

/// An encoded entry should have fewer bytes than this: beyond it, a proposer begins the next entry.
pub const MAX_ENTRY_BYTES: usize = 256 * 1024;

/// Most changes that an entry should contain.
pub const MAX_ENTRY_CHANGES: usize = 500;

/// A bounded batch of changes: the unit of replication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's cluster time, in milliseconds since the epoch. The state's time never goes back.
    pub at_ms: u64,
    /// The manager that proposed it; all zero before the first node exists.
    pub proposer: NodeId,
    /// Applied in this order. Each group is applied completely or not at all.
    pub groups: Vec<Group>,
}

/// Changes that are applied or refused together. A refused group does not affect the rest of its entry.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Group {
    /// Identifies a client's request. If it is proposed again within ten minutes, the first outcome is returned.
    pub request: Option<u128>,
    pub changes: Vec<Change>,
}

impl Group {
    pub fn of(change: Change) -> Self {
        Self { request: None, changes: vec![change] }
    }
}

impl From<Vec<Change>> for Group {
    fn from(changes: Vec<Change>) -> Self {
        Self { request: None, changes }
    }
}

/// Name of the routing mesh that every cluster has from the start.
pub const INGRESS: &str = "ingress";

/// Kinds of whole objects. Append only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    Cluster,
    Node,
    Service,
    Network,
    Secret,
    Config,
    Document,
    ClusterVolume,
}

impl Kind {
    /// Docker's word for it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Node => "node",
            Self::Service => "service",
            Self::Network => "network",
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Document => "document",
            Self::ClusterVolume => "volume",
        }
    }
}

/// One change of the state. Append only; see the module's docs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Creates a task of a service.
    CreateTask {
        /// Chosen at random by the proposer.
        id: TaskId,
        service: ServiceRef,
        /// Version of the spec that the task is created from. The store must still have that version.
        spec_version: u64,
        /// Slot from 1; 0 for a task of a global service.
        slot: u32,
        /// The node of a task of a global service; for `None` the scheduler chooses it.
        node: Option<NodeRef>,
        /// Ready or running.
        desired: TaskState,
        /// If the desired state is ready: when it becomes running, in milliseconds since the epoch. 0 if the task waits
        /// for another condition.
        start_ms: u64,
        /// Restarts that count against the policy's limit, oldest first.
        restarts: Vec<u64>,
        /// The newest task of its slot that the proposer saw. Refused if there is a newer one.
        after: Option<TaskRef>,
    },
    /// Adds the addresses of a new task, which becomes pending.
    Allocate {
        task: TaskRef,
        /// The version that the decision is based on. Refused if the task has changed since.
        if_version: u64,
        /// Addresses with prefix length, by network, in the order of the spec.
        addresses: Vec<(NetworkRef, Vec<IpNet>)>,
    },
    /// Assigns a node to a pending task. Refused if the task no longer fits there.
    Assign { task: TaskRef, if_version: u64, node: NodeRef },
    /// An observed state without text. An outdated state is ignored, not refused.
    Status {
        task: TaskRef,
        state: TaskState,
        /// By the node's clock.
        at_ms: u64,
        /// Exit code, if the task has ended.
        exit: Option<i32>,
    },
    /// An observed state with text or ports. An outdated state is ignored, not refused.
    Report {
        task: TaskRef,
        state: TaskState,
        /// By the node's clock.
        at_ms: u64,
        /// Exit code, if the task has ended.
        exit: Option<i32>,
        /// Empty for the usual text of the state.
        message: String,
        error: String,
        /// Ports that the task publishes on its node.
        host_ports: Vec<HostPort>,
    },
    /// Changes the desired state of a task, which only moves forward.
    Desire {
        task: TaskRef,
        if_version: u64,
        /// Running, shutdown or remove.
        to: TaskState,
    },
    /// Deletes a dead task.
    DeleteTask { task: TaskRef, if_version: u64 },
    /// Explains why tasks of a spec wait. The text is shown as their error; an empty text deletes it.
    Explain { service: ServiceRef, spec_version: u64, text: String },
    /// Explains why a single task waits. An empty text deletes the explanation.
    ExplainTask { task: TaskRef, if_version: u64, text: String },
    /// Creates or changes a whole object. `apply` sets version, times, `spec_version`, and the `index` of a new node.
    Put {
        kind: Kind,
        id: u128,
        /// The version that the change is based on; 0 to create the object.
        if_version: u64,
        /// The object as protobuf.
        #[serde(with = "raw_bytes")]
        bytes: Bytes,
    },
    /// Deletes a whole object.
    Delete {
        kind: Kind,
        id: u128,
        /// The version that the change is based on; 0 for any.
        if_version: u64,
    },
    /// Sets the address at which a task's node reaches it for the routing mesh. Ignored if the task has ended.
    Mesh { task: TaskRef, address: Option<IpAddr> },
    /// Creates a task without a service, which represents the attachment of a plain container to a network. It runs as
    /// soon as the allocator has allocated its address, because nothing has to be scheduled or started.
    Attach {
        /// Chosen at random by the proposer.
        id: TaskId,
        node: NodeRef,
        attached: Attached,
    },
    /// Changes the names of a plain container's attachment, after the container was renamed. Ignored if it was removed.
    RenameAttached {
        /// The attachment.
        task: TaskRef,
        name: String,
        /// Further names on the network.
        aliases: Vec<String>,
    },
    /// Like [`Change::Attach`], for a container that requests an IPv6 address.
    AttachAt {
        /// Chosen at random by the proposer.
        id: TaskId,
        node: NodeRef,
        attached: Attached,
        address6: Ipv6Addr,
    },
    /// [`Change::Report`] with codes. See [`super::State::report_status`].
    CodedReport {
        task: TaskRef,
        state: TaskState,
        at_ms: u64,
        exit: Option<i32>,
        message: String,
        error: String,
        host_ports: Vec<HostPort>,
        codes: Box<Codes>,
    },
    /// [`Change::Explain`] with a code. See [`super::State::explain_spec`].
    CodedExplain { service: ServiceRef, spec_version: u64, explanation: Explanation },
    /// [`Change::ExplainTask`] with a code. See [`super::State::explain_task`].
    CodedExplainTask { task: TaskRef, if_version: u64, explanation: Explanation },
}

impl Change {
    /// Bytes that it takes in an entry.
    pub fn encoded_len(&self) -> usize {
        postcard::serialized_size(self).expect("counting cannot fail and every type has a known length")
    }

    /// Creates an object.
    pub fn create<T: Object>(object: &T) -> Self {
        let RawId(id) = object.id().into();
        Self::Put { kind: T::KIND, id, if_version: 0, bytes: object.encode() }
    }

    /// Changes an object. Refused if it has changed since `object` was read.
    pub fn update<T: Object>(object: &T) -> Self {
        let RawId(id) = object.id().into();
        Self::Put { kind: T::KIND, id, if_version: object.meta().version.0, bytes: object.encode() }
    }

    /// Deletes an object. Refused if it has changed since `object` was read.
    pub fn delete<T: Object>(object: &T) -> Self {
        let RawId(id) = object.id().into();
        Self::Delete { kind: T::KIND, id, if_version: object.meta().version.0 }
    }
}

/// The result of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// All changes were applied.
    Applied {
        /// Index of the entry, which is the new version of everything that the group changed.
        version: u64,
        /// The created tasks, in order.
        created: Vec<TaskRef>,
    },
    /// Nothing was changed.
    Refused(Refusal),
}

/// Why a group was refused, with everything that the API needs for Docker's error text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// Another object of this kind has the name.
    #[error("{} {name} already exists", kind.as_str())]
    NameConflict {
        kind: Kind,
        name: String,
        /// Id of the object that has the name.
        id: u128,
    },
    #[error("a {} with this id already exists", kind.as_str())]
    Exists { kind: Kind, id: u128 },
    #[error("update out of sequence: the {} is at version {current}, the request names {given}", kind.as_str())]
    OutOfSequence {
        kind: Kind,
        id: u128,
        current: u64,
        /// The version that the request is based on.
        given: u64,
    },
    #[error("{} {} not found", kind.as_str(), skep_proto::model::ServiceId(*id))]
    NotFound { kind: Kind, id: u128 },
    #[error("{} {name} is in use by {}", kind.as_str(), by.join(", "))]
    InUse {
        kind: Kind,
        name: String,
        /// Names of services, or ids of tasks, that use the object.
        by: Vec<String>,
    },
    #[error("port '{port}' is already in use by service '{service}' ({}) as {}",
        skep_proto::model::ServiceId(*id), if *ingress { "an ingress port" } else { "a host-published port" })]
    PortInUse {
        port: u16,
        /// Name of the service that has the port.
        service: String,
        id: u128,
        /// Whether the service publishes the port in the routing mesh, rather than on the nodes of its tasks.
        ingress: bool,
    },
    #[error("address {address} of network {network} is in use")]
    AddressInUse { network: String, address: IpAddr },
    #[error("subnet {subnet} overlaps {with} of network {network}")]
    SubnetOverlap {
        /// The requested subnet.
        subnet: IpNet,
        /// The subnet that is in use.
        with: IpNet,
        network: String,
    },
    #[error("VXLAN identifier {vni} is in use by network {network}")]
    VniInUse { vni: u32, network: String },
    #[error("the task was deleted")]
    TaskGone,
    /// The task changed since it was read, or its state does not allow the change.
    #[error("the task changed since it was read (version {current})")]
    TaskChanged { current: u64 },
    /// Another task was created in the slot since it was read.
    #[error("a newer task exists in slot {slot}")]
    SlotTaken {
        /// 0 for a global service.
        slot: u32,
    },
    #[error("the service or this version of its spec no longer exists")]
    SpecGone,
    #[error("the node cannot take the task: {reason}")]
    NodeRefuses { reason: NodeReason },
    /// The change is inconsistent, or breaks a rule that has no variant of its own, such as that a route has one owner.
    #[error("the change is not valid: {reason}")]
    Invalid { reason: String },
    /// swarmkit's text.
    #[error("attempting to demote the last manager of the swarm")]
    LastManager,
    /// A port is to be published in the routing mesh, which was removed. swarmkit's text.
    #[error("service needs ingress network, but no ingress network is present")]
    NoIngress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum NodeReason {
    #[error("it was removed")]
    Gone,
    #[error("it is not available")]
    Unavailable,
    #[error("insufficient resources")]
    Resources,
    #[error("host-mode port already in use")]
    HostPort,
}

/// An entry cannot be read. The node must stop, because its software is older than the cluster's format.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("the log entry is empty")]
    Empty,
    /// It was written by a newer release.
    #[error("the log entry has format {found}, this release reads up to {FORMAT}: upgrade this manager")]
    Format { found: u8 },
    #[error("the log entry cannot be decoded")]
    Malformed(#[from] postcard::DeserializerError<postcard::UnexpectedEnd, !>),
}

impl Entry {
    pub fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        postcard::to_extend(self, &mut out).expect("writing to memory cannot fail and every type has a known length");
        out.into()
    }

    /// Decodes an entry.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        match bytes.split_first() {
            None => Err(DecodeError::Empty),
            Some((&FORMAT, rest)) => Ok(postcard::from_bytes(rest)?),
            Some((&found, _)) => Err(DecodeError::Format { found }),
        }
    }
}

/// Serialises `Bytes` as bytes, not as a sequence of numbers. The crate's own serde support would need another feature.
mod raw_bytes {
    use std::fmt;

    use bytes::Bytes;
    use serde::de::{Deserializer, Error, Visitor};
    use serde::ser::Serializer;

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        struct Raw;
        impl Visitor<'_> for Raw {
            type Value = Bytes;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }
            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
                Ok(Bytes::copy_from_slice(bytes))
            }
        }
        deserializer.deserialize_bytes(Raw)
    }
}
