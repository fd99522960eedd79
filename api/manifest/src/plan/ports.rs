//! Published ports that the plan needs and other services have.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Observed, Plan, Refusal, Step};

/// A port of the nodes that a spec names.
struct Port {
    /// Number and protocol.
    key: (u64, String),
    is_mesh: bool,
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
        for (name, port) in written.iter().flat_map(|(name, ports)| ports.iter().map(move |port| (*name, port))) {
            let Some(seen) = observed.ports.get(&port.key) else { continue };
            let (holder, number) = (&seen.service, port.key.0);
            // Ports in host mode conflict only on the same node.
            if holder == name || !(seen.is_mesh || port.is_mesh) {
                continue;
            }
            let conflicts = |kept: &Port| kept.key == port.key && (kept.is_mesh || port.is_mesh);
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
        Some(Port { key: (number, protocol), is_mesh: port["PublishMode"] != "host" })
    };
    spec["EndpointSpec"]["Ports"].as_array().into_iter().flatten().filter_map(read).collect()
}
