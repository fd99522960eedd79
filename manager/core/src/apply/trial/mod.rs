//! Tries an apply on a copy of the state, to find an order of its changes that works, and all its refusals.

mod pod_security;
mod review;

use std::collections::BTreeSet;

use skep_proto::ControlError;
use skep_proto::model::FileKind;
use skep_proto::model::stack::plan::{Plan, PlanStep, Refusal};
use skep_proto::model::stack::revision::config_prefix;
use skep_proto::model::stack::wanted::Wanted;

use crate::apply::{ApplyChange, Object};
use crate::trial::Trial;
use crate::view::View;

/// Checks the plan by itself, and puts its steps in the order in which they are shown. Returns warnings.
pub fn check(plan: &mut Plan, wanted: &Wanted, state: &View) -> Vec<String> {
    let warnings = pod_security::check(plan, wanted, state);
    plan.refusals.extend(reserved_names(plan));
    order(&mut plan.steps, &Trial::of(state));
    warnings
}

/// Puts the plan's changes in an order that works, and adds refusals and notes to it. Returns warnings.
pub fn try_out(changes: &mut Vec<ApplyChange>, plan: &mut Plan, wanted: &Wanted, state: &View) -> Vec<String> {
    let mut trial = Trial::of(state);
    let all = std::mem::take(changes);
    let counts: Vec<_> = all.chunk_by(ApplyChange::is_like).map(<[ApplyChange]>::len).collect();
    let mut all = all.into_iter();
    for alike in counts.into_iter().map(|count| all.by_ref().take(count).collect()) {
        // Later kinds of changes would only show the consequences of a refusal.
        if let Err(mut refusals) = run(alike, changes, &mut trial) {
            refusals.retain(|refusal| !plan.refusals.iter().any(|known| known.about == refusal.about));
            plan.refusals.extend(refusals);
            return Vec::new();
        }
    }
    review::add_to(plan, wanted, state, trial.state())
}

fn reserved_names(plan: &Plan) -> Vec<Refusal> {
    let prefix = config_prefix(&plan.stack);
    let refusal = |step: &PlanStep| {
        let PlanStep::MakeFile { kind: FileKind::Config, name, .. } = step else { return None };
        let message = format!("the name {name} is reserved for the revisions of the stack: choose another one");
        name.starts_with(&prefix).then(|| Refusal { about: name.clone(), message })
    };
    plan.steps.iter().filter_map(refusal).collect()
}

fn order(steps: &mut [PlanStep], trial: &Trial) {
    // A network that names no subnet could get the one that a later network names.
    for networks in
        steps.chunk_by_mut(|a, b| matches!((a, b), (PlanStep::MakeNetwork { .. }, PlanStep::MakeNetwork { .. })))
    {
        networks.sort_by_key(|step| matches!(step, PlanStep::MakeNetwork { spec, .. } if spec.ipam.is_empty()));
    }
    if steps.iter().any(|step| matches!(step, PlanStep::RemoveService { .. })) {
        let rivals: BTreeSet<_> =
            steps.iter().filter_map(PlanStep::written).flat_map(|(_, spec)| trial.rivals(spec)).collect();
        steps.sort_by_key(|step| !matches!(step, PlanStep::RemoveService { name, .. } if rivals.contains(name)));
    }
}

/// Tries changes of one kind, and moves the successful ones to `done`. A refused change is tried again as long as
/// others succeed, because it may need a port that another change frees.
fn run(mut left: Vec<ApplyChange>, done: &mut Vec<ApplyChange>, trial: &mut Trial) -> Result<(), Vec<Refusal>> {
    loop {
        let count = left.len();
        let mut deferred = BTreeSet::new();
        let mut errors = Vec::new();
        for change in std::mem::take(&mut left) {
            if !change.dependencies().any(|name| deferred.contains(name)) {
                match execute(&change, trial) {
                    Ok(()) => {
                        done.push(change);
                        continue;
                    }
                    Err(error) => errors.push((left.len(), error)),
                }
            }
            deferred.insert(change.name.clone());
            left.push(change);
        }
        if left.is_empty() {
            return Ok(());
        }
        if left.len() == count {
            return Err(errors.iter().map(|(at, error)| explain(&left[*at], error, &deferred, trial)).collect());
        }
    }
}

fn execute(change: &ApplyChange, trial: &mut Trial) -> Result<(), ControlError> {
    let step = match change.wanted {
        // The planner of the Kubernetes API does not run on the copy. It would create the network of the pods.
        Object::Namespace(_) => crate::pod_network::missing(trial.state()).map(crate::stacks::Step::CreateNetwork),
        _ => change.step(trial.state()).map_err(|why| ControlError::FailedPrecondition(why.to_string()))?,
    };
    step.map_or(Ok(()), |step| trial.execute(step))
}

/// `left` names the changes of the same kind as `change` that were not made.
fn explain(change: &ApplyChange, error: &ControlError, left: &BTreeSet<String>, trial: &Trial) -> Refusal {
    let advice = match (&change.wanted, error) {
        (Object::Network(_) | Object::File(..), ControlError::NameConflict(_)) => {
            ", and does not belong to this stack: choose another name, or declare it as external"
        }
        (Object::Service { spec, .. }, _) if !trial.rivals(spec).is_disjoint(left) => {
            "; services cannot exchange ports, routes or addresses in one apply: first give one of them a free one"
        }
        _ => "",
    };
    Refusal { about: change.name.clone(), message: format!("{}: {error}{advice}", change.describe()) }
}
