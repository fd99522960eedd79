//! Tries a plan on a copy of the manager's state, so that a release that is accepted is not refused halfway. The apply
//! is stored on the copy, and the leader's planner carries it out there.

#[cfg(test)]
mod extension_tests;
pub mod hosts;
mod pod_security;
mod review;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use skep_backend::ControlError;
use skep_backend::admission::Trial;
use skep_backend::stacks::Step as Write;
use skep_backend::state::ClusterState;
use skep_plan::{Plan, Refusal, Step};
use skep_proto::model::extensions::Extensions;
use skep_proto::model::feature::Feature;
use skep_proto::model::{FileKind, ServiceSpec};

use crate::decide::{Targets, target};
use crate::record::{Apply, Object, Record, Stage, Target};
use crate::{Applies, Request, observe, revisions};

/// The stack under which the apply is stored on the copy. No real stack can have this name, so an apply that is in
/// progress is not in its way.
const TRIAL: &str = "-";

/// Puts the plan's steps in an order that works, and adds refusals and notes to it. Returns warnings.
pub fn check(plan: &mut Plan, request: &Request, state: &dyn ClusterState) -> Vec<String> {
    let wanted = &request.wanted;
    let mut warnings = pod_security::check(plan, wanted, state);
    plan.refusals.extend(reserved_names(plan));
    let Some(mut trial) = state.trial() else { return warnings };
    order(&mut plan.steps, &*trial);
    // These two have their own refusals, of which a trial would only show the consequences.
    let (Some(targets), []) = (targets(plan, request, state), &observe::missing(state, wanted, plan)[..]) else {
        return warnings;
    };
    match run(targets, &mut *trial) {
        Ok(()) => warnings.extend(review::add_to(plan, wanted, (state, &*trial.state()))),
        Err(mut refusals) => {
            refusals.retain(|refusal| !plan.refusals.iter().any(|known| known.about == refusal.about));
            plan.refusals.extend(refusals);
        }
    }
    warnings
}

/// A leader of 0.4.0 takes the spec for that of a client, and keeps the extensions that it does not mention.
pub fn for_any_leader(mut spec: ServiceSpec, state: &dyn ClusterState) -> ServiceSpec {
    if let Some(present) = state.service_named(&spec.annotations.name)
        && !state.managers_support(Feature::Stacks)
    {
        Extensions::of(&present.spec).mark_removals(&mut spec);
    }
    spec
}

fn reserved_names(plan: &Plan) -> Vec<Refusal> {
    let prefix = revisions::config_prefix(&plan.stack);
    let refusal = |step: &Step| {
        let Step::MakeFile { kind: FileKind::Config, name, .. } = step else { return None };
        let message = format!("the name {name} is reserved for the revisions of the stack: choose another one");
        name.starts_with(&prefix).then(|| Refusal { about: name.clone(), message })
    };
    plan.steps.iter().filter_map(refusal).collect()
}

fn order(steps: &mut [Step], trial: &dyn Trial) {
    // A network that names no subnet could get the one that a later network names.
    for networks in steps.chunk_by_mut(|a, b| matches!((a, b), (Step::MakeNetwork { .. }, Step::MakeNetwork { .. }))) {
        networks.sort_by_key(|step| matches!(step, Step::MakeNetwork { spec, .. } if spec.ipam.is_empty()));
    }
    if steps.iter().any(|step| matches!(step, Step::RemoveService { .. })) {
        let rivals = BTreeSet::from_iter(steps.iter().filter_map(written).flat_map(|spec| trial.rivals(spec)));
        steps.sort_by_key(|step| !matches!(step, Step::RemoveService { name, .. } if rivals.contains(name)));
    }
}

fn written(step: &Step) -> Option<&ServiceSpec> {
    if let Step::MakeService { spec, .. } | Step::ChangeService { spec, .. } = step { Some(spec) } else { None }
}

fn targets(plan: &Plan, request: &Request, state: &dyn ClusterState) -> Option<Vec<Target>> {
    let (mut targets, mut has_pods) = (Targets::default(), false);
    for (name, object) in plan.steps.iter().map(|step| target(step, request, state)) {
        match object.ok()? {
            // The planner of the Kubernetes API does not run on the copy. It would create the network of the pods.
            Object::Namespace(_) => {
                if let Some(network) = crate::pods::missing_network(state).filter(|_| !has_pods) {
                    targets.push(&network.annotations.name.clone(), Object::Network(network));
                }
                has_pods = true;
            }
            object => targets.push(name, object),
        }
    }
    crate::order::prepare(&mut targets.all, request.wanted.is_rollback, &BTreeSet::new());
    Some(targets.all)
}

fn run(targets: Vec<Target>, trial: &mut dyn Trial) -> Result<(), Vec<Refusal>> {
    let record = Record { stage: Stage::Running, targets: targets.len(), ..Record::default() };
    let stored = |trial: &dyn Trial| Apply::all(&*trial.state(), TRIAL).pop();
    // Managers that cannot store an apply refuse the real one too, and say why.
    let is_stored = trial.execute(Write::Put(Apply::create(TRIAL, 1, &record)).into()).is_ok();
    let (true, Some(apply)) = (is_stored, stored(trial)) else { return Ok(()) };
    for (position, target) in targets.iter().enumerate() {
        let stored = trial.execute(Write::Put(apply.target(position, target)).into());
        stored.map_err(|error| vec![explain(target, &error, &[], trial)])?;
    }
    let failures = trial.settle(&Applies, TRIAL);
    let documents = if failures.is_empty() { Vec::new() } else { apply.targets(&*trial.state()) };
    let left = Vec::from_iter(documents.iter().filter_map(|one| Some((one.id, one.read::<Target>().ok()?))));
    let rivals = left.iter().filter(|(_, target)| target.phase == left[0].1.phase);
    let rivals = Vec::from_iter(rivals.map(|(_, target)| target.name.as_str()));
    let mut refusals = Vec::from_iter(left.iter().filter_map(|(id, target)| {
        Some(explain(target, &failures.iter().find(|failure| failure.concerns(*id))?.error, &rivals, trial))
    }));
    let given_up = stored(trial).into_iter().flat_map(|apply| apply.record.failures);
    refusals.extend(given_up.map(|message| Refusal { about: String::new(), message }));
    if refusals.is_empty() { Ok(()) } else { Err(refusals) }
}

/// `left` names the targets of its phase that were not reached.
fn explain(target: &Target, error: &ControlError, left: &[&str], trial: &dyn Trial) -> Refusal {
    let is_left = |name: &String| left.contains(&name.as_str());
    let advice = match (&target.wanted, error) {
        (Object::Network(_) | Object::File(..), ControlError::NameConflict(_)) => {
            ", and does not belong to this stack: choose another name, or declare it as external"
        }
        (Object::Service { spec, .. }, _) if trial.rivals(&spec.0).iter().any(is_left) => {
            "; services cannot exchange ports, routes or addresses in one apply: first give one of them a free one"
        }
        _ => "",
    };
    Refusal { about: target.name.clone(), message: format!("{}: {error}{advice}", target.describe()) }
}
