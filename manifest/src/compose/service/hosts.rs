//! `extra_hosts`.

use std::net::IpAddr;

use crate::Problems;
use crate::decode::{items, text, texts};
use crate::problem::SourceLocation;
use crate::yaml::{Node, Value};

/// Stands for the address of the task's node (moby `daemon/container_operations.go`). The node replaces it.
const HOST_GATEWAY: &str = "host-gateway";

struct ExtraHost {
    name: String,
    address: String,
    location: SourceLocation,
}

/// Converts `NAME:IP` or `NAME=IP` to lines of `/etc/hosts`.
pub fn read(node: &Node, problems: &mut Problems) -> Vec<String> {
    let mut hosts = Vec::new();
    if let Value::Mapping(entries) = &node.value {
        for entry in entries {
            for address in texts(&entry.value, "extra_hosts", problems) {
                hosts.push(ExtraHost { name: entry.key.clone(), address, location: entry.value.location });
            }
        }
    } else {
        for item in items(node, "extra_hosts", problems) {
            let line = text(item, "extra_hosts", problems);
            match line.split_once(['=', ':']) {
                Some((name, address)) if !name.is_empty() => {
                    hosts.push(ExtraHost {
                        name: name.to_owned(),
                        address: address.to_owned(),
                        location: item.location,
                    });
                }
                _ => problems.add(item.location, format!("an extra host is NAME:ADDRESS, not {line:?}")),
            }
        }
    }
    let line = |ExtraHost { name, address: written, location }| {
        // `/etc/hosts` does not allow brackets around IPv6 addresses.
        let bare = written.strip_circumfix('[', ']').unwrap_or(&written).trim();
        if bare != HOST_GATEWAY && bare.parse::<IpAddr>().is_err() {
            problems.add(
                location,
                format!("the address of the extra host {name} is an address or {HOST_GATEWAY}, not {written:?}"),
            );
        }
        format!("{bare} {name}")
    };
    hosts.into_iter().map(line).collect()
}
