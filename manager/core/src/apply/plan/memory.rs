//! Builds the record of an apply, which the next plan compares the files with.

use std::collections::BTreeMap;

use skep_proto::model::stack::wanted::directives::LifeCycle;

use super::{Observed, Plan, PlanStep, Wanted};

/// The content of the next revision: the given files, and the remaining objects of earlier files.
pub fn remembered(wanted: &Wanted, plan: &Plan, observed: &Observed) -> Wanted {
    let mut whole = Wanted {
        scope: Vec::new(),
        is_rollback: false,
        is_amendment: false,
        directives: wanted.directives.remembered(),
        followers: BTreeMap::new(),
        other_names: BTreeMap::new(),
        unsettled: BTreeMap::new(),
        checkout: None,
        ..wanted.resolved(&plan.names)
    };
    // A return to this revision must not change the life cycle that a service had in it.
    whole
        .directives
        .life_cycles
        .retain(|name, own| *own == LifeCycle::Swarm || super::life_cycle::restarts_in_place(plan, name, observed));
    let is_removed = |kind: &str, name: &str| {
        plan.steps.iter().any(|step| match step {
            PlanStep::RemoveService { name: gone, .. } => kind == "service" && gone == name,
            PlanStep::RemoveNetwork { name: gone, .. } => kind == "network" && gone == name,
            _ => false,
        })
    };
    if let Some(last) = &observed.last {
        for (name, spec) in last.services.iter().filter(|(name, _)| observed.services.contains_key(*name)) {
            if whole.services.contains_key(name) || is_removed("service", name) {
                continue;
            }
            whole.services.insert(name.clone(), plan.followed.get(name).unwrap_or(spec).clone());
            whole.origins.extend(last.origin("service", name));
            whole.directives.default_restart.extend(last.directives.default_restart.get(name).cloned());
            whole.directives.life_cycles.extend(last.directives.life_cycles.get(name).map(|own| (name.clone(), *own)));
            whole.directives.builds.extend(last.directives.builds.get(name).map(|built| (name.clone(), built.clone())));
            whole.directives.built.extend(last.directives.built.get(name).cloned());
            keep_variables(name, last, wanted, &mut whole);
            if !plan.followed.contains_key(name) {
                whole.unsettled.extend(last.unsettled.get(name).map(|paths| (name.clone(), paths.clone())));
            }
        }
        for (name, spec) in last.networks.iter().filter(|(name, _)| observed.networks.contains_key(*name)) {
            if !whole.networks.contains_key(name) && !is_removed("network", name) {
                whole.networks.insert(name.clone(), spec.clone());
                whole.origins.extend(last.origin("network", name));
            }
        }
    }
    let services = &whole.services;
    whole.objects.retain(|object| object.service.as_ref().is_none_or(|name| services.contains_key(name)));
    whole
}

/// Copies the last revision's record of variables into the `next` revision, for a service that is not in the given
/// files.
fn keep_variables(service: &str, last: &Wanted, given: &Wanted, next: &mut Wanted) {
    let all = (&last.directives.variables, &given.directives.variables, &mut next.directives.variables);
    let (Some(last), Some(given), Some(next)) = all else { return };
    next.set.extend(last.set.iter().filter(|name| !given.unset.contains_key(*name)).cloned());
    next.lacking_files.extend(last.lacking_files.get(service).cloned());
}
