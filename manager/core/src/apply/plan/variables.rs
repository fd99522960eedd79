//! Variables that had a value at the last apply and have none now, as in a clone without its `.env`.

use std::collections::BTreeMap;

use skep_proto::model::ServiceSpec;
use skep_proto::model::stack::plan::Loss;
use skep_proto::model::stack::wanted::variables::Part;
use skep_proto::reference::{full_image, without_digest};

use super::{Observed, Wanted};

pub fn losses(wanted: &Wanted, observed: &Observed) -> Vec<Loss> {
    if wanted.is_rollback {
        return Vec::new();
    }
    let Some(now) = &wanted.directives.variables else { return Vec::new() };
    let known = observed.last.as_ref().and_then(|last| last.directives.variables.as_ref());
    let specs = |service: &String| {
        let present = &observed.services.get(service)?.spec;
        let before = observed.last.as_ref().and_then(|last| last.services.get(service));
        Some((before.unwrap_or(present), wanted.services.get(service)?))
    };
    let mut lost = BTreeMap::new();
    for (name, uses) in &now.unset {
        // If the last apply recorded no variables, a lost value shows only as a change of the field that uses it.
        let has_changed =
            |(service, part): &(String, Part)| specs(service).is_some_and(|(old, new)| differs(part, old, new));
        let how = match known {
            Some(known) if known.set.contains(name) => "had a value at the last apply, and has none now",
            None if uses.iter().any(has_changed) => {
                "has no value, but the stack runs with a value other than its default"
            }
            Some(_) | None => continue,
        };
        lost.insert(name.as_str(), (uses.first().map_or("", |(service, _)| service), how));
    }
    for service in now.lacking_files.iter().filter(|own| known.is_none_or(|known| !known.lacking_files.contains(*own)))
    {
        let Some((old, new)) = specs(service).map(|(old, new)| (environment(old), environment(new))) else { continue };
        for name in old.into_keys().filter(|name| !new.contains_key(name)) {
            lost.insert(name, (service, "had a value at the last apply, and an env_file is missing or empty now"));
        }
    }
    for (service, name) in &now.empty_in_files {
        if specs(service).is_some_and(|(old, _)| environment(old).contains_key(name.as_str())) {
            lost.entry(name).or_insert((service, "had a value at the last apply, and is empty in an env_file now"));
        }
    }
    let loss = |(name, (service, how)): (&str, (&str, &str))| Loss {
        name: name.to_owned(),
        text: format!("the variable {name} {how}: set it, for example in .env or with --env-file"),
        about: service.to_owned(),
    };
    lost.into_iter().map(loss).collect()
}

/// Copies the last revision's record of variables into the `next` revision, for a service that is not in the given
/// files.
pub(super) fn keep(service: &str, last: &Wanted, given: &Wanted, next: &mut Wanted) {
    let all = (&last.directives.variables, &given.directives.variables, &mut next.directives.variables);
    let (Some(last), Some(given), Some(next)) = all else { return };
    next.set.extend(last.set.iter().filter(|name| !given.unset.contains_key(*name)).cloned());
    next.lacking_files.extend(last.lacking_files.get(service).cloned());
}

/// The variables of its containers that have a value.
fn environment(spec: &ServiceSpec) -> BTreeMap<&str, &str> {
    let lines = spec.task.containers.iter().flat_map(|container| &container.env);
    lines.filter_map(|line| line.split_once('=')).filter(|(_, value)| !value.is_empty()).collect()
}

/// Whether `old` has something in this part, and `new` something else.
fn differs(part: &Part, old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let old = values(part, old);
    old.iter().any(|text| !text.is_empty()) && old != values(part, new)
}

fn values(part: &Part, spec: &ServiceSpec) -> Vec<String> {
    let Some(container) = spec.task.containers.first() else { return Vec::new() };
    let labels = &spec.annotations.labels;
    match part {
        Part::Environment(name) => {
            environment(spec).remove(name.as_str()).map(str::to_owned).into_iter().collect::<Vec<_>>()
        }
        Part::Label(key) => labels.get(key).into_iter().chain(container.labels.get(key)).cloned().collect(),
        Part::Image => vec![full_image(without_digest(&container.image))],
        Part::Command => [&container.command[..], &container.args].concat(),
        Part::User => vec![container.user.clone()],
        Part::Ports => {
            let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
            ports.map(|port| format!("{:?}", (port.address, port.published, port.target))).collect()
        }
        Part::Routes => spec.routes().iter().map(|route| route.host.clone()).collect(),
        Part::Other => Vec::new(),
    }
}
