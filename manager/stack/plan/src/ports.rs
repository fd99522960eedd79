//! Published ports that the plan needs and other services have.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use skep_proto::model::ServiceSpec;
use skep_proto::model::service::{PortConfig, Protocol, PublishMode, addresses_overlap};

use super::{Observed, Plan, Refusal, Step};

/// A port of the nodes that a spec names.
struct Port {
    /// Number and protocol.
    key: (u16, Protocol),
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
type Wait<'a> = (&'a String, &'a String, u16);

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

fn published(spec: &ServiceSpec) -> Vec<Port> {
    let read = |port: &PortConfig| {
        let number = port.published.filter(|number| *number > 0)?;
        Some(Port { key: (number, port.protocol), is_mesh: port.mode == PublishMode::Ingress, address: port.address })
    };
    spec.ports().filter_map(read).collect()
}

/// An update keeps the addresses of ports, the host options and the pod's settings that it does not mention, so their
/// removal must be explicit.
pub(super) fn mark_removals(spec: &mut ServiceSpec, seen: &ServiceSpec) {
    if seen.ports().any(|port| port.address.is_some()) {
        for port in spec.endpoint.iter_mut().flat_map(|endpoint| &mut endpoint.ports) {
            port.address.get_or_insert(Ipv4Addr::UNSPECIFIED.into());
        }
    }
    let Some((container, before)) = spec.task.containers.first_mut().zip(seen.task.containers.first()) else { return };
    if before.host_options.is_some() {
        container.host_options.get_or_insert_default();
    }
    if before.pod.is_some() && before.name.is_empty() {
        container.pod.get_or_insert_default();
    }
}
