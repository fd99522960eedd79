//! Conversion of nodes.

use skep_backend::swarm::NodeStatus;
use skep_proto::model::annotations::Annotations;
use skep_proto::model::node::{Availability, NodeDescription, NodeRole, NodeSpec, NodeState};

use super::{cluster, service};
use crate::RequestError;
use crate::types::service::{GenericResource, NamedResource, Platform};
use crate::types::swarm as json;

///
/// # Errors
/// 400 for unknown roles and availabilities.
pub fn read(spec: json::NodeSpec) -> Result<NodeSpec, RequestError> {
    Ok(NodeSpec {
        role: match spec.role.to_lowercase().as_str() {
            "worker" => NodeRole::Worker,
            "manager" => NodeRole::Manager,
            _ => return Err(RequestError::bad_request(format!("invalid Role: \"{}\"", spec.role))),
        },
        availability: read_availability(&spec.availability)?
            .ok_or_else(|| RequestError::bad_request("invalid Availability: \"\""))?,
        annotations: Annotations { name: spec.name, labels: spec.labels },
    })
}

/// Reads an availability; `None` when it is empty.
///
/// # Errors
/// 400 for an unknown value.
pub fn read_availability(text: &str) -> Result<Option<Availability>, RequestError> {
    match text.to_lowercase().as_str() {
        "" => Ok(None),
        "active" => Ok(Some(Availability::Active)),
        "pause" => Ok(Some(Availability::Pause)),
        "drain" => Ok(Some(Availability::Drain)),
        _ => Err(RequestError::bad_request(format!("invalid Availability: \"{text}\""))),
    }
}

pub fn show(status: &NodeStatus) -> json::Node {
    let node = &status.node;
    let description = &node.description;
    json::Node {
        id: node.id.to_string(),
        meta: node.meta.into(),
        spec: json::NodeSpec {
            name: node.spec.annotations.name.clone(),
            labels: node.spec.annotations.labels.clone(),
            role: role_word(node.spec.role).into(),
            availability: match node.spec.availability {
                Availability::Active => "active",
                Availability::Pause => "pause",
                Availability::Drain => "drain",
            }
            .into(),
        },
        description: json::NodeDescription {
            hostname: description.hostname.clone(),
            platform: Platform {
                architecture: description.platform.architecture.clone(),
                os: description.platform.os.clone(),
            },
            resources: json::NodeResources {
                nano_cpus: description.nano_cpus,
                memory_bytes: description.memory,
                generic_resources: show_generic(description),
            },
            engine: json::EngineDescription {
                engine_version: description.engine_version.clone(),
                labels: description.engine_labels.clone(),
                plugins: description
                    .plugins
                    .iter()
                    .map(|(kind, name)| json::PluginDescription { kind: kind.clone(), name: name.clone() })
                    .collect(),
            },
            tls_info: cluster::show_tls(status.tls.trust_root.clone(), &status.tls.issuer),
        },
        status: json::NodeStatus {
            state: match node.state {
                NodeState::Unknown => "unknown".to_owned(),
                NodeState::Down => "down".to_owned(),
                NodeState::Ready => "ready".to_owned(),
                NodeState::Disconnected => "disconnected".to_owned(),
            },
            message: node.message.clone(),
            addr: node.address.map(|a| a.to_string()).unwrap_or_default(),
        },
        manager_status: status.manager.map(|m| json::ManagerStatus {
            leader: m.leader,
            reachability: if m.reachable { "reachable".to_owned() } else { "unreachable".to_owned() },
            addr: m.address.to_string(),
        }),
    }
}

pub fn role_word(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Worker => "worker",
        NodeRole::Manager => "manager",
    }
}

/// Shows named resources one by one, and others by their amount.
fn show_generic(description: &NodeDescription) -> Vec<GenericResource> {
    let named = &description.named_generic;
    let mut counted = description.generic.clone();
    counted.retain(|kind, _| !named.iter().any(|(k, _)| k == kind));
    let one = |(kind, value): &(String, String)| GenericResource {
        named_resource_spec: Some(NamedResource { kind: kind.clone(), value: value.clone() }),
        ..Default::default()
    };
    named.iter().map(one).chain(service::show_generic(&counted)).collect()
}
