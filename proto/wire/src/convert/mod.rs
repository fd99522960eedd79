//! Conversion between the model and messages.
//!
//! [`encode`] and [`decode`] convert whole objects to bytes and back; `From<&Model>` and `TryFrom<Message>` do the same
//! for messages. Decoding validates everything: sizes, enums, lengths and required fields. An error contains the path
//! of the field. Absent fields stay absent, and equal objects have equal bytes.
//!
//! An older release drops fields that it does not know. So a new field is written only after every manager supports it
//! (the cluster's `format`).

mod cluster;
mod common;
mod container;
mod document;
mod error;
mod field;
mod gateway;
mod network;
mod node;
mod pod;
mod port;
mod protection;
mod secret;
mod service;
mod session;
mod status;
mod task;
mod values;
mod view;
mod volume;

#[cfg(test)]
mod strategies;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use prost::Message;

pub use error::{DecodeError, FieldError};
pub use session::{Assembler, PART_BYTES, encode_change, into_messages, into_parts};
pub use status::{decode_pod_status, decode_reason, encode_code};
pub use values::{decode_values, encode_values};

use crate::{objects, session as session_wire};
use skep_proto::model::gateway::{GatewayReport, GatewayRequest};
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::session::{AgentMessage, AssignedSpec, AssignedTask, ManagerPeer, StatusReport};
use skep_proto::model::status::{PodStatus, Reason};
use skep_proto::model::transfer::VolumeOrders;
use skep_proto::model::view::{EndpointView, OverlayNetwork, Peer, ServiceView};
use skep_proto::model::{
    Cluster, ClusterSpec, ClusterVolume, Config, Document, Network, Node, NodeDescription, NodeSpec, Secret, Service,
    ServiceSpec, TaskSpec,
};

/// A model value with its own message, which can be stored or sent by itself.
pub trait WireForm: Sized {
    type Message: Message + Default + for<'a> From<&'a Self> + TryInto<Self, Error = DecodeError>;
    /// Name of the kind, for errors.
    const KIND: &'static str;
    /// Limit on the encoded size in bytes.
    const MAX_BYTES: usize;
}

pub fn encode<T: WireForm>(value: &T) -> Bytes {
    T::Message::from(value).encode_to_vec().into()
}

/// Fails if the bytes exceed the limit, cannot be parsed, or a field is invalid.
pub fn decode<T: WireForm>(bytes: &[u8]) -> Result<T, DecodeError> {
    if bytes.len() > T::MAX_BYTES {
        return Err(DecodeError::TooLarge { kind: T::KIND, bytes: bytes.len(), limit: T::MAX_BYTES });
    }
    T::Message::decode(bytes).map_err(|source| DecodeError::Malformed { kind: T::KIND, source })?.try_into()
}

/// Adds the author of a change to an encoded object, which stays the same object.
pub fn with_author(object: &[u8], author: &str) -> Bytes {
    let authorship = objects::Authorship { author: author.to_owned() };
    let mut extended = Vec::with_capacity(object.len() + authorship.encoded_len());
    extended.extend_from_slice(object);
    authorship.encode(&mut extended).expect("a vector grows as needed");
    extended.into()
}

/// The author that [`with_author`] added; empty without one.
pub fn author(object: &[u8]) -> String {
    objects::Authorship::decode(object).map(|found| found.author).unwrap_or_default()
}

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

macro_rules! wire_form {
    ($($name:ident as $module:ident, $kind:literal, $max:expr;)+) => {$(
        impl WireForm for $name {
            type Message = $module::$name;
            const KIND: &'static str = $kind;
            const MAX_BYTES: usize = $max;
        }
    )+};
}

wire_form! {
    Service as objects, "service", 2 * MIB;
    ServiceSpec as objects, "service spec", MIB;
    TaskSpec as objects, "task spec", MIB;
    Node as objects, "node", MIB;
    NodeSpec as objects, "node spec", MIB;
    NodeDescription as objects, "node description", MIB;
    Network as objects, "network", MIB;
    Cluster as objects, "cluster", MIB;
    ClusterSpec as objects, "cluster spec", MIB;
    Secret as objects, "secret", MIB;
    Config as objects, "config", 2 * MIB;
    Document as objects, "document", 2 * MIB;
    VolumeOrders as objects, "orders for volumes", 4 * MIB;
    ClusterVolume as objects, "volume", MIB;
    Reason as objects, "reason", 5 * KIB;
    PodStatus as objects, "status of a pod", 8 * KIB;
    AgentMessage as session_wire, "message of an agent", 4 * MIB;
    AssignedSpec as session_wire, "assigned spec", 2 * MIB;
    AssignedTask as session_wire, "assigned task", MIB;
    StatusReport as session_wire, "status report", MIB;
    ManagerPeer as session_wire, "manager", MIB;
    Peer as session_wire, "peer", MIB;
    OverlayNetwork as session_wire, "overlay network", MIB;
    ServiceView as session_wire, "service view", MIB;
    EndpointView as session_wire, "endpoint view", MIB;
    Namespace as session_wire, "namespace", 2 * MIB;
    GatewayRequest as session_wire, "request to the gateway", 512 * MIB;
    GatewayReport as session_wire, "report of the gateway", 64 * MIB;
}
