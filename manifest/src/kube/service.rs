//! `v1` Service: names, a virtual address and published ports for the pods that it selects.

use std::net::Ipv4Addr;

pub use skep_proto::model::kube::namespace::TargetPort;
use skep_proto::model::service::Protocol;

use super::meta::Meta;
use super::selector::Selector;
use super::unread_keys::UnreadKeys;
use crate::decode::{boolean, entries, items, parsed, text, text_map, texts};
use crate::problem::{Problems, SourceLocation};
use crate::yaml::Node;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceType {
    /// Through a virtual address.
    ClusterIp,
    /// Through the addresses of the pods.
    Headless,
    /// Through a virtual address, and a port on every node.
    NodePort,
    /// Like `NodePort`; the nodes also publish the Service's own port.
    LoadBalancer,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePort {
    /// May be empty.
    pub name: String,
    pub protocol: Protocol,
    /// Port of the Service.
    pub port: u16,
    /// Port of the pods.
    pub target: TargetPort,
    /// Port of the nodes.
    pub node_port: Option<u16>,
    pub location: SourceLocation,
}

impl ServicePort {
    /// Whether the name is a generated one: Kubernetes requires names if a Service has several ports.
    pub fn has_plain_name(&self) -> bool {
        let TargetPort::Number(target) = self.target else { return false };
        [plain_name(Protocol::Tcp, target), plain_name(Protocol::Udp, target)].contains(&self.name)
    }
}

/// The generated name for a port without one.
pub fn plain_name(protocol: Protocol, target: u16) -> String {
    let word = match protocol {
        Protocol::Udp => "udp",
        Protocol::Tcp | Protocol::Sctp => "tcp",
    };
    format!("{word}-{target}")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub meta: Meta,
    pub service_type: ServiceType,
    pub selector: Selector,
    pub ports: Vec<ServicePort>,
    /// Names resolve to pods that are not ready yet.
    pub publishes_unready: bool,
    /// Reachable over IPv6 as well as IPv4.
    pub ipv6: bool,
    /// The address that the Kubernetes API has given it.
    pub address: Option<Ipv4Addr>,
    /// Empty unless that is its type.
    pub external_name: String,
    pub is_sticky: bool,
}

impl Service {
    /// The numbers of a port on the nodes; `None` for one that is yet to be chosen.
    pub fn published(&self, port: &ServicePort) -> Vec<Option<u16>> {
        match self.service_type {
            ServiceType::ClusterIp | ServiceType::Headless => Vec::new(),
            ServiceType::NodePort => vec![port.node_port],
            ServiceType::LoadBalancer => {
                [Some(port.port), port.node_port].into_iter().filter(Option::is_some).collect()
            }
        }
    }
}

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a Service",
    known: &["type", "selector", "ports", "clusterIP", "publishNotReadyAddresses", "ipFamilies", "ipFamilyPolicy"],
    refused: &[
        ("externalIPs", "published ports are open on every node: use type LoadBalancer or NodePort"),
        ("externalName", "use the outside name itself, or hostAliases of the pods"),
        ("loadBalancerIP", "published ports are open on every node"),
        ("loadBalancerSourceRanges", "filter at the nodes' firewall"),
    ],
    ignored: &[
        ("sessionAffinity", "connections are spread over all pods"),
        ("sessionAffinityConfig", "connections are spread over all pods"),
        ("externalTrafficPolicy", "every node takes connections, and pods see the client's address either way"),
        ("internalTrafficPolicy", "connections are spread over the pods of all nodes"),
        ("trafficDistribution", "connections are spread over the pods of all nodes"),
        ("loadBalancerClass", "published ports are open on every node"),
        ("allocateLoadBalancerNodePorts", "published ports are open on every node"),
        ("healthCheckNodePort", "every node takes connections"),
    ],
};

/// Only with `is_current` is it an object of its own ([`super::known::ClusterContext::is_current`]).
pub fn read(node: &Node, meta: Meta, is_current: bool, problems: &mut Problems) -> Service {
    let mut service = Service {
        service_type: ServiceType::ClusterIp,
        selector: Selector::default(),
        ports: Vec::new(),
        publishes_unready: false,
        ipv6: false,
        address: None,
        external_name: String::new(),
        is_sticky: false,
        meta,
    };
    let Some(spec) = node.get("spec") else {
        problems.add(service.meta.location, "the Service has no spec");
        return service;
    };
    let mut headless = false;
    let mut kind = "ClusterIP".to_owned();
    for field in entries(spec, "a Service", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "type" => kind = text(value, "type", problems),
            "selector" => service.selector = Selector::of_labels(text_map(value, "selector", problems)),
            "ports" => {
                let list = items(value, "ports", problems);
                service.ports = list.iter().filter_map(|item| port(item, problems)).collect();
            }
            "clusterIP" | "clusterIPs" => {
                let addresses = texts(value, "clusterIP", problems);
                headless |= addresses.iter().any(|address| address == "None");
                if is_current {
                    service.address = addresses.first().and_then(|address| address.parse().ok());
                } else if addresses.iter().any(|address| !address.is_empty() && address != "None") {
                    problems.warn(value.location, "the cluster chooses virtual addresses: this one is left out");
                }
            }
            "externalName" if is_current => {
                service.external_name = text(value, "externalName", problems);
                if !super::meta::is_name(service.external_name.trim_end_matches('.')) {
                    problems
                        .add(value.location, format!("{:?} is not a DNS name in lower case", service.external_name));
                }
            }
            "sessionAffinity" if is_current => service.is_sticky = value.as_text() == Some("ClientIP"),
            "sessionAffinityConfig" if is_current => {}
            "externalTrafficPolicy" | "internalTrafficPolicy" if value.as_text() == Some("Cluster") => {}
            "publishNotReadyAddresses" => {
                service.publishes_unready = boolean(value, "publishNotReadyAddresses", problems);
            }
            "ipFamilies" => {
                let families = texts(value, "ipFamilies", problems);
                service.ipv6 |= families.iter().any(|family| family == "IPv6");
                if service.ipv6 && !families.iter().any(|family| family == "IPv4") {
                    problems.warn(value.location, "every Service is reached by IPv4: this one has IPv6 beside it");
                }
                if let Some(other) = families.iter().find(|f| !matches!(f.as_str(), "IPv4" | "IPv6")) {
                    problems.add(value.location, format!("a family is IPv4 or IPv6, not {other:?}"));
                }
            }
            "ipFamilyPolicy" => match text(value, "ipFamilyPolicy", problems).as_str() {
                "SingleStack" => {}
                "PreferDualStack" | "RequireDualStack" => service.ipv6 = true,
                other => {
                    let known = "SingleStack, PreferDualStack or RequireDualStack";
                    problems.add(value.location, format!("ipFamilyPolicy is {known}, not {other:?}"));
                }
            },
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    service.service_type = match kind.as_str() {
        "ClusterIP" if headless => ServiceType::Headless,
        "ClusterIP" => ServiceType::ClusterIp,
        "NodePort" => ServiceType::NodePort,
        "LoadBalancer" => ServiceType::LoadBalancer,
        "ExternalName" if is_current => {
            if service.external_name.is_empty() {
                problems.add(spec.location, "a Service of type ExternalName needs an externalName");
            }
            service.selector = Selector::default();
            return service;
        }
        "ExternalName" => {
            let text = "a Service of type ExternalName is not supported by skep: use the outside name itself";
            problems.add(service.meta.location, text);
            ServiceType::ClusterIp
        }
        other => {
            let text = format!("a Service's type is ClusterIP, NodePort or LoadBalancer, not {other:?}");
            problems.add(service.meta.location, text);
            ServiceType::ClusterIp
        }
    };
    service.external_name.clear();
    if service.selector.is_empty() && !is_current && !problems.has_any_in(node.location.file) {
        let text = "a Service needs a selector: skep does not support endpoints that are set by hand";
        problems.add(service.meta.location, text);
    }
    service
}

const UNREAD_PORT_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a port of a Service",
    known: &["name", "protocol", "port", "targetPort", "nodePort"],
    refused: &[],
    ignored: &[],
};

fn port(node: &Node, problems: &mut Problems) -> Option<ServicePort> {
    let mut number = None;
    let mut target = None;
    let mut node_port = None;
    let mut name = String::new();
    let mut protocol = Protocol::Tcp;
    for field in entries(node, "a port of a Service", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "name" => name = text(value, "name", problems),
            "protocol" => protocol = super::pod::protocol(value, problems),
            "port" => number = port_number(value, "port", problems),
            "targetPort" => target = read_target(value, problems),
            "nodePort" => node_port = port_number(value, "nodePort", problems),
            // A hint for proxies that inspect the protocol; skep has none.
            "appProtocol" => {}
            _ => UNREAD_PORT_KEYS.report(field, problems),
        }
    }
    let Some(port) = number else {
        problems.add(node.location, "a port of a Service needs a port from 1 to 65535");
        return None;
    };
    Some(ServicePort {
        name,
        protocol,
        port,
        target: target.unwrap_or(TargetPort::Number(port)),
        node_port,
        location: node.location,
    })
}

/// Reads a port number or name.
pub fn read_target(node: &Node, problems: &mut Problems) -> Option<TargetPort> {
    let written = text(node, "a port", problems);
    match written.parse::<u32>() {
        Ok(_) => port_number(node, "a port", problems).map(TargetPort::Number),
        Err(_) if !written.is_empty() => Some(TargetPort::Name(written)),
        Err(_) => None,
    }
}

/// Reads a port number from 1 to 65535.
pub fn port_number(node: &Node, what: &str, problems: &mut Problems) -> Option<u16> {
    let number: u16 = parsed(node, what, "a port from 1 to 65535", problems)?;
    if number == 0 {
        problems.add(node.location, format!("{what} is a port from 1 to 65535, not 0"));
        return None;
    }
    Some(number)
}
