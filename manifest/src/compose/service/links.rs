//! Additional names of services. On a single host `container_name`, `hostname` and the aliases of `links` resolve (moby
//! `buildEndpointDNSNames`; Compose Specification, `links`), so they become aliases on the service's networks. A link
//! is also a dependency.

use std::collections::BTreeMap;

use skep_proto::model::task::NetworkAttachmentSpec;

use super::dependencies;
use crate::Problems;
use crate::decode::texts;
use crate::stack::{Condition, Dependency, StackService};
use crate::yaml::Entry;

/// Adds an alias on each network that supports aliases. Placeholders are skipped.
pub fn add(name: &str, attachments: &mut [NetworkAttachmentSpec]) {
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    // The node's own networks have no aliases.
    for attachment in attachments.iter_mut().filter(|attachment| is_name && !attachment.aliases.is_empty()) {
        if !attachment.aliases.iter().any(|alias| alias == name) {
            attachment.aliases.push(name.to_owned());
        }
    }
}

/// Reads `links` of all services: `SERVICE` or `SERVICE:ALIAS`.
pub fn read(declared: &[Entry], services: &mut [StackService], problems: &mut Problems) {
    let mut linked: BTreeMap<String, String> = BTreeMap::new();
    let positions: BTreeMap<&str, usize> = declared.iter().enumerate().map(|(at, entry)| (&*entry.key, at)).collect();
    let mut dependencies = Vec::new();
    for (position, entry) in declared.iter().enumerate() {
        let Some(node) = entry.value.get("links") else { continue };
        for link in texts(node, "links", problems) {
            let (service, alias) = link.split_once(':').unwrap_or((&link, &link));
            let Some(target) = positions.get(service) else {
                let text = format!("links: the service {service} is not declared: nothing is linked");
                problems.warn(node.location, text);
                continue;
            };
            dependencies.push((position, *target));
            if alias == service {
                continue;
            }
            // An alias applies to all services of a network, not only to the one with the link.
            let taken = positions.contains_key(alias).then(|| alias.to_owned());
            let taken = taken.or_else(|| linked.get(alias).filter(|other| *other != service).cloned());
            if let Some(other) = taken {
                let text =
                    format!("links: {alias} is {other} to other services: use the name {service} in {}", entry.key);
                problems.add(node.location, text);
                continue;
            }
            linked.insert(alias.to_owned(), service.to_owned());
        }
    }
    for (alias, key) in linked {
        let service = &mut services[positions[key.as_str()]];
        add(&alias, &mut service.spec.task.networks);
        service.other_names.push(alias);
    }
    add_dependencies(services, &dependencies, problems);
}

/// `links` has the positions of the service with the link and of its target. `depends_on` wins.
fn add_dependencies(services: &mut [StackService], links: &[(usize, usize)], problems: &mut Problems) {
    let mut waits = dependencies::waits(services);
    links.iter().for_each(|(from, to)| waits[*from].push(*to));
    if let (Some((first, _)), Some(_)) = (links.first(), dependencies::find_cycle(&waits)) {
        let text = "links: services link to each other, so links do not order the start: use depends_on";
        return problems.warn(services[*first].location, text);
    }
    for (from, to) in links {
        let service = services[*to].spec.annotations.name.clone();
        services[*from].depends_on.push(Dependency { service, condition: Condition::Started, is_required: true });
    }
    for service in services {
        service.depends_on.sort_by(|a, b| a.service.cmp(&b.service));
        service.depends_on.dedup_by(|later, first| later.service == first.service);
    }
}
