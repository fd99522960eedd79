//! `network_mode: service:NAME` and `container:NAME`: the task runs in the network namespace of another service's.

use skep_proto::model::task::NetworkAttachmentSpec;
use skep_proto::model::task_network::SHARED_NETWORK;

use crate::Problems;
use crate::stack::{Condition, Dependency, StackService};
use crate::yaml::Entry;

/// Keys that only the owner of the namespace can have, as with Docker.
const OF_OWNER: [&str; 5] = ["networks", "dns", "dns_search", "dns_opt", "extra_hosts"];

pub fn is_shared(mode: &str) -> bool {
    mode.starts_with("service:") || mode.starts_with("container:")
}

/// Attaches each such service to the one that it names, on which it then depends. `services` belongs to `declared`.
pub fn read_shared(declared: &[Entry], services: &mut [StackService], problems: &mut Problems) {
    for (position, entry) in declared.iter().enumerate() {
        let Some(node) = entry.value.get("network_mode") else { continue };
        let Some(mode) = node.as_text().filter(|mode| is_shared(mode)) else { continue };
        let Some(owner) = named(declared, mode).filter(|owner| *owner != position) else {
            let text = format!(
                "network_mode {mode}: no other active service of the files has that name: declare it, or use --profile"
            );
            problems.add(node.location, text);
            continue;
        };
        for key in OF_OWNER {
            if let Some(value) = entry.value.get(key).filter(|value| !super::is_default(value)) {
                let text = format!("{key}: the service has the network of {0}: give {key} to {0}", declared[owner].key);
                problems.add(value.location, text);
            }
        }
        let name = services[owner].spec.annotations.name.clone();
        let service = &mut services[position];
        let target = format!("{SHARED_NETWORK}{name}");
        service.spec.task.networks = vec![NetworkAttachmentSpec { target, ..NetworkAttachmentSpec::default() }];
        if service.depends_on.iter().all(|known| known.service != name) {
            service.depends_on.push(Dependency { service: name, condition: Condition::Started, is_required: true });
            service.depends_on.sort();
        }
    }
}

fn named(declared: &[Entry], mode: &str) -> Option<usize> {
    let (kind, name) = mode.split_once(':')?;
    declared.iter().position(|other| match kind {
        "service" => other.key == name,
        _ => other.value.get("container_name").and_then(|node| node.as_text()) == Some(name),
    })
}
