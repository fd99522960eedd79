//! The networks of a new container, and requests to join one.

use std::net::{IpAddr, Ipv4Addr};

use skep_proto::model::addressing::Family;
use skep_proto::model::engine::{LocalNetwork, NetworkEndpoint, NetworkMode};

use super::links;
use crate::RequestError;
use crate::types::container as json;

/// Docker's words (moby `runconfig/errors.go`).
const ADDRESSES: &str = "user specified IP address is supported on user defined networks only";
const ALIASES: &str = "network-scoped alias is supported only for containers in user defined networks";

/// The networks of a new container.
///
/// # Errors
/// 400 for contradictions, 501 for unsupported values.
pub fn read(mode: &str, config: json::NetworkingConfig, disabled: bool) -> Result<NetworkMode, RequestError> {
    let json::NetworkingConfig { endpoints_config: mut endpoints } = config;
    if disabled {
        return Ok(NetworkMode::None);
    }
    for name in ["default", "bridge", "host", "none"] {
        let Some(endpoint) = endpoints.get(name) else { continue };
        let endpoint = read_endpoint(name, endpoint.clone())?;
        let refused = [(!endpoint.addresses.is_empty(), ADDRESSES), (!endpoint.aliases.is_empty(), ALIASES)];
        if let Some((_, text)) = refused.into_iter().find(|(is_given, _)| *is_given) {
            return Err(RequestError::bad_request(text));
        }
    }
    match mode {
        "host" => return Ok(NetworkMode::Host),
        "none" => return Ok(NetworkMode::None),
        "container:" => {
            return Err(RequestError::bad_request(
                "invalid network mode: invalid container format container:<name|id>",
            ));
        }
        _ => {}
    }
    if let Some(other) = mode.strip_prefix("container:") {
        return Ok(NetworkMode::ContainerNamed(other.to_owned()));
    }
    let mut list = Vec::new();
    if ["", "default", "bridge"].contains(&mode) {
        let mut uses_bridge = false;
        let mut bridge = NetworkEndpoint::default();
        for endpoint in ["default", "bridge"].into_iter().filter_map(|name| endpoints.remove(name)) {
            uses_bridge = true;
            let endpoint = read_endpoint("bridge", endpoint)?;
            // Its links are also in the container's, and are made there.
            bridge = NetworkEndpoint { mac: bridge.mac.or(endpoint.mac), links: Vec::new(), ..endpoint };
        }
        let usual = NetworkEndpoint { network: bridge.network.clone(), ..NetworkEndpoint::default() };
        if endpoints.is_empty() && bridge == usual {
            return Ok(NetworkMode::Bridge);
        }
        if uses_bridge {
            list.push(bridge);
        }
    } else {
        list.push(read_endpoint(mode, endpoints.remove(mode).unwrap_or_default())?);
    }
    for (name, endpoint) in endpoints {
        list.push(read_endpoint(&name, endpoint)?);
    }
    Ok(NetworkMode::Networks(list))
}

/// Refuses a requested address in a subnet that the node has chosen, as Docker does before API 1.52.
///
/// # Errors
/// 400 with Docker's message.
pub fn check_subnet_is_given(endpoint: &NetworkEndpoint, networks: &[LocalNetwork]) -> Result<(), RequestError> {
    let is_named = |network: &&LocalNetwork| [&network.name, &network.id].contains(&&endpoint.network);
    let Some(network) = networks.iter().find(is_named).filter(|network| !network.chosen.is_empty()) else {
        return Ok(());
    };
    let given = || network.subnets.iter().map(|subnet| subnet.subnet).filter(|net| !network.chosen.contains(net));
    if endpoint.addresses.iter().all(|address| given().any(|net| net.addr().is_ipv4() == address.is_ipv4())) {
        return Ok(());
    }
    Err(RequestError::bad_request(
        "user specified IP address is supported only when connecting to networks with user configured subnets",
    ))
}

/// Reads the request to connect a container to a network. Clients also send endpoints that they copied from an
/// inspection: the current addresses and ids in them are ignored.
///
/// # Errors
/// 400 for an invalid address.
pub fn read_endpoint(network: &str, endpoint: json::EndpointConfig) -> Result<NetworkEndpoint, RequestError> {
    let json::EndpointConfig {
        ipam_config,
        aliases,
        links,
        driver_opts,
        gw_priority,
        mac_address,
        ip_address,
        endpoint_id,
    } = endpoint;
    let json::EndpointIpam { ipv4_address, ipv6_address, link_local_ips } = ipam_config;
    let mac = requested_mac(&mac_address, &ip_address, &endpoint_id)?;
    let mut addresses = Vec::new();
    // Docker's message.
    let invalid = |family: Family, text: &str| {
        RequestError::bad_request(format!("invalid endpoint settings:\ninvalid {} address: {text}", family.as_str()))
    };
    for (family, text) in [(Family::V4, &ipv4_address), (Family::V6, &ipv6_address)] {
        if !text.is_empty() {
            let parsed = text.parse::<IpAddr>().ok().filter(|address| Family::of(*address) == family);
            addresses.push(parsed.ok_or_else(|| invalid(family, text))?);
        }
    }
    let links = links.iter().map(|link| links::parse(link)).collect::<Result<_, _>>()?;
    Ok(NetworkEndpoint {
        network: network.to_owned(),
        aliases,
        addresses,
        mac,
        links,
        driver_options: driver_opts,
        gateway_priority: gw_priority,
        link_local: link_local_ips.iter().map(|text| link_local(text)).collect::<Result<_, _>>()?,
    })
}

fn link_local(text: &str) -> Result<IpAddr, RequestError> {
    let is_link_local = |address: &IpAddr| match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    text.parse().ok().filter(is_link_local).ok_or_else(|| {
        RequestError::bad_request(format!("invalid endpoint settings:\ninvalid link-local IP address: {text}"))
    })
}

/// The MAC address that the client chose. One that a client copied from an inspection counts only if it is not the one
/// that follows from the IPv4 address.
fn requested_mac(mac: &str, address: &str, endpoint_id: &str) -> Result<Option<[u8; 6]>, RequestError> {
    let mac = read_mac(mac)?;
    let own = address.parse::<Ipv4Addr>().map(|address| address.octets()).ok();
    let is_automatic = |mac: &[u8; 6]| own.is_none_or(|[a, b, c, d]| *mac == [0x02, 0x42, a, b, c, d]);
    Ok(mac.filter(|mac| endpoint_id.is_empty() || !is_automatic(mac)))
}

/// Six hexadecimal numbers with colons or hyphens; `None` for an empty text.
fn read_mac(text: &str) -> Result<Option<[u8; 6]>, RequestError> {
    if text.is_empty() {
        return Ok(None);
    }
    let part = |part: &str| if part.len() == 2 { u8::from_str_radix(part, 16).ok() } else { None };
    let parts: Option<Vec<u8>> = text.split([':', '-']).map(part).collect();
    let mac = parts.and_then(|parts| <[u8; 6]>::try_from(parts).ok());
    // The lowest bit of the first byte marks groups, and no interface can have such an address.
    let mac = mac.filter(|mac| mac[0] & 1 == 0 && *mac != [0; 6]);
    mac.map(Some).ok_or_else(|| RequestError::bad_request(format!("{text} is not a valid mac address")))
}

/// Adds `MacAddress` of older clients, which means the first network.
///
/// # Errors
/// 400 with Docker's message.
pub fn with_mac(mut network: NetworkMode, text: &str) -> Result<NetworkMode, RequestError> {
    let Some(mac) = read_mac(text)? else { return Ok(network) };
    if matches!(network, NetworkMode::Bridge) {
        let bridge = NetworkEndpoint { network: "bridge".into(), ..NetworkEndpoint::default() };
        network = NetworkMode::Networks(vec![bridge]);
    }
    match &mut network {
        NetworkMode::Networks(list) => {
            let first = list.first_mut().filter(|first| first.mac.is_none_or(|own| own == mac));
            let first = first.ok_or_else(|| {
                RequestError::bad_request(
                    "the container-wide MAC address must match the endpoint-specific MAC address for the main network, or \
                     be left empty",
                )
            })?;
            first.mac = Some(mac);
            Ok(network)
        }
        NetworkMode::None => Ok(network),
        _ => Err(RequestError::bad_request("conflicting options: mac-address and the network mode")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mac_address_is_kept_unless_it_follows_from_the_address() {
        let endpoint = |mac: &str, id: &str| {
            let endpoint = json::EndpointConfig {
                mac_address: mac.into(),
                endpoint_id: id.into(),
                ip_address: "172.17.0.2".into(),
                ..json::EndpointConfig::default()
            };
            read_endpoint("net", endpoint).map(|endpoint| endpoint.mac)
        };
        assert_eq!(endpoint("02:42:ac:11:00:02", ""), Ok(Some([2, 0x42, 172, 17, 0, 2])));
        assert_eq!(endpoint("02:42:ac:11:00:02", "ab"), Ok(None));
        assert_eq!(endpoint("02-00-00-00-00-07", "ab"), Ok(Some([2, 0, 0, 0, 0, 7])));
        for wrong in ["02:42", "01:00:5e:00:00:01", "00:00:00:00:00:00", "2:42:ac:11:0:2", "x"] {
            assert!(endpoint(wrong, "").is_err(), "{wrong}");
        }
    }

    #[test]
    fn older_clients_give_the_address_to_the_first_network() {
        let with = |network| with_mac(network, "02:00:00:00:00:07");
        let NetworkMode::Networks(list) = with(NetworkMode::Bridge).unwrap() else { panic!("a network") };
        assert_eq!((list[0].network.as_str(), list[0].mac), ("bridge", Some([2, 0, 0, 0, 0, 7])));
        assert!(with(NetworkMode::Host).is_err());
        let other = NetworkEndpoint { mac: Some([2; 6]), ..NetworkEndpoint::default() };
        assert!(with(NetworkMode::Networks(vec![other])).is_err());
    }
}
