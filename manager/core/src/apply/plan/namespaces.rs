//! Plans what a stack adds to namespaces: the labels of its pods, its Services and its network policies.

use skep_proto::model::kube::applied::AppliedPods;

use super::{Observed, Plan, PlanStep, Refusal, Wanted};

/// These steps precede those for services, so that no pod runs without its network policies.
pub(super) fn set(plan: &mut Plan, wanted: &Wanted, observed: &Observed) {
    for (name, pods) in wanted.namespaces.iter().flatten() {
        let seen = observed.namespaces.get(name);
        if let Some(other) = seen.filter(|seen| seen.stack != wanted.name) {
            let message = format!(
                "the namespace {name} has pods of the stack {}: choose another name for this stack",
                other.stack
            );
            plan.refusals.push(Refusal { about: name.clone(), message });
        } else if seen != Some(pods) {
            let pods = Some(Box::new(pods.clone()));
            let present = seen.cloned().map(Box::new);
            plan.steps.push(PlanStep::SetNamespace { name: name.clone(), pods, present });
        }
    }
}

pub(super) fn remove_unused(plan: &mut Plan, wanted: &Wanted, observed: &Observed) {
    let is_removed = |service: &String| {
        !observed.services.contains_key(service)
            || plan.steps.iter().any(|step| matches!(step, PlanStep::RemoveService { name, .. } if name == service))
    };
    // A stored revision may have no namespaces. Pods that remain although their files are not given keep their
    // policies.
    let is_unused = |name: &String, pods: &AppliedPods| {
        let mut services = pods.workloads.iter().map(|workload| &workload.service);
        wanted.namespaces.as_ref().map_or(wanted.is_rollback, |all| !all.contains_key(name))
            && services.all(|service| is_removed(service) || wanted.services.contains_key(service))
    };
    let unused = observed.namespaces.iter().filter(|(name, pods)| pods.stack == wanted.name && is_unused(name, pods));
    let removal = |(name, pods): (&String, &AppliedPods)| PlanStep::SetNamespace {
        name: name.clone(),
        pods: None,
        present: Some(Box::new(pods.clone())),
    };
    let steps: Vec<_> = unused.map(removal).collect();
    plan.steps.extend(steps);
}
