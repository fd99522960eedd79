//! Published ports that the plan needs and other services have.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Value, json};
use skep_proto::model::service::addresses_overlap;

use super::{Observed, Plan, Refusal, Step};

/// A port of the nodes that a spec names.
struct Port {
    /// Number and protocol.
    key: (u64, String),
    is_mesh: bool,
    address: Option<IpAddr>,
}

impl Plan {
    /// If the plan removes the service that has a port, the removal comes first. If it takes the port from that service,
    /// the leader finds the order. Otherwise the port is a refusal.
    pub(super) fn ports(&mut self, observed: &Observed) {
        let (mut written, mut removed) = (BTreeMap::new(), BTreeSet::new());
        for step in &self.steps {
            if let Step::MakeService { name, spec, .. } | Step::ChangeService { name, spec, .. } = step {
                written.insert(name, published(spec));
            } else if let Step::RemoveService { name, .. } = step {
                removed.insert(name);
            }
        }
        let (mut first, mut waits) = (BTreeSet::new(), Vec::new());
        let needed = written.iter().flat_map(|(name, ports)| ports.iter().map(move |port| (*name, port)));
        let held = needed.flat_map(|(name, port)| {
            observed.ports.get(&port.key).into_iter().flatten().map(move |seen| (name, port, seen))
        });
        for (name, port, seen) in held.filter(|(_, port, seen)| addresses_overlap(port.address, seen.address)) {
            let (holder, number) = (&seen.service, port.key.0);
            // Ports in host mode conflict only on the same node.
            if holder == name || !(seen.is_mesh || port.is_mesh) {
                continue;
            }
            let conflicts = |kept: &Port| {
                kept.key == port.key && (kept.is_mesh || port.is_mesh) && addresses_overlap(kept.address, port.address)
            };
            if removed.contains(holder) {
                first.insert(holder.clone());
            } else if written.get(holder).is_some_and(|ports| !ports.iter().any(conflicts)) {
                waits.push((name, holder, number));
            } else {
                let message = format!(
                    "the port {number} of the nodes is published by the service {holder}: publish another one, or remove that service"
                );
                self.refusals.push(Refusal { about: name.clone(), message });
            }
        }
        for (name, holder, number) in cycles(waits) {
            let message = format!(
                "the service {name} needs the port {number} of {holder}, and services cannot exchange ports in one apply: first apply the files with a free port for one of them"
            );
            self.refusals.push(Refusal { about: name.clone(), message });
        }
        let goes_first = |step: &Step| matches!(step, Step::RemoveService { name, .. } if first.contains(name));
        self.steps.sort_by_key(|step| !goes_first(step));
    }
}

/// A service, the service that must be changed before it, and the port.
type Wait<'a> = (&'a String, &'a String, u64);

/// The waits that no order of changes ends.
fn cycles(mut waits: Vec<Wait<'_>>) -> Vec<Wait<'_>> {
    loop {
        let count = waits.len();
        let (waiting, awaited): (BTreeSet<_>, BTreeSet<_>) = waits.iter().map(|wait| (wait.0, wait.1)).unzip();
        waits.retain(|(name, holder, _)| waiting.contains(holder) && awaited.contains(name));
        if waits.len() == count {
            return waits;
        }
    }
}

fn published(spec: &Value) -> Vec<Port> {
    let read = |port: &Value| {
        let number = port["PublishedPort"].as_u64().filter(|number| *number > 0)?;
        let protocol = port["Protocol"].as_str().unwrap_or("tcp").to_owned();
        Some(Port {
            key: (number, protocol),
            is_mesh: port["PublishMode"] != "host",
            address: port["HostIP"].as_str().and_then(|text| text.parse().ok()),
        })
    };
    spec["EndpointSpec"]["Ports"].as_array().into_iter().flatten().filter_map(read).collect()
}

/// An update keeps addresses of ports and host options that it does not mention, so their removal must be explicit.
pub(super) fn mark_removals(spec: &mut Value, seen: &Value) {
    if seen["EndpointSpec"]["Ports"].as_array().into_iter().flatten().any(|port| port["HostIP"].is_string()) {
        let ports = spec.pointer_mut("/EndpointSpec/Ports").and_then(Value::as_array_mut);
        for port in ports.into_iter().flatten().filter_map(Value::as_object_mut) {
            port.entry("HostIP").or_insert_with(|| json!("0.0.0.0"));
        }
    }
    if seen["TaskTemplate"]["ContainerSpec"]["HostOptions"].is_object()
        && let Some(container) = spec.pointer_mut("/TaskTemplate/ContainerSpec").and_then(Value::as_object_mut)
    {
        container.entry("HostOptions").or_insert_with(|| json!({}));
    }
}
