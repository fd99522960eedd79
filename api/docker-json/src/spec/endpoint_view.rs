//! Networks and ports of containers in lists and inspections.

use std::collections::{BTreeMap, HashSet};

use skep_proto::model::engine::{Container, EndpointState, NetworkEndpoint, NetworkMode, PortBinding};

use super::container_view::is_up;
use super::{links, service};
use crate::types::container as json;

fn key(binding: &PortBinding) -> String {
    format!("{}/{}", binding.container_port, service::protocol_word(binding.protocol))
}

fn show_binding(binding: &PortBinding, default_ip: &str) -> json::PortBinding {
    json::PortBinding {
        host_ip: binding.host_ip.map_or_else(|| default_ip.to_owned(), |ip| ip.to_string()),
        host_port: match (binding.host_port, binding.host_port_last) {
            (Some(first), Some(last)) => format!("{first}-{last}"),
            (Some(port), None) => port.to_string(),
            (None, _) => String::new(),
        },
    }
}

pub(super) fn bindings<'a>(
    ports: impl IntoIterator<Item = &'a PortBinding>,
) -> BTreeMap<String, Option<Vec<json::PortBinding>>> {
    let mut map = BTreeMap::<_, Option<Vec<_>>>::new();
    for port in ports {
        map.entry(key(port)).or_default().get_or_insert_default().push(show_binding(port, ""));
    }
    map
}

pub(super) fn network_settings(container: &Container) -> json::NetworkSettings {
    let mut ports: BTreeMap<String, Option<Vec<json::PortBinding>>> = container
        .exposed
        .iter()
        .map(|(protocol, port)| (format!("{port}/{}", service::protocol_word(*protocol)), None))
        .collect();
    for port in container.shown_ports() {
        ports.entry(key(port)).or_default().get_or_insert_default().push(show_binding(port, "0.0.0.0"));
    }
    let bridge = container.networks.iter().find(|e| e.network == "bridge");
    json::NetworkSettings {
        sandbox_id: container.netns.as_ref().map(|_| container.config.id.to_string()).unwrap_or_default(),
        sandbox_key: container.netns.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
        ports,
        bridge_endpoint: bridge.map(|e| endpoint(container, e)).unwrap_or_default(),
        networks: networks(container),
        ..Default::default()
    }
}

pub(super) fn networks(container: &Container) -> BTreeMap<String, json::EndpointSettings> {
    container
        .networks
        .iter()
        .map(|state| {
            let requested = requested(container, state);
            let settings = json::EndpointSettings {
                ipam_config: requested_addresses(container, state),
                links: requested.and_then(|endpoint| links::show_endpoint(&endpoint.links)),
                aliases: (!state.aliases.is_empty()).then(|| state.aliases.clone()),
                network_id: state.network_id.clone(),
                endpoint: endpoint(container, state),
                driver_opts: requested.map(|endpoint| endpoint.driver_options.clone()).filter(|all| !all.is_empty()),
                gw_priority: requested.map_or(0, |endpoint| endpoint.gateway_priority),
                dns_names: dns_names(container, state),
            };
            (state.network.clone(), settings)
        })
        .collect()
}

/// The names that resolve to the container on the network; none on the default bridge.
fn dns_names(container: &Container, state: &EndpointState) -> Option<Vec<String>> {
    let config = &container.config;
    if ["bridge", "host", "none"].contains(&state.network.as_str()) {
        return None;
    }
    let mut names = vec![config.shown_name().to_owned()];
    for name in state.aliases.iter().chain([&config.id.short(), &container.process.hostname]) {
        if !name.is_empty() && !names.contains(name) {
            names.push(name.clone());
        }
    }
    Some(names)
}

/// The client's request for a network.
fn requested<'a>(container: &'a Container, state: &EndpointState) -> Option<&'a NetworkEndpoint> {
    let NetworkMode::Networks(endpoints) = &container.config.network else { return None };
    let is_same_network = |endpoint: &&NetworkEndpoint| {
        let by_id = || !endpoint.network.is_empty() && state.network_id.starts_with(&endpoint.network);
        endpoint.network == state.network || by_id()
    };
    endpoints.iter().find(is_same_network)
}

/// The addresses that the client requested on a network; `None` without any, as in Docker.
fn requested_addresses(container: &Container, state: &EndpointState) -> Option<json::EndpointIpamView> {
    let endpoint = requested(container, state)
        .filter(|endpoint| !endpoint.addresses.is_empty() || !endpoint.link_local.is_empty())?;
    let first = |v4: bool| endpoint.addresses.iter().find(|a| a.is_ipv4() == v4).map(ToString::to_string);
    Some(json::EndpointIpamView {
        ipv4_address: first(true).unwrap_or_default(),
        ipv6_address: first(false).unwrap_or_default(),
        link_local_ips: endpoint.link_local.iter().map(ToString::to_string).collect(),
    })
}

fn endpoint(container: &Container, state: &EndpointState) -> json::BridgeEndpoint {
    let address = |v4: bool| state.addresses.iter().find(|a| a.addr().is_ipv4() == v4);
    let gateway =
        |v4: bool| state.gateways.iter().find(|g| g.is_ipv4() == v4).map(ToString::to_string).unwrap_or_default();
    let live = !state.addresses.is_empty();
    json::BridgeEndpoint {
        endpoint_id: if live { endpoint_id(container, state) } else { String::new() },
        gateway: gateway(true),
        ip_address: address(true).map(|a| a.addr().to_string()).unwrap_or_default(),
        ip_prefix_len: address(true).map_or(0, ipnet::IpNet::prefix_len),
        ipv6_gateway: gateway(false),
        global_ipv6_address: address(false).map(|a| a.addr().to_string()).unwrap_or_default(),
        global_ipv6_prefix_len: address(false).map_or(0, ipnet::IpNet::prefix_len),
        mac_address: mac(state.mac),
    }
}

/// Docker generates a random id. skep combines the ids of container and network, so that it is stable.
pub fn endpoint_id(container: &Container, state: &EndpointState) -> String {
    let of = |id: &str| id.chars().take(32).collect::<String>();
    format!("{}{:0<32}", of(&container.config.id.to_string()), of(&state.network_id))
}

/// The Ethernet address that the client requested on the first network; empty for none.
pub(super) fn requested_mac(container: &Container) -> String {
    let NetworkMode::Networks(endpoints) = &container.config.network else { return String::new() };
    endpoints.first().and_then(|first| first.mac).map(mac).unwrap_or_default()
}

/// Such as `02:42:ac:11:00:02`; empty without an address.
pub fn mac(bytes: [u8; 6]) -> String {
    if bytes == [0; 6] {
        return String::new();
    }
    bytes.map(|b| format!("{b:02x}")).join(":")
}

pub(super) fn ports(container: &Container) -> Vec<json::Port> {
    let bound: Vec<json::Port> = container
        .shown_ports()
        .map(|port| json::Port {
            ip: port.host_ip.map_or_else(|| "0.0.0.0".into(), |ip| ip.to_string()),
            private_port: port.container_port,
            public_port: port.host_port.unwrap_or(0),
            kind: service::protocol_word(port.protocol).to_owned(),
        })
        .collect();
    // Docker lists what can be reached.
    if !is_up(container.state.status) {
        return bound;
    }
    let published: HashSet<_> = container.shown_ports().map(|port| (port.protocol, port.container_port)).collect();
    let declared =
        container.exposed.iter().filter(|port| !published.contains(port)).map(|(protocol, port)| json::Port {
            ip: String::new(),
            private_port: *port,
            public_port: 0,
            kind: service::protocol_word(*protocol).to_owned(),
        });
    declared.chain(bound).collect()
}
