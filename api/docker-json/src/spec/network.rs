//! Conversion of networks. The API has one format for networks of the cluster and of a node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use skep_proto::model::annotations::Annotations;
use skep_proto::model::container::Driver;
use skep_proto::model::engine::{Container, EndpointState, LocalNetwork};
use skep_proto::model::network::{IpamConfig, Network, NetworkSpec, Subnet};
use skep_proto::model::validate;
use skep_proto::model::{Meta, NetworkId, Timestamp, addressing};

mod status;
mod usage;

pub use status::show_status;
pub use usage::show_usage;

use crate::RequestError;
use crate::time::rfc3339;
use crate::types::network as json;
use crate::types::service as json_service;

pub use skep_proto::model::network::VNI_OPTION;

/// Name and id of the default ingress network.
pub const INGRESS: &str = "ingress";

#[derive(Debug)]
pub enum NewNetwork {
    Cluster(NetworkSpec),
    Local(LocalNetwork),
}

///
/// # Errors
/// 400 for invalid values, 501 for unsupported drivers and options.
pub fn read(request: json::NetworkCreate) -> Result<NewNetwork, RequestError> {
    // Duplicate names are always refused.
    let json::NetworkCreate {
        name,
        check_duplicate: _,
        driver,
        scope,
        enable_ipv4,
        enable_ipv6,
        ipam,
        internal,
        attachable,
        ingress,
        config_only,
        config_from,
        options,
        labels,
    } = request;
    if config_only || config_from.is_some_and(|c| !c.network.is_empty()) {
        return Err(RequestError::not_supported("a configuration-only network"));
    }
    if enable_ipv4 == Some(false) {
        return Err(RequestError::not_supported("a network without IPv4"));
    }
    let json::Ipam { driver: ipam_driver, options: ipam_options, config } = ipam.unwrap_or_default();
    if !["", "default"].contains(&ipam_driver.as_str()) {
        return Err(RequestError::not_supported(format!("the IPAM driver {ipam_driver}")));
    }
    let configs = config.into_iter().map(read_ipam).collect::<Result<Vec<_>, _>>()?;
    // Clients send an empty entry to request any free subnet.
    let configs: Vec<IpamConfig> = configs.into_iter().filter(|config| *config != IpamConfig::default()).collect();
    let ipv6 = enable_ipv6.unwrap_or(false);
    // A bridge is one link, so it may have a link-local subnet of IPv6. The node checks that one.
    let is_link_local =
        |config: &IpamConfig| matches!(config.subnet, Some(IpNet::V6(net)) if net.addr().is_unicast_link_local());
    let is_bridge = ["", "bridge"].contains(&driver.as_str());
    let routed: Vec<IpamConfig> =
        configs.iter().filter(|config| !(is_bridge && is_link_local(config))).cloned().collect();
    if let Some(text) = addressing::contradiction(ipv6, &routed) {
        return Err(RequestError::bad_request(text));
    }
    match driver.as_str() {
        "overlay" => {
            validate::dns_name("network", &name)?;
            if !["", "swarm", "global"].contains(&scope.as_str()) {
                return Err(RequestError::bad_request(format!("an overlay network has scope swarm, not {scope}")));
            }
            Ok(NewNetwork::Cluster(NetworkSpec {
                annotations: Annotations { name, labels },
                driver: Driver { name: driver, options },
                ipv6,
                internal,
                ingress,
                attachable,
                ipam: configs,
                ipam_options: ipam_options.unwrap_or_default(),
            }))
        }
        "" | "bridge" | "macvlan" | "ipvlan" => {
            if !["", "local"].contains(&scope.as_str()) {
                return Err(RequestError::not_supported(format!("a network of one node with scope {scope}")));
            }
            if name.trim().is_empty() {
                return Err(RequestError::bad_request("network name cannot be empty"));
            }
            if name.contains(char::is_control) {
                let text = format!("invalid network name {name:?}: it must not contain control characters");
                return Err(RequestError::bad_request(text));
            }
            if ingress {
                return Err(RequestError::bad_request("an ingress network has the driver overlay"));
            }
            let subnets: Vec<Subnet> = configs.iter().map(subnet).collect::<Result<_, _>>()?;
            let implied = configs.iter().zip(&subnets).filter(|(config, _)| config.gateway.is_none());
            Ok(NewNetwork::Local(LocalNetwork {
                name,
                driver: if driver.is_empty() { "bridge".into() } else { driver },
                reserved: configs.iter().flat_map(|config| config.reserved.clone()).collect(),
                implied_gateways: implied.map(|(_, subnet)| subnet.gateway).collect(),
                subnets,
                ipv6,
                internal,
                attachable,
                labels,
                options,
                ipam_options,
                ..LocalNetwork::default()
            }))
        }
        driver => Err(RequestError::not_supported(format!(
            "the network driver {driver}, a plugin (use bridge, macvlan or ipvlan on one node, and overlay in the cluster),"
        ))),
    }
}

fn read_ipam(config: json::IpamConfig) -> Result<IpamConfig, RequestError> {
    let json::IpamConfig { subnet, ip_range, gateway, auxiliary_addresses } = config;
    fn parsed<T: std::str::FromStr>(what: &str, text: &str) -> Result<Option<T>, RequestError> {
        if text.is_empty() {
            return Ok(None);
        }
        text.parse().map(Some).map_err(|_| RequestError::bad_request(format!("invalid {what} {text}")))
    }
    let subnet: Option<IpNet> = parsed("subnet", &subnet)?;
    let gateway: Option<IpAddr> = parsed("gateway address", &gateway)?;
    Ok(IpamConfig {
        subnet: subnet.map(|s| s.trunc()),
        range: parsed("ip-range", &ip_range)?,
        gateway,
        reserved: auxiliary_addresses
            .into_iter()
            .map(|(name, address)| {
                let parsed = parsed("auxiliary address", &address)?;
                parsed.map(|a| (name, a)).ok_or_else(|| RequestError::bad_request("invalid auxiliary address"))
            })
            .collect::<Result<_, _>>()?,
    })
}

/// A subnet of a bridge network. The default gateway is the first address.
fn subnet(config: &IpamConfig) -> Result<Subnet, RequestError> {
    let subnet = config.subnet.ok_or_else(|| RequestError::not_supported("an IPAM configuration without a subnet"))?;
    let gateway = config
        .gateway
        .or_else(|| addressing::first_host(subnet))
        .ok_or_else(|| RequestError::bad_request(format!("subnet {subnet} has no room for a gateway")))?;
    Ok(Subnet { subnet, range: config.range, gateway })
}

fn none_if_empty(map: &BTreeMap<String, String>) -> Option<BTreeMap<String, String>> {
    (!map.is_empty()).then(|| map.clone())
}

/// The subnets in use, with the reserved addresses of the request.
fn show_subnets(subnets: &[Subnet], requested: &[IpamConfig]) -> Vec<json::IpamConfig> {
    let reserved = |subnet: IpNet| requested.iter().filter(move |c| c.subnet == Some(subnet)).flat_map(|c| &c.reserved);
    subnets
        .iter()
        .map(|s| json::IpamConfig {
            subnet: s.subnet.to_string(),
            ip_range: s.range.map(|r| r.to_string()).unwrap_or_default(),
            gateway: s.gateway.to_string(),
            auxiliary_addresses: reserved(s.subnet)
                .map(|(name, address)| (name.clone(), address.to_string()))
                .collect(),
        })
        .collect()
}

/// Tools such as OpenTofu replace a network whose inspection has a gateway that they did not send.
fn show_local_subnets(network: &LocalNetwork) -> Vec<json::IpamConfig> {
    let mut shown = show_subnets(&network.subnets, &reserved(network));
    for (config, subnet) in shown.iter_mut().zip(&network.subnets) {
        if network.implied_gateways.contains(&subnet.gateway) {
            config.gateway.clear();
        }
    }
    shown
}

/// The reserved addresses of a node's network, each with its subnet.
fn reserved(network: &LocalNetwork) -> Vec<IpamConfig> {
    let of = |subnet: IpNet| {
        let inside = network.reserved.iter().filter(|(_, address)| subnet.contains(*address));
        inside.map(|(name, address)| (name.clone(), *address)).collect()
    };
    let config = |subnet: &Subnet| IpamConfig {
        subnet: Some(subnet.subnet),
        reserved: of(subnet.subnet),
        ..IpamConfig::default()
    };
    network.subnets.iter().map(config).collect()
}

/// The given options, and the network's VNI once it is allocated.
fn driver_state(network: &Network) -> BTreeMap<String, String> {
    let mut options = network.spec.driver.options.clone();
    if let Some(vni) = network.vni {
        options.insert(VNI_OPTION.into(), vni.to_string());
    }
    options
}

/// The default ingress network has no driver in its spec.
fn driver_name(spec: &NetworkSpec) -> String {
    if spec.driver.name.is_empty() { "overlay".into() } else { spec.driver.name.clone() }
}

/// `containers` are the containers of this node.
pub fn show_cluster(network: &Network, containers: &[&Container]) -> json::Network {
    let spec = &network.spec;
    let id = network.id.to_string();
    json::Network {
        name: spec.annotations.name.clone(),
        created: rfc3339(network.meta.created_at),
        scope: "swarm".to_owned(),
        driver: driver_name(spec),
        enable_ipv4: None,
        enable_ipv6: spec.ipv6,
        ipam: json::Ipam {
            driver: "default".into(),
            options: none_if_empty(&spec.ipam_options),
            config: show_subnets(&network.subnets, &spec.ipam),
        },
        internal: spec.internal,
        attachable: spec.attachable,
        ingress: spec.ingress,
        config_from: json::ConfigFrom::default(),
        config_only: false,
        containers: Some(endpoints(&id, containers)).filter(|map| !map.is_empty()),
        options: none_if_empty(&driver_state(network)),
        labels: none_if_empty(&spec.annotations.labels),
        peers: Vec::new(),
        services: BTreeMap::new(),
        status: None,
        id,
    }
}

pub fn show_local(network: &LocalNetwork, containers: &[&Container]) -> json::Network {
    json::Network {
        name: network.name.clone(),
        id: network.id.clone(),
        created: rfc3339(network.created_at),
        scope: "local".to_owned(),
        driver: network.driver.clone(),
        enable_ipv4: None,
        enable_ipv6: network.ipv6,
        ipam: json::Ipam {
            driver: "default".into(),
            options: network.ipam_options.clone(),
            config: show_local_subnets(network),
        },
        internal: network.internal,
        attachable: network.attachable,
        ingress: false,
        config_from: json::ConfigFrom::default(),
        config_only: false,
        containers: Some(endpoints(&network.id, containers)),
        options: Some(network.options.clone()),
        labels: Some(network.labels.clone()),
        peers: Vec::new(),
        services: BTreeMap::new(),
        status: None,
    }
}

/// Shows the default ingress network. `subnets` are those of this node's mesh links.
pub fn show_ingress(created: Timestamp, subnets: &[IpNet]) -> json::Network {
    let driver = Driver { name: "overlay".into(), options: BTreeMap::new() };
    let annotations = Annotations { name: INGRESS.into(), labels: BTreeMap::new() };
    let spec = NetworkSpec { annotations, driver, ingress: true, ..NetworkSpec::default() };
    let meta = Meta { created_at: created, ..Meta::default() };
    let network = Network { id: NetworkId(0), meta, spec, vni: None, subnets: Vec::new(), pending_delete: false };
    with_mesh_subnets(json::Network { id: INGRESS.into(), ..show_cluster(&network, &[]) }, subnets)
}

/// Shows the ingress network with the subnets of this node's mesh links, which have no common gateway.
pub fn with_mesh_subnets(mut shown: json::Network, subnets: &[IpNet]) -> json::Network {
    let config = |subnet: &IpNet| json::IpamConfig { subnet: subnet.to_string(), ..json::IpamConfig::default() };
    shown.ipam.config = subnets.iter().map(config).collect();
    shown.enable_ipv6 = subnets.iter().any(|subnet| matches!(subnet, IpNet::V6(_)));
    shown
}

/// Shows a predefined network (`host`, `bridge`, `none`) as services refer to it, with its name as its id.
pub fn show_predefined(name: &str) -> json::Network {
    let driver = if name == "none" { "null" } else { name };
    let network = LocalNetwork { id: name.into(), name: name.into(), driver: driver.into(), ..LocalNetwork::default() };
    json::Network { scope: "swarm".to_owned(), containers: None, ..show_local(&network, &[]) }
}

fn endpoints(network: &str, containers: &[&Container]) -> BTreeMap<String, json::EndpointResource> {
    containers
        .iter()
        .filter_map(|container| {
            // A stopped container has no address on the network.
            let is_there = |e: &&EndpointState| e.network_id == network && !e.addresses.is_empty();
            let endpoint = container.networks.iter().find(is_there)?;
            let address = |v4: bool| {
                endpoint
                    .addresses
                    .iter()
                    .find(|a| a.addr().is_ipv4() == v4)
                    .map(ToString::to_string)
                    .unwrap_or_default()
            };
            let resource = json::EndpointResource {
                name: container.config.shown_name().to_owned(),
                endpoint_id: super::endpoint_view::endpoint_id(container, endpoint),
                mac_address: super::endpoint_view::mac(endpoint.mac),
                ipv4_address: address(true),
                ipv6_address: address(false),
            };
            Some((container.config.id.to_string(), resource))
        })
        .collect()
}

/// Shows a network inside a task's attachments.
pub fn show_inside_task(network: &Network) -> json::ClusterNetwork {
    let spec = &network.spec;
    let driver = |name: &str, options: &BTreeMap<String, String>| json_service::Driver {
        name: name.to_owned(),
        options: options.clone(),
    };
    json::ClusterNetwork {
        id: network.id.to_string(),
        meta: network.meta.into(),
        spec: json::ClusterNetworkSpec {
            name: spec.annotations.name.clone(),
            labels: spec.annotations.labels.clone(),
            driver_configuration: driver(&spec.driver.name, &spec.driver.options),
            ipv6_enabled: spec.ipv6,
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            ipam_options: (!spec.ipam.is_empty()).then(|| json::IpamOptions {
                driver: driver("default", &spec.ipam_options),
                configs: spec
                    .ipam
                    .iter()
                    .map(|c| json::ClusterIpamConfig {
                        subnet: c.subnet.map(|s| s.to_string()).unwrap_or_default(),
                        range: c.range.map(|r| r.to_string()).unwrap_or_default(),
                        gateway: c.gateway.map(|g| g.to_string()).unwrap_or_default(),
                    })
                    .collect(),
            }),
            scope: "swarm".to_owned(),
        },
        driver_state: driver(&driver_name(spec), &driver_state(network)),
        ipam_options: Some(json::IpamOptions {
            driver: driver("default", &BTreeMap::new()),
            configs: show_subnets(&network.subnets, &spec.ipam).into_iter().map(Into::into).collect(),
        }),
    }
}

#[cfg(test)]
mod tests;
