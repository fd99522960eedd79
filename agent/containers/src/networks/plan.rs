//! How a plain container is connected, and what is shown of that. Pure.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv6Addr};

use skep_backend::EngineError;
use skep_proto::model::addressing;
use skep_proto::model::engine::{
    Container, ContainerConfig, EndpointState, LocalNetwork, NetworkEndpoint, NetworkLink, NetworkMode, PortBinding,
};

use super::attachments::Attachment;
use super::{bridge_options, endpoint_options};
use skep_runner::network::{
    BridgeJoin, Link, LinkOptions, LinkTo, LinkedNetwork, NameLink, OverlayJoin, Sandbox, SandboxRequest,
};
use skep_runner::{Connection, Owner, etc, is_live};

/// Name of the default bridge.
pub const BRIDGE: &str = "bridge";
/// Name of the node's own network.
pub const HOST: &str = "host";
/// Name of the network that has only a loopback device.
pub const NONE: &str = "none";

/// How the container is to be connected on a node with these networks. `attachments` are those to networks of the
/// cluster.
///
/// # Errors
/// For a network that does not exist, and for networks that exclude each other.
pub fn connection(
    config: &ContainerConfig,
    hostname: &str,
    networks: &[LocalNetwork],
    attachments: &[Attachment],
) -> Result<Connection<SandboxRequest>, EngineError> {
    let request = SandboxRequest {
        ports: config.ports.clone(),
        dns: config.spec.dns.clone().unwrap_or_default(),
        no_ipv6: etc::disables_ipv6(&config.spec),
        ..SandboxRequest::new(Owner::of(config))
    };
    let endpoints = match &config.network {
        NetworkMode::Host => return Ok(Connection::Host),
        NetworkMode::None => return Ok(Connection::None),
        NetworkMode::Sandbox(_) => {
            return Err(EngineError::Invalid("only containers of tasks are given a sandbox".to_owned()));
        }
        NetworkMode::Container(other) if !config.ports.is_empty() => {
            let text = "conflicting options: port publishing and the container type network mode";
            return Err(EngineError::Invalid(format!("{text}: publish the ports of container {other} instead")));
        }
        NetworkMode::Container(other) => return Ok(Connection::Container(*other)),
        NetworkMode::ContainerNamed(name) => return Err(EngineError::NoSuchContainer(name.clone())),
        NetworkMode::Bridge => {
            let bridges = vec![BridgeJoin { bridge: BRIDGE.to_owned(), ..BridgeJoin::default() }];
            return Ok(Connection::Sandbox(SandboxRequest { bridges, ..request }));
        }
        NetworkMode::Networks(endpoints) => endpoints,
    };
    if let [only] = &endpoints[..] {
        match only.network.as_str() {
            HOST => return Ok(Connection::Host),
            NONE => return Ok(Connection::None),
            _ => {}
        }
    }
    join_all(endpoints, &names(config, hostname), networks, attachments, request).map(Connection::Sandbox)
}

fn join_all(
    endpoints: &[NetworkEndpoint],
    names: &[String],
    networks: &[LocalNetwork],
    attachments: &[Attachment],
    mut request: SandboxRequest,
) -> Result<SandboxRequest, EngineError> {
    for endpoint in endpoints {
        let addresses = endpoint.addresses.clone();
        let names: Vec<String> = unique(names.iter().chain(&endpoint.aliases));
        let Some(network) = find(networks, &endpoint.network) else {
            let attachment = attachments.iter().find(|attachment| attachment.reference == endpoint.network);
            let attachment = attachment.ok_or_else(|| EngineError::NoSuchNetwork(endpoint.network.clone()))?;
            if endpoint.mac.is_some() {
                // Other nodes derive it from the IPv4 address.
                let text = format!("a MAC address of one's own on {}, a network of the cluster,", endpoint.network);
                return Err(EngineError::Unsupported(text));
            }
            if !endpoint.link_local.is_empty() {
                let text = format!("a link-local address on {}, a network of the cluster,", endpoint.network);
                return Err(EngineError::Unsupported(text));
            }
            let network = attachment.network;
            let addresses = attachment.addresses.clone();
            add_settings(&mut request, endpoint, &LinkedNetwork::Cluster(network))?;
            request.overlays.push(OverlayJoin { network, addresses, names });
            continue;
        };
        match network.name.as_str() {
            HOST | NONE => {
                let text = format!("network {} cannot be combined with other networks", network.name);
                return Err(EngineError::Invalid(text));
            }
            BRIDGE if !addresses.is_empty() => {
                let text = "user specified IP address is supported on user defined networks only";
                return Err(EngineError::Invalid(text.to_owned()));
            }
            BRIDGE => {
                add_settings(&mut request, endpoint, &LinkedNetwork::Bridge(BRIDGE.to_owned()))?;
                let join = BridgeJoin { bridge: BRIDGE.to_owned(), mac: endpoint.mac, ..BridgeJoin::default() };
                request.bridges.push(join);
            }
            name => {
                check_addresses(&addresses, network)?;
                add_settings(&mut request, endpoint, &LinkedNetwork::Bridge(name.to_owned()))?;
                request.bridges.push(BridgeJoin { bridge: name.to_owned(), addresses, names, mac: endpoint.mac });
            }
        }
    }
    request.task_link = !request.overlays.is_empty();
    // Published ports use the first bridge, which may name an address of the node for them.
    let first = request.bridges.first().and_then(|join| find(networks, &join.bridge));
    let host_ip = first.and_then(|network| bridge_options::read(&network.options).ok()?.host_ip);
    request.ports.iter_mut().filter(|port| port.host_ip.is_none()).for_each(|port| port.host_ip = host_ip);
    Ok(request)
}

/// Adds what the endpoint has besides names and addresses.
fn add_settings(
    request: &mut SandboxRequest,
    endpoint: &NetworkEndpoint,
    network: &LinkedNetwork,
) -> Result<(), EngineError> {
    let link =
        |link: &NetworkLink| NameLink { network: network.clone(), name: link.name.clone(), alias: link.alias.clone() };
    request.links.extend(endpoint.links.iter().map(link));
    request.link_local.extend(endpoint.link_local.iter().map(|address| (network.clone(), *address)));
    let sysctls = endpoint_options::read(&endpoint.driver_options)?;
    let gateway_priority = endpoint.gateway_priority;
    if gateway_priority != 0 || !sysctls.is_empty() {
        request.link_options.push(LinkOptions { network: network.clone(), gateway_priority, sysctls });
    }
    Ok(())
}

/// Requested addresses must be in a subnet of the network.
fn check_addresses(addresses: &[IpAddr], network: &LocalNetwork) -> Result<(), EngineError> {
    if network.subnets.is_empty() {
        return Ok(());
    }
    for address in addresses {
        let known = addressing::subnet_of(*address, &network.subnets);
        known.map_err(|text| EngineError::Invalid(format!("invalid endpoint settings:\n{text}")))?;
    }
    Ok(())
}

/// Names that other containers on its networks resolve to the container.
pub fn names(config: &ContainerConfig, hostname: &str) -> Vec<String> {
    unique([config.name.clone(), config.id.short(), hostname.to_owned()].iter().filter(|name| !name.is_empty()))
}

fn unique<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut seen = HashSet::new();
    names.into_iter().filter(|name| seen.insert(name.as_str())).cloned().collect()
}

/// A network by name, id or unique prefix of an id.
pub fn find<'a>(networks: &'a [LocalNetwork], reference: &str) -> Option<&'a LocalNetwork> {
    if let Some(exact) = networks.iter().find(|n| n.name == reference || n.id == reference) {
        return Some(exact);
    }
    let mut prefixed = networks.iter().filter(|n| !reference.is_empty() && n.id.starts_with(reference));
    match (prefixed.next(), prefixed.next()) {
        (Some(network), None) => Some(network),
        _ => None,
    }
}

/// Addresses of the node on its default bridge, which containers on all of its networks reach.
pub fn gateways(networks: &[LocalNetwork]) -> Vec<IpAddr> {
    let bridge = networks.iter().find(|network| network.name == BRIDGE);
    bridge.into_iter().flat_map(|bridge| &bridge.subnets).map(|subnet| subnet.gateway).collect()
}

/// Adds what the engine's record of a container does not have: networks, open ports, and the ports of the
/// configuration.
pub fn show(mut container: Container, sandboxes: &[Sandbox], networks: &[LocalNetwork]) -> Container {
    let published = container.config.ports.iter().map(|port| (port.protocol, port.container_port));
    let mut known: HashSet<_> = container.exposed.iter().copied().collect();
    let of_file = container.config.identity.iter().flat_map(|identity| &identity.exposed);
    let declared = container.config.exposed.iter().chain(of_file).copied();
    container.exposed.extend(published.chain(declared).filter(|port| known.insert(*port)));
    let owner = Owner::of(&container.config);
    let sandbox = if is_live(container.state.status) { sandboxes.iter().find(|s| s.owner == owner) } else { None };
    container.ports = sandbox.map(open_ports).unwrap_or_default();
    container.netns = sandbox.map(|sandbox| sandbox.netns.clone());
    container.networks = match sandbox {
        Some(sandbox) => endpoints(&container.config, sandbox, networks),
        None => endpoints_of_config(&container.config, networks),
    };
    container
}

/// The ports of a sandbox. As with Docker, a port on all addresses is shown once for each family that reaches the
/// sandbox.
fn open_ports(sandbox: &Sandbox) -> Vec<PortBinding> {
    let has_ipv6 = |link: &Link| link.has_hidden_ipv6 || link.addresses.iter().any(|address| address.addr().is_ipv6());
    let has_ipv6 = sandbox.links.iter().any(has_ipv6);
    let of_both = |port: &PortBinding| {
        let second = has_ipv6 && port.host_ip.is_none();
        let v6 = PortBinding { host_ip: Some(Ipv6Addr::UNSPECIFIED.into()), ..port.clone() };
        [port.clone()].into_iter().chain(second.then_some(v6))
    };
    sandbox.ports.iter().flat_map(of_both).collect()
}

/// The container's endpoints on its networks, with addresses.
fn endpoints(config: &ContainerConfig, sandbox: &Sandbox, networks: &[LocalNetwork]) -> Vec<EndpointState> {
    let of_link = |link: &Link| {
        let (network, network_id, cluster_network) = match &link.to {
            LinkTo::Node => return None,
            LinkTo::Bridge(name) => (name.clone(), find(networks, name).map(|n| n.id.clone())?, None),
            LinkTo::Cluster { id, name } => (name.clone(), id.to_string(), Some(*id)),
        };
        Some(EndpointState {
            aliases: aliases(config, &network, &network_id),
            network,
            network_id,
            cluster_network,
            addresses: link.addresses.clone(),
            gateways: link.gateways.clone(),
            mac: link.mac,
        })
    };
    sandbox.links.iter().filter_map(of_link).collect()
}

fn aliases(config: &ContainerConfig, network: &str, id: &str) -> Vec<String> {
    let endpoints = match (&config.network, &config.identity) {
        (NetworkMode::Networks(endpoints), _) => endpoints,
        (_, Some(identity)) => &identity.joined,
        _ => return Vec::new(),
    };
    let own = endpoints.iter().find(|e| e.network == network || e.network == id);
    own.map(|e| e.aliases.clone()).unwrap_or_default()
}

/// The endpoints of a container without a sandbox. They have no addresses, but the container counts as a user of the
/// networks.
fn endpoints_of_config(config: &ContainerConfig, networks: &[LocalNetwork]) -> Vec<EndpointState> {
    let names: Vec<&str> = match &config.network {
        NetworkMode::Bridge => vec![BRIDGE],
        NetworkMode::Host => vec![HOST],
        NetworkMode::None => vec![NONE],
        NetworkMode::Container(_) | NetworkMode::ContainerNamed(_) | NetworkMode::Sandbox(_) => Vec::new(),
        NetworkMode::Networks(endpoints) => endpoints.iter().map(|e| e.network.as_str()).collect(),
    };
    let requested = match &config.network {
        NetworkMode::Networks(endpoints) => &endpoints[..],
        _ => &[],
    };
    let mac = |network: &str, id: &str| {
        let endpoint = requested.iter().find(|endpoint| endpoint.network == network || endpoint.network == id);
        endpoint.and_then(|endpoint| endpoint.mac).unwrap_or_default()
    };
    let of_network = |n: &LocalNetwork| EndpointState {
        network: n.name.clone(),
        network_id: n.id.clone(),
        cluster_network: None,
        addresses: Vec::new(),
        gateways: Vec::new(),
        mac: mac(&n.name, &n.id),
        aliases: aliases(config, &n.name, &n.id),
    };
    // The id of a network of the cluster is known only while the container is attached.
    let of_cluster = |name: &str| EndpointState {
        network: name.to_owned(),
        network_id: String::new(),
        cluster_network: None,
        addresses: Vec::new(),
        gateways: Vec::new(),
        mac: [0; 6],
        aliases: aliases(config, name, ""),
    };
    names.iter().map(|name| find(networks, name).map_or_else(|| of_cluster(name), of_network)).collect()
}

#[cfg(test)]
pub mod tests;
