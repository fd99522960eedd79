//! What the next plan knows of an apply: after its end, and while it is incomplete.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::{Observed, Plan, Step, Wanted, canonical, diff};
use crate::stack::origin_key;

/// The content of the next revision: the given files, and the remaining objects of earlier files.
pub fn remembered(wanted: &Wanted, plan: &Plan, observed: &Observed) -> Wanted {
    let mut whole = Wanted {
        scope: Vec::new(),
        is_return: false,
        directives: wanted.directives.remembered(),
        followers: BTreeMap::new(),
        other_names: BTreeMap::new(),
        unsettled: BTreeMap::new(),
        checkout: None,
        ..wanted.resolved(&plan.names)
    };
    let is_removed = |kind: &str, name: &str| {
        plan.steps.iter().any(|step| match step {
            Step::RemoveService { name: gone, .. } => kind == "service" && gone == name,
            Step::RemoveNetwork { name: gone, .. } => kind == "network" && gone == name,
            _ => false,
        })
    };
    if let Some(last) = &observed.last {
        let services = last.services.iter().filter(|(name, _)| observed.services.contains_key(*name));
        let networks = last.networks.iter().filter(|(name, _)| observed.networks.contains_key(*name));
        let services = services.map(|(name, spec)| ("service", name, plan.followed.get(name).unwrap_or(spec)));
        for (kind, name, value) in services.chain(networks.map(|(name, body)| ("network", name, body))) {
            let into = if kind == "service" { &mut whole.services } else { &mut whole.networks };
            if into.contains_key(name) || is_removed(kind, name) {
                continue;
            }
            into.insert(name.clone(), value.clone());
            if kind == "service" && last.directives.default_restart.contains(name) {
                whole.directives.default_restart.insert(name.clone());
            }
            let key = origin_key(kind, name);
            if let Some(files) = last.origins.get(&key) {
                whole.origins.insert(key, files.clone());
            }
            if kind == "service" && !plan.followed.contains_key(name) {
                whole.unsettled.extend(last.unsettled.get(name).map(|paths| (name.clone(), paths.clone())));
            }
        }
    }
    let services = &whole.services;
    whole.objects.retain(|object| object.service.as_ref().is_none_or(|name| services.contains_key(name)));
    whole
}

/// The stack while any part of `plan` may have been executed: that of the last apply, with the objects that the files
/// add, and with the fields that the plan changes as unsettled.
pub fn attempted(wanted: &Wanted, plan: &Plan, observed: &Observed) -> Wanted {
    let mut whole = observed.last.clone().unwrap_or_else(|| Wanted { name: wanted.name.clone(), ..Wanted::default() });
    let Wanted { services, networks, origins, .. } = wanted.resolved(&plan.names);
    for (kind, from, into) in [("service", services, &mut whole.services), ("network", networks, &mut whole.networks)] {
        for (name, value) in from {
            if let Entry::Vacant(place) = into.entry(name) {
                let key = origin_key(kind, place.key());
                whole.origins.extend(origins.get(&key).map(|files| (key, files.clone())));
                place.insert(value);
            }
        }
    }
    for step in &plan.steps {
        let (name, fields) = match step {
            Step::ChangeService { name, fields, .. } => (name, fields.clone()),
            // It may be created again, with another spec than the one that is remembered.
            Step::MakeService { name, spec, .. } => match whole.services.get(name) {
                Some(before) => (name, diff(&canonical(before), &canonical(spec))),
                None => continue,
            },
            _ => continue,
        };
        for field in fields {
            whole.unsettled.entry(name.clone()).or_default().insert(field.path);
        }
    }
    whole
}
