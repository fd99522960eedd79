//! Published ports: `8080:80`, `127.0.0.1:53:53/udp`, ranges, and the long form.

use std::net::IpAddr;

use skep_proto::model::service::{PortConfig, Protocol, PublishMode};

use crate::Problems;
use crate::compose::settings;
use crate::decode::{entries, items, parsed, text, unknown_key};
use crate::yaml::{Node, Value};

/// Maximum size of a range, which limits the size of a service.
const MAX_RANGE: usize = 1000;
const KEYS: [&str; 7] = ["target", "published", "protocol", "mode", "name", "host_ip", "app_protocol"];

pub fn read(node: &Node, is_swarm: bool, problems: &mut Problems) -> Vec<PortConfig> {
    let mut ports: Vec<PortConfig> = Vec::new();
    for item in items(node, "ports", problems) {
        let read = match &item.value {
            Value::Mapping(_) => long(item, problems),
            _ => short(&text(item, "a port", problems)).unwrap_or_else(|message| {
                problems.add(item.location, message);
                Vec::new()
            }),
        };
        if let Some(address) = read.first().and_then(|port| port.address)
            && is_swarm
        {
            let text = format!(
                "`stack deploy` cannot publish a port on {address} alone: use `skep apply`, or remove the address if the \
                 network may use the port"
            );
            problems.add(item.location, text);
        }
        for port in read {
            // Like in Compose, equal entries count once. A port on all addresses is also open on each one.
            let covers = |all: &PortConfig, one: &PortConfig| {
                all.overlaps(one) && *all == PortConfig { address: None, ..one.clone() }
            };
            if ports.iter().any(|other| *other == port || covers(other, &port)) {
                continue;
            }
            ports.retain(|other| !covers(&port, other));
            if ports.iter().any(|other| other.overlaps(&port)) {
                let number = port.published.unwrap_or_default();
                problems.add(item.location, format!("the port {number} is published twice"));
            }
            ports.push(port);
        }
    }
    ports
}

fn long(node: &Node, problems: &mut Problems) -> Vec<PortConfig> {
    let mut port = PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 0,
        published: None,
        mode: PublishMode::Ingress,
        address: None,
    };
    let mut published = None;
    for field in entries(node, "a port", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "target" => port.target = parsed(value, "target", "a port from 1 to 65535", problems).unwrap_or(0),
            "published" => {
                let written = text(value, "published", problems);
                published = if written.is_empty() { None } else { range(&written) };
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
            "host_ip" => match address(&text(value, "host_ip", problems)) {
                Ok(address) => port.address = address,
                Err(message) => problems.add(value.location, message),
            },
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
    match published {
        None => vec![port],
        Some(numbers) => numbers.into_iter().map(|n| PortConfig { published: Some(n), ..port.clone() }).collect(),
    }
}

fn protocol(text: &str) -> Option<Protocol> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        _ => None,
    }
}

/// `None` for all addresses, of both IP versions.
fn address(written: &str) -> Result<Option<IpAddr>, String> {
    let bare = written.strip_circumfix('[', ']').unwrap_or(written);
    match bare.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(address) if address.is_multicast() => Err(format!("{address} is no address of a node")),
        Ok(address) => Ok(Some(address).filter(|address| !address.is_unspecified())),
        Err(_) if bare.is_empty() => Ok(None),
        Err(_) => Err(format!("{written:?} is not an IP address")),
    }
}

fn short(line: &str) -> Result<Vec<PortConfig>, String> {
    let wrong = || {
        format!("a port is [[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL], with at most {MAX_RANGE} in a range, not {line:?}")
    };
    let (numbers, protocol_name) = line.split_once('/').unwrap_or((line, "tcp"));
    let protocol = protocol(protocol_name).ok_or_else(|| format!("a protocol is tcp or udp, not {protocol_name:?}"))?;
    // IPv6 addresses contain colons.
    let (before, target) = numbers.rsplit_once(':').unwrap_or(("", numbers));
    let (written, published) = before.rsplit_once(':').unwrap_or(("", before));
    let address = address(written)?;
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
        address,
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
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    (first > 0 && first <= last && usize::from(last - first) < MAX_RANGE).then(|| (first..=last).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(line: &str) -> Result<Vec<(Option<u16>, u16)>, String> {
        short(line).map(|ports| ports.iter().map(|p| (p.published, p.target)).collect())
    }

    #[test]
    fn ranges_are_paired_and_invalid_ports_are_refused() {
        assert_eq!(pairs("8000-8001:80-81/udp"), Ok(vec![(Some(8000), 80), (Some(8001), 81)]));
        assert_eq!(pairs("8000-8001:80"), Ok(vec![(Some(8000), 80), (Some(8001), 80)]));
        for wrong in ["", "0", "70000", "80/icmp", "1-2:1-3", "1-5000", "a:b", "x:80:80"] {
            assert!(short(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_unspecified_address_stands_for_all() {
        for all in ["0.0.0.0:80:81", ":80:81", "[::]:80:81", ":::80:81"] {
            assert_eq!(pairs(all), Ok(vec![(Some(80), 81)]), "{all}");
        }
        for free in [":81", "81", "0:81", "0.0.0.0::81"] {
            assert_eq!(pairs(free), Ok(vec![(None, 81)]), "{free}");
        }
        for (line, address) in
            [("127.0.0.1:1:2", "127.0.0.1"), ("[::1]:1:2", "::1"), ("::1:1:2", "::1"), ("10.0.0.1::2", "10.0.0.1")]
        {
            assert_eq!(short(line).unwrap()[0].address, address.parse().ok(), "{line}");
        }
    }
}
