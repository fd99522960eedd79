//! Routes, ports and names of services that would no longer answer.

use std::collections::BTreeSet;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::ServiceSpec;
use skep_proto::model::stack::plan::{Loss, LossKind, PlanStep};

use super::StackTransition;
use super::hosts::{Hosts, covers};

/// Routes whose requests no route would get. The loss of a whole host has the host's name.
pub(super) fn routes(change: &StackTransition<'_>) -> Vec<Loss> {
    let after = Hosts::of(&change.after);
    let mut named = BTreeSet::new();
    let mut losses = Vec::new();
    for (service, spec) in &change.before {
        for route in spec.routes().iter().filter(|route| !route.host.is_empty()) {
            if after.routes(&route.host).any(|other| covers(other, &route.path)) {
                continue;
            }
            let keeps_host = after.routes(&route.host).next().is_some();
            let name = if keeps_host { route.address() } else { route.host.clone() };
            if named.insert(name.clone()) {
                let text = format!("after this apply, the stack no longer serves {name}");
                losses.push(Loss::new(LossKind::Service, &name, service, text));
            }
        }
    }
    losses
}

/// Routes and published ports that would lead to a port on which the service does not listen.
pub(super) fn closed_ports(change: &StackTransition<'_>) -> Vec<Loss> {
    let applies = |loss: &&Loss| change.plan.steps.iter().any(|step| keeps_program(step, &loss.about));
    change.remarks.misdirected.iter().filter(applies).cloned().collect()
}

/// Whether the service will listen on the same ports as now. That also holds if its tasks are replaced only because a
/// port published on their node changes.
fn keeps_program(step: &PlanStep, service: &str) -> bool {
    let PlanStep::ChangeService { name, difference, replaces_tasks, .. } = step else { return false };
    name == service && !(*replaces_tasks && difference.is_of_task())
}

/// Removed services that an unchanged service still names.
pub(super) fn names(change: &StackTransition<'_>) -> Vec<Loss> {
    let written: BTreeSet<_> = change.plan.written().map(|(name, _)| name).collect();
    let loss = |gone: &ServiceSpec| {
        let name = &gone.annotations.name;
        let (user, _) = change.after.iter().find(|(user, spec)| !written.contains(*user) && names_host(spec, gone))?;
        Some(Loss::new(LossKind::Service, name, user, format!("{name} would be removed, and {user} still names it")))
    };
    change.removed().filter_map(loss).collect()
}

/// Whether a variable or an argument of `user` has the name by which the services of a stack reach `host`.
pub(crate) fn names_host(user: &ServiceSpec, host: &ServiceSpec) -> bool {
    let stack = host.annotations.labels.get(STACK_LABEL).map_or("", String::as_str);
    let name = host.annotations.name.trim_prefix(stack).trim_prefix('_');
    let has_name =
        |text: &str| text.split(|c: char| !c.is_alphanumeric() && !"_-.".contains(c)).any(|word| word == name);
    user.task.containers.iter().any(|container| {
        let values = container.env.iter().filter_map(|line| line.split_once('=')).map(|(_, value)| value);
        values.chain(container.args.iter().map(String::as_str)).any(has_name)
    })
}
