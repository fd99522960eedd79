//! Declared and published ports of a new container.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use skep_proto::model::engine::PortBinding;
use skep_proto::model::service::Protocol;

use crate::RequestError;
use crate::types::container as json;

/// Parses `80/tcp` or `80`.
///
/// # Errors
/// 400 for anything else.
pub fn port(text: &str) -> Result<(u16, Protocol), RequestError> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = match protocol {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        "sctp" => Protocol::Sctp,
        other => return Err(RequestError::bad_request(format!("invalid proto: {other}"))),
    };
    let number = number.parse().ok().filter(|n| *n != 0);
    number
        .map(|n| (n, protocol))
        .ok_or_else(|| RequestError::bad_request(format!("invalid port specification: \"{text}\"")))
}

/// Parses `80/tcp` or `8000-8010/udp` into the first and the last port.
///
/// # Errors
/// 400 for anything else.
pub fn port_range(text: &str) -> Result<(RangeInclusive<u16>, Protocol), RequestError> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let (first, protocol) = port(&format!("{first}/{protocol}"))?;
    let (last, _) = port(last)?;
    Ok((first..=last, protocol))
}

pub(super) fn bindings(
    given: &BTreeMap<String, Option<Vec<json::PortBinding>>>,
) -> Result<Vec<PortBinding>, RequestError> {
    let mut bindings = Vec::new();
    for (key, hosts) in given {
        let (container_port, protocol) = port(key)?;
        let hosts = hosts.as_deref().unwrap_or_default();
        for json::PortBinding { host_ip, host_port } in hosts {
            let host_ip: Option<IpAddr> = match host_ip.as_str() {
                "" => None,
                text => {
                    Some(text.parse().map_err(|_| RequestError::bad_request(format!("invalid IP address: {text}")))?)
                }
            };
            let HostPorts { first: host_port, last: host_port_last } = match host_port.as_str() {
                "" | "0" => HostPorts { first: None, last: None },
                text => host_ports(text)?,
            };
            bindings.push(PortBinding { protocol, container_port, host_ip, host_port, host_port_last });
        }
        if hosts.is_empty() {
            bindings.push(on_any_host_port(protocol, container_port));
        }
    }
    Ok(bindings)
}

/// Publishes a port on a host port that the node chooses.
fn on_any_host_port(protocol: Protocol, container_port: u16) -> PortBinding {
    PortBinding { protocol, container_port, host_ip: None, host_port: None, host_port_last: None }
}

/// Adds the declared ports that are not published yet.
pub fn publish(declared: &[(Protocol, u16)], ports: &mut Vec<PortBinding>) {
    let mut published: HashSet<_> = ports.iter().map(|port| (port.protocol, port.container_port)).collect();
    let missing = declared.iter().filter(|port| published.insert(**port));
    ports.extend(missing.map(|(protocol, port)| on_any_host_port(*protocol, *port)));
}

struct HostPorts {
    first: Option<u16>,
    last: Option<u16>,
}

/// Parses `8080`, or a range `8000-8010` from which the node chooses a port.
fn host_ports(text: &str) -> Result<HostPorts, RequestError> {
    let wrong = || RequestError::bad_request(format!("invalid port specification: \"{text}\""));
    let number = |text: &str| text.parse().ok().filter(|number: &u16| *number != 0).ok_or_else(wrong);
    match text.split_once('-') {
        None => Ok(HostPorts { first: Some(number(text)?), last: None }),
        Some((first, last)) => {
            let first = number(first)?;
            let last = number(last)?;
            if first > last {
                return Err(wrong());
            }
            Ok(HostPorts { first: Some(first), last: (last != first).then_some(last) })
        }
    }
}

pub(super) fn exposed(key: &str) -> Result<(Protocol, u16), RequestError> {
    let (number, protocol) = port(key)?;
    Ok((protocol, number))
}
