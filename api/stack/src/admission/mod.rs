//! Tries a plan on a copy of the manager's state, so that a release that is accepted is not refused halfway. The rules
//! are the manager's; this module supplies the leader's order.

pub mod hosts;
mod pod_security;
mod review;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use skep_backend::ControlError;
use skep_backend::admission::Trial;
use skep_backend::state::ClusterState;
use skep_plan::{Plan, Refusal, Step};
use skep_proto::model::extensions::Extensions;
use skep_proto::model::feature::Feature;
use skep_proto::model::{FileKind, ServiceSpec};

use crate::decide::{Targets, target};
use crate::record::{Object, Target};
use crate::{Request, observe, planner, revisions};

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
    match targets.chunk_by(|a, b| a.phase == b.phase).try_for_each(|phase| run(phase, &mut *trial)) {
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
    let mut targets = Targets::default();
    for (name, object) in plan.steps.iter().map(|step| target(step, request, state)) {
        targets.push(name, object.ok()?);
    }
    crate::order::prepare(&mut targets.all, request.wanted.is_return, &BTreeSet::new());
    Some(targets.all)
}

/// Like the leader, repeats the refused steps of a phase while another one succeeds, which may free what they need.
fn run(phase: &[Target], trial: &mut dyn Trial) -> Result<(), Vec<Refusal>> {
    let files = observe::files(&*trial.state()).into_iter();
    let files = BTreeMap::from_iter(files.map(|file| ((file.kind, file.annotations.name), file.id.0)));
    let mut left = VecDeque::from_iter(phase);
    while !left.is_empty() {
        let (count, mut earlier, mut refused) = (left.len(), BTreeSet::new(), Vec::new());
        let mut batch = Vec::from_iter(left.drain(..count.min(planner::BATCH)));
        batch.retain(|&target| {
            let waits = crate::order::dependencies(target).iter().any(|name| earlier.contains(name));
            earlier.insert(target.name.clone());
            if waits {
                return true;
            }
            let outcome = match planner::step(&*trial.state(), target, &files) {
                Ok(Some(step)) => trial.execute(planner::restoring(step, target.restore).into()),
                Ok(None) if matches!(target.wanted, Object::Namespace(_)) => {
                    crate::pods::missing_network(&*trial.state()).map_or(Ok(()), |step| trial.execute(step.into()))
                }
                Ok(None) => Ok(()),
                Err(why) => Err(ControlError::InvalidArgument(why)),
            };
            outcome.map_err(|error| refused.push((target, error))).is_err()
        });
        batch.into_iter().rev().for_each(|target| left.push_front(target));
        if left.len() == count {
            return Err(refused.iter().map(|(target, error)| explain(target, error, &left, trial)).collect());
        }
    }
    Ok(())
}

/// `left` are the targets of its phase that were not reached.
fn explain(target: &Target, error: &ControlError, left: &VecDeque<&Target>, trial: &dyn Trial) -> Refusal {
    let is_left = |name: &String| left.iter().any(|other| other.name == *name);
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
