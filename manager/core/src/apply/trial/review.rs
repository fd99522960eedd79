//! The manager's review of each service of a release, as refusals, notes and warnings of the plan.

use std::collections::BTreeSet;

use skep_proto::model::Dialect;
use skep_proto::model::node::Allowance;
use skep_proto::model::stack::plan::{Plan, PlanStep, Refusal};
use skep_proto::model::stack::wanted::Wanted;

use crate::view::View;

/// A service, and the allowances that its node lacks for it.
struct Lacking<'a> {
    name: &'a String,
    node: String,
    missing: Vec<Allowance>,
}

/// `after` is the state with the whole release applied. Returns warnings.
pub fn add_to(plan: &mut Plan, wanted: &Wanted, before: &View, after: &View) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut lacking = Vec::new();
    for step in &plan.steps {
        let (PlanStep::MakeService { name, .. }
        | PlanStep::ChangeService { name, .. }
        | PlanStep::RemoveService { name, .. }) = step
        else {
            continue;
        };
        let [old, new] = [before, after].map(|state| state.service_named(name));
        let review = after.review(old.as_ref().map(|old| &old.spec), new.as_ref().map(|new| &new.spec));
        plan.notes.extend(review.notes);
        warnings.extend(review.warnings);
        // Faults only warn in a rollback, so that returning to an earlier release is always possible.
        if wanted.returns() {
            warnings.extend(review.faults);
        } else {
            plan.refusals.extend(review.faults.into_iter().map(|message| Refusal { about: name.clone(), message }));
        }
        // Under Swarm and Kubernetes, tasks wait for such a node.
        if wanted.dialect_of(name) == Dialect::Compose && !wanted.is_rollback {
            lacking.extend(review.lacking.map(|(node, missing)| Lacking { name, node, missing }));
        }
    }
    for Lacking { name, node, missing } in &lacking {
        let all = words(lacking.iter().filter(|other| other.node == *node).flat_map(|other| &other.missing));
        let message = format!(
            "the service {name} needs a node that allows {}, which can give it control of that node: to allow that, \
             run `skep node policy {node} --allow {all}`",
            words(missing.iter())
        );
        plan.allowances
            .nodes
            .entry(node.clone())
            .or_default()
            .extend(missing.iter().map(|what| what.as_str().to_owned()));
        plan.allowances.refusals += 1;
        plan.refusals.push(Refusal { about: (*name).clone(), message });
    }
    warnings
}

fn words<'a>(all: impl Iterator<Item = &'a Allowance>) -> String {
    all.into_iter().collect::<BTreeSet<_>>().into_iter().map(|what| what.as_str()).collect::<Vec<_>>().join(",")
}
