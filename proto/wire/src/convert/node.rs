//! Nodes.

use skep_proto::model::listener::Listener;
use skep_proto::model::node::{Departure, ManagerMembership, NodeHealth, NodeProblem, NodeTrust, WireGuard};
use skep_proto::model::{Availability, Node, NodeDescription, NodeRole, NodeSpec, NodeState};

use super::DecodeError;
use super::error::At;
use super::field::{Field, choice, record};
use crate::objects as wire;

choice!(Departure { Restart, Shutdown });
record!(Node { id, meta, spec, index, description, state, message, address, manager });
record!(NodeSpec { annotations, role, availability });
choice!(NodeRole { Worker, Manager });
choice!(Availability { Active, Pause, Drain });
choice!(NodeState { Unknown, Down, Ready, Disconnected });
record!(NodeDescription {
    hostname,
    platform,
    nano_cpus,
    memory,
    generic,
    engine_version,
    engine_labels,
    plugins,
    data_path,
    named_generic,
    trust,
    volumes,
    wireguard,
    ipv4_only,
    local_volumes,
    cluster_version,
    health,
    empty_volumes,
    transfers,
    volume_epochs,
    volume_labels,
    gateway_error,
    listeners,
    departure,
    boot,
    networks,
});
record!(Listener { protocol, port, address, program });
record!(NodeHealth { problems, disk_full, certificate_expires, unready, host_answers, used_memory_percent });
record!(NodeProblem { check, failed, seen, advice, peers });
record!(WireGuard { port, key, next });
record!(NodeTrust { roots, issuer });
record!(ManagerMembership { raft_id, address });

/// A plug-in: (type, name).
impl Field<wire::Plugin> for (String, String) {
    fn to_wire(&self) -> wire::Plugin {
        wire::Plugin { kind: self.0.clone(), name: self.1.clone() }
    }
    fn from_wire(wire: wire::Plugin) -> Result<Self, DecodeError> {
        Ok((String::from_wire(wire.kind).at("kind")?, String::from_wire(wire.name).at("name")?))
    }
}
