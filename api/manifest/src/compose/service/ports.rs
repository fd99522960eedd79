//! Published ports: `8080:80`, `0.0.0.0:53:53/udp`, ranges, and the long form.

use std::net::IpAddr;

use skep_proto::model::service::{PortConfig, Protocol, PublishMode};

use crate::Problems;
use crate::compose::settings;
use crate::decode::{entries, items, parsed, text, unknown_key};
use crate::yaml::{Node, Value};

/// Maximum size of a range, which limits the size of a service.
const MAX_RANGE: usize = 1000;
const KEYS: [&str; 7] = ["target", "published", "protocol", "mode", "name", "host_ip", "app_protocol"];

/// `service` is the name by which other services reach this one.
pub fn read(node: &Node, service: &str, problems: &mut Problems) -> Vec<PortConfig> {
    let mut ports: Vec<PortConfig> = Vec::new();
    for item in items(node, "ports", problems) {
        let read = match &item.value {
            Value::Mapping(_) => long(item, service, problems),
            _ => short(&text(item, "a port", problems), service).unwrap_or_else(|message| {
                problems.add(item.location, message);
                Vec::new()
            }),
        };
        for port in read {
            // Like in Compose, equal entries count once.
            if ports.contains(&port) {
                continue;
            }
            let is_taken = |other: &PortConfig| {
                port.published.is_some() && (other.published, other.protocol) == (port.published, port.protocol)
            };
            if ports.iter().any(is_taken) {
                let number = port.published.unwrap_or_default();
                problems.add(item.location, format!("the port {number} is published twice"));
            }
            ports.push(port);
        }
    }
    ports
}

fn long(node: &Node, service: &str, problems: &mut Problems) -> Vec<PortConfig> {
    let mut port = PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 0,
        published: None,
        mode: PublishMode::Ingress,
        address: None,
    };
    let (mut published, mut address) = (None, None);
    for field in entries(node, "a port", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "target" => port.target = parsed(value, "target", "a port from 1 to 65535", problems).unwrap_or(0),
            "published" => {
                let written = text(value, "published", problems);
                published = range(&written).filter(|_| !written.is_empty());
                if published.is_none() && !matches!(written.as_str(), "" | "0") {
                    let text = format!("published is a port from 1 to 65535 or a range, not {written:?}");
                    problems.add(value.location, text);
                }
            }
            "name" => port.name = text(value, "name", problems),
            "protocol" => match protocol(&text(value, "protocol", problems)) {
                Some(protocol) => port.protocol = protocol,
                None => problems.add(value.location, "a protocol is tcp or udp"),
            },
            "mode" => match text(value, "mode", problems).as_str() {
                "ingress" => port.mode = PublishMode::Ingress,
                "host" => port.mode = PublishMode::Host,
                other => problems.add(value.location, format!("the mode of a port is ingress or host, not {other:?}")),
            },
            "host_ip" => address = Some((text(value, "host_ip", problems), value.location)),
            // A comment for the reader (Compose Specification, "ports", long syntax).
            "app_protocol" => {}
            key if key.starts_with("x-") => settings::foreign_extension(field, problems),
            _ => unknown_key(field, "a port", &KEYS, problems),
        }
    }
    if port.target == 0 {
        problems.add(node.location, "a port needs a target from 1 to 65535");
        return Vec::new();
    }
    if let Some((address, location)) = address
        && let Err(message) = all_addresses(&address, service, port.target)
    {
        problems.add(location, message);
    }
    match published {
        None => vec![port],
        Some(numbers) => numbers.into_iter().map(|n| PortConfig { published: Some(n), ..port.clone() }).collect(),
    }
}

fn protocol(text: &str) -> Option<Protocol> {
    match text {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        _ => None,
    }
}

/// Ports are published on all addresses of all nodes, so an entry may have no address or an unspecified one.
fn all_addresses(address: &str, service: &str, target: u16) -> Result<(), String> {
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
    match bare.parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => Ok(()),
        Ok(_) => Err(format!(
            "a port cannot be published on {bare} alone: skep publishes it on all addresses of all nodes. Services of the \
             stack reach it as {service}:{target} without it: remove the port, or the address if the network may use it"
        )),
        Err(_) if bare.is_empty() => Ok(()),
        Err(_) => Err(format!("{address:?} is not an IP address")),
    }
}

fn short(line: &str, service: &str) -> Result<Vec<PortConfig>, String> {
    let wrong = || format!("a port is [PUBLISHED:]TARGET[/PROTOCOL], not {line:?}");
    let (numbers, protocol_name) = line.split_once('/').unwrap_or((line, "tcp"));
    let protocol = protocol(protocol_name).ok_or_else(|| format!("a protocol is tcp or udp, not {protocol_name:?}"))?;
    // IPv6 addresses contain colons.
    let (published, target) = match numbers.rsplit_once(':') {
        None => ("", numbers),
        Some((before, target)) => match before.rsplit_once(':') {
            None => (before, target),
            Some((address, published)) => {
                let first = range(target).and_then(|targets| targets.first().copied()).ok_or_else(wrong)?;
                all_addresses(address, service, first)?;
                (published, target)
            }
        },
    };
    let targets = range(target).ok_or_else(wrong)?;
    let published = match published {
        // Like in Docker, the node chooses a free port.
        "" | "0" => None,
        numbers => Some(range(numbers).ok_or_else(wrong)?),
    };
    let port = |published, target| PortConfig {
        name: String::new(),
        protocol,
        target,
        published,
        mode: PublishMode::Ingress,
        address: None,
    };
    match (published, targets.as_slice()) {
        (None, targets) => Ok(targets.iter().map(|target| port(None, *target)).collect()),
        // Like in `docker stack deploy`, all published ports are routed to the target port.
        (Some(published), [target]) => Ok(published.into_iter().map(|n| port(Some(n), *target)).collect()),
        (Some(published), targets) if published.len() == targets.len() => {
            Ok(published.into_iter().zip(targets).map(|(n, target)| port(Some(n), *target)).collect())
        }
        _ => Err(format!("the two ranges of {line:?} differ in length")),
    }
}

/// Parses `80` or `8000-8010`.
fn range(text: &str) -> Option<Vec<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (first > 0 && first <= last && usize::from(last - first) < MAX_RANGE).then(|| (first..=last).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(line: &str) -> Result<Vec<(Option<u16>, u16)>, String> {
        short(line, "web").map(|ports| ports.iter().map(|p| (p.published, p.target)).collect())
    }

    #[test]
    fn ranges_are_paired_and_invalid_ports_are_refused() {
        assert_eq!(pairs("8000-8001:80-81/udp"), Ok(vec![(Some(8000), 80), (Some(8001), 81)]));
        assert_eq!(pairs("8000-8001:80"), Ok(vec![(Some(8000), 80), (Some(8001), 80)]));
        for wrong in ["", "0", "70000", "80/icmp", "1-2:1-3", "1-5000", "a:b", "x:80:80"] {
            assert!(short(wrong, "web").is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_unspecified_addresses_are_accepted() {
        for all in ["0.0.0.0:80:81", ":80:81", "[::]:80:81", ":::80:81"] {
            assert_eq!(pairs(all), Ok(vec![(Some(80), 81)]), "{all}");
        }
        for free in [":81", "81", "0:81", "0.0.0.0::81"] {
            assert_eq!(pairs(free), Ok(vec![(None, 81)]), "{free}");
        }
        for single in ["127.0.0.1:5432:5432", "[::1]:5432:5432", "::1:5432:5432", "10.0.0.1::5432"] {
            let error = pairs(single).unwrap_err();
            assert!(error.contains("reach it as web:5432 without it: remove the port"), "{single}: {error}");
        }
    }
}
