//! Plans the changes that make the cluster match a stack.
//!
//! [`plan`] is pure. It compares three states: the given files, the cluster, and the last apply. If a field differs
//! from the files although the files did not change it since the last apply, someone changed it in the cluster. Such
//! *drift* is reported and kept, unless the user forces the files' value.
//!
//! Several files can make up one stack, each applied separately. Objects of the last apply are removed when the files
//! that declared them are given again without them; objects of other files are kept (`owner.rs`).

mod followers;
mod images;
mod life_cycle;
mod memory;
mod merge;
mod namespaces;
mod notes;
mod observed;
mod owner;

use std::collections::BTreeSet;

pub use self::memory::remembered;
pub use self::observed::{FileSeen, NetworkSeen, Observed, ServiceSeen, VolumeSeen};
pub(super) use self::owner::{Ownership, ownership};

use skep_proto::labels::{DOCUMENT_LABEL, OBJECT_LABEL, STACK_LABEL};
use skep_proto::model::stack::plan::{How, Plan, PlanStep, Prune, Refusal};
use skep_proto::model::stack::wanted::{Wanted, references, version_of, with_names};
use skep_proto::model::{FileKind, ServiceSpec};

/// Compares the stack with the cluster.
pub fn plan(wanted: &Wanted, observed: &Observed, how: How) -> Plan {
    let mut plan = Plan { stack: wanted.name.clone(), ..Plan::default() };
    networks(&mut plan, wanted, observed);
    files(&mut plan, wanted, observed);
    namespaces::set(&mut plan, wanted, observed);
    for (name, spec) in &wanted.services {
        let spec = with_names(&life_cycle::with_life_cycle(name, spec, wanted, observed), &plan.names);
        match observed.services.get(name) {
            Some(seen) => merge::change(&mut plan, &spec, seen, wanted, observed, how),
            None => create(&mut plan, name, spec, observed),
        }
    }
    for (name, (before, now)) in &wanted.followers {
        let last = observed.last.as_ref().and_then(|last| last.services.get(name));
        if let (Some(last), Some(seen)) = (last, observed.services.get(name)) {
            let spec = with_names(&followers::changed(last, before, now, &wanted.files), &plan.names);
            merge::change(&mut plan, &spec, seen, wanted, observed, how);
            plan.followed.insert(name.clone(), spec);
        }
    }
    life_cycle::change(&mut plan, wanted, observed);
    life_cycle::note_missing_restarts(&mut plan, wanted, observed);
    let first_removal = plan.steps.len();
    removals(&mut plan, wanted, observed, how.prune);
    // A pushed commit that changes nothing starts no stopped service: it is applied unattended, and the service may
    // have been stopped for a restore.
    if !(plan.is_empty() && wanted.checkout.as_ref().is_some_and(|checkout| checkout.is_pushed)) {
        let removals = plan.steps.split_off(first_removal);
        life_cycle::start_stopped(&mut plan, wanted, observed);
        plan.steps.extend(removals);
    }
    namespaces::remove_unused(&mut plan, wanted, observed);
    let of_writers: Vec<_> = plan.written().filter_map(|(name, spec)| notes::one_writer(name, spec)).collect();
    plan.notes.extend(of_writers);
    plan.notes.extend(plan.steps.iter().flat_map(|step| notes::of_volumes(step, observed)));
    plan
}

fn networks(plan: &mut Plan, wanted: &Wanted, observed: &Observed) {
    for (name, spec) in &wanted.networks {
        let Some(seen) = observed.networks.get(name) else {
            plan.steps.push(PlanStep::MakeNetwork { name: name.clone(), spec: spec.clone() });
            continue;
        };
        // A difference in `internal` that the last revision has already is not refused.
        let last = observed.last.as_ref().and_then(|last| last.networks.get(name));
        let is_new = last.is_some_and(|last| last.internal != spec.internal);
        if wanted.checkout.is_some() && is_new && seen.spec.internal != spec.internal {
            let message = format!(
                "`internal` of the network {name} cannot change: give it another `name`, and its services move to a new one"
            );
            plan.refusals.push(Refusal { about: name.clone(), message });
            continue;
        }
        let has = |subnet: &_| seen.spec.ipam.iter().any(|config| config.subnet == Some(*subnet));
        for subnet in spec.ipam.iter().filter_map(|config| config.subnet).filter(|subnet| !has(subnet)) {
            plan.notes.push(format!(
                "network {name} lacks the subnet {subnet} of the files: networks cannot change; remove the network to have it created again"
            ));
        }
        for (key, is, should) in [
            ("Attachable", seen.spec.attachable, spec.attachable),
            ("Internal", seen.spec.internal, spec.internal),
            ("EnableIPv6", seen.spec.ipv6, spec.ipv6),
        ] {
            if is != should {
                plan.notes.push(format!(
                    "network {name}: {key} is {is}, the files say {should}: networks cannot change; remove the network to have it created again"
                ));
            }
        }
    }
}

/// Chooses the secret or config for each file: an existing one with the same content, or a new one.
fn files(plan: &mut Plan, wanted: &Wanted, observed: &Observed) {
    for (index, file) in wanted.files.iter().enumerate() {
        let key = (file.kind, file.name.clone());
        if !file.has_content {
            plan.names.insert(key, file.name.clone());
            continue;
        }
        let of_file = |seen: &&FileSeen| seen.kind == file.kind && version_of(&seen.name, &file.name).is_some();
        let versions: Vec<&FileSeen> = observed.files.iter().filter(of_file).collect();
        let number = |seen: &&FileSeen| version_of(&seen.name, &file.name).unwrap_or(0);
        let same = versions.iter().filter(|v| v.same_as.as_deref() == Some(&file.name)).max_by_key(|v| number(v));
        if let Some(same) = same {
            plan.names.insert(key, same.name.clone());
            continue;
        }
        // A revision may name a version that was removed. Under that name, a rollback would get other content.
        let held = observed.held.iter().filter(|(kind, _)| *kind == file.kind && !file.is_named);
        let held = held.filter_map(|(_, name)| version_of(name, &file.name));
        let last = versions.iter().map(number).chain(held).max();
        let name = match last {
            Some(_) if file.is_named => {
                let word = file.kind.word();
                let message = format!(
                    "the {word} {} has different content in the cluster, where content cannot change: give it another \
                     name, or remove its `name:` key",
                    file.name
                );
                plan.refusals.push(Refusal { about: file.name.clone(), message });
                file.name.clone()
            }
            None => file.name.clone(),
            Some(last) => format!("{}-{}", file.name, last + 1),
        };
        plan.steps.push(PlanStep::MakeFile { kind: file.kind, name: name.clone(), file: index });
        plan.names.insert(key, name);
    }
}

fn create(plan: &mut Plan, name: &str, spec: ServiceSpec, observed: &Observed) {
    if let Some(stack) = observed.foreign.get(name) {
        let of = if stack.is_empty() { "no stack".to_owned() } else { format!("the stack {stack}") };
        let message = format!(
            "the service {name} exists and belongs to {of}: remove or rename it, or choose another name for the stack"
        );
        plan.refusals.push(Refusal { about: name.to_owned(), message });
        return;
    }
    let nodes = notes::nodes(&spec, &observed.nodes);
    plan.steps.push(PlanStep::MakeService { name: name.to_owned(), spec, nodes });
}

fn removals(plan: &mut Plan, wanted: &Wanted, observed: &Observed, prune: Prune) {
    let ownership = |kind: &str, name: &String| match prune {
        Prune::Nothing => Ownership::Foreign,
        Prune::Labelled => Ownership::Owned,
        Prune::Owned | Prune::Doubtful => owner::ownership(kind, name, wanted, observed.last.as_ref()),
    };
    let is_removable =
        |ownership| ownership == Ownership::Owned || (ownership == Ownership::Uncertain && prune == Prune::Doubtful);
    let mut left = Vec::new();
    let mut steps = Vec::new();
    for (name, seen) in observed.services.iter().filter(|(name, _)| !wanted.services.contains_key(*name)) {
        if of_kubectl(name, &seen.spec).is_some() {
            continue;
        }
        if wanted.directives.inactive.contains(name) {
            plan.notes.push(format!("service {name} is not selected or has no active profile, and stays as it is"));
            continue;
        }
        let ownership = ownership("service", name);
        if is_removable(ownership) {
            steps.push(PlanStep::RemoveService { name: name.clone(), id: seen.id.clone() });
            continue;
        }
        if ownership == Ownership::Uncertain {
            plan.doubts.push(name.clone());
        }
        if !plan.followed.contains_key(name) {
            left.push(name.as_str());
        }
    }
    plan.notes.extend(notes::left_alone(&left));
    let stays = |name: &String| left.contains(&name.as_str()) || wanted.directives.inactive.contains(name);
    let stay = observed
        .services
        .iter()
        .filter(|(name, seen)| stays(name) || of_kubectl(name, &seen.spec).is_some())
        .map(|(_, seen)| &seen.spec);
    let used: BTreeSet<&str> =
        stay.flat_map(|spec| &spec.task.networks).map(|network| network.target.as_str()).collect();
    plan.steps.extend(steps);
    for (name, seen) in observed.networks.iter().filter(|(name, _)| !wanted.networks.contains_key(*name)) {
        if is_removable(ownership("network", name)) && !used.contains(name.as_str()) {
            plan.steps.push(PlanStep::RemoveNetwork { name: name.clone(), id: seen.id.clone() });
        }
    }
    if prune == Prune::Nothing {
        return;
    }
    let used = used_files(plan, observed);
    for seen in &observed.files {
        let key = (seen.kind, seen.name.clone());
        let is_current = plan.names.values().any(|name| *name == seen.name);
        let is_owned = seen.is_ours || prune == Prune::Labelled;
        if is_owned && !is_current && !used.contains(&key) && !observed.held.contains(&key) {
            plan.steps.push(PlanStep::RemoveFile { kind: seen.kind, name: seen.name.clone(), id: seen.id.clone() });
        }
    }
}

/// Secrets and configs that services of the stack use after the plan.
fn used_files(plan: &Plan, observed: &Observed) -> BTreeSet<(FileKind, String)> {
    let removed: BTreeSet<&str> = plan
        .steps
        .iter()
        .filter_map(|step| match step {
            PlanStep::RemoveService { name, .. } | PlanStep::ChangeService { name, .. } => Some(name.as_str()),
            _ => None,
        })
        .collect();
    let kept = observed.services.iter().filter(|(name, _)| !removed.contains(name.as_str())).map(|(_, s)| &s.spec);
    kept.chain(plan.written().map(|(_, spec)| spec)).flat_map(references).collect()
}

/// Returns the refusal for a service that is generated from a stored Kubernetes object. That object would overwrite any
/// change.
fn of_kubectl(name: &str, spec: &ServiceSpec) -> Option<String> {
    let labels = &spec.annotations.labels;
    labels.get(DOCUMENT_LABEL)?;
    let object = labels.get(OBJECT_LABEL).and_then(|text| text.split_once(' '));
    let object = object.and_then(|(kind, path)| Some(format!("{} {}", kind.to_lowercase(), path.split_once('/')?.1)));
    let object = object.unwrap_or_else(|| "KIND NAME".to_owned());
    let stack = labels.get(STACK_LABEL)?;
    Some(format!(
        "the service {name} belongs to kubectl: change it there, or release it with `kubectl -n {stack} delete --cascade=orphan {object}`"
    ))
}
