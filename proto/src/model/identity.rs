//! What a Compose file calls the container of an applied service.
//!
//! The node records it with the container. Names, lists, filters, inspections and events read that record, so that a
//! program for one host sees what `docker compose up` would have made.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::compose::ComposeService;
use super::engine::{Container, ContainerConfig, ContainerRestart, ContainerStatus, NetworkEndpoint, PortBinding};
use super::service::{PortConfig, Protocol, PublishMode};
use super::session::AssignedSpec;
use super::task::RestartCondition;
use crate::labels::{EXPOSE_LABEL, IMAGE_LABEL};
use crate::reference::{Reference, without_digest};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// `container_name`, or `PROJECT-SERVICE-NUMBER`. During a release, two containers have it.
    pub name: String,
    /// Without the digest that pins it.
    pub image: String,
    /// Those of `expose`, and the targets of `ports`.
    pub exposed: Vec<(Protocol, u16)>,
    /// The ports that every node publishes for its service.
    pub published: Vec<PortBinding>,
    pub restart: ContainerRestart,
    /// The node's own networks that `docker network connect` has added. The task that replaces it starts without them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joined: Vec<NetworkEndpoint>,
}

impl Identity {
    /// Of a task's first container. `None` unless it has Compose's life cycle.
    pub fn of(spec: &AssignedSpec, slot: u32) -> Option<Self> {
        let service = ComposeService::of_task(&spec.service_name, &spec.service_labels, &spec.task)?;
        let image = &spec.task.containers.first()?.image;
        let repository = |text: &str| without_digest(text).parse::<Reference>().ok();
        // `service update --image` leaves the label as it is.
        let written = spec.service_labels.get(IMAGE_LABEL).filter(|written| repository(written) == repository(image));
        let listed = spec.service_labels.get(EXPOSE_LABEL).into_iter().flat_map(|list| list.split(','));
        let ranges = listed.filter_map(exposed_range);
        let declared = ranges.flat_map(|(ports, protocol)| ports.map(move |port| (protocol, port)));
        let exposed: BTreeSet<_> = declared.chain(spec.ports.iter().map(|port| (port.protocol, port.target))).collect();
        let policy = spec.task.restart.clone().unwrap_or_default();
        Some(Self {
            name: service.container_name(slot),
            image: written.map_or(without_digest(image), String::as_str).to_owned(),
            exposed: exposed.into_iter().collect(),
            published: spec.ports.iter().filter(|port| port.mode == PublishMode::Ingress).map(Into::into).collect(),
            restart: match policy.condition {
                RestartCondition::None => ContainerRestart::No,
                RestartCondition::OnFailure => {
                    ContainerRestart::OnFailure(policy.max_attempts.unwrap_or(0).try_into().unwrap_or(u32::MAX))
                }
                RestartCondition::Any => ContainerRestart::Always,
            },
            joined: Vec::new(),
        })
    }
}

/// An entry of `expose`: `PORT[-LAST][/PROTOCOL]`.
pub fn exposed_range(text: &str) -> Option<(RangeInclusive<u16>, Protocol)> {
    let (ports, protocol) = text.trim().split_once('/').unwrap_or((text.trim(), "tcp"));
    let protocol = match protocol.to_lowercase().as_str() {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        "sctp" => Protocol::Sctp,
        _ => return None,
    };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    Some((first.parse().ok()?..=last.parse().ok()?, protocol)).filter(|(ports, _)| !ports.is_empty())
}

impl From<&PortConfig> for PortBinding {
    fn from(port: &PortConfig) -> Self {
        Self {
            protocol: port.protocol,
            container_port: port.target,
            host_ip: port.address,
            host_port: port.published,
            host_port_last: None,
        }
    }
}

impl ContainerConfig {
    /// The name that clients see. A task's own name finds it too.
    pub fn shown_name(&self) -> &str {
        self.identity.as_ref().map_or(&self.name, |identity| &identity.name)
    }

    pub fn shown_image(&self) -> &str {
        self.identity.as_ref().map_or(&self.spec.image, |identity| &identity.image)
    }

    /// The ports that were asked for, on this node or on all.
    pub fn shown_ports(&self) -> impl Iterator<Item = &PortBinding> {
        self.ports.iter().chain(self.identity.iter().flat_map(|identity| &identity.published))
    }
}

impl Container {
    /// The open ports that lead to it, on this node or on all.
    pub fn shown_ports(&self) -> impl Iterator<Item = &PortBinding> {
        let is_up = [ContainerStatus::Running, ContainerStatus::Paused].contains(&self.state.status);
        let identity = if is_up { self.config.identity.as_ref() } else { None };
        self.ports.iter().chain(identity.into_iter().flat_map(|identity| &identity.published))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The Compose specification, "expose".
    #[test]
    fn an_exposed_port_is_a_number_or_a_range_with_an_optional_protocol() {
        assert_eq!(exposed_range("3000"), Some((3000..=3000, Protocol::Tcp)));
        assert_eq!(exposed_range("8080-8085/udp"), Some((8080..=8085, Protocol::Udp)));
        for wrong in ["", "http", "80:80", "90-80", "65536", "80/icmp"] {
            assert_eq!(exposed_range(wrong), None, "{wrong}");
        }
    }
}
