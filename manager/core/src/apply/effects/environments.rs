//! A stack that would become or cease to be an environment, or share something with another stack of its project.

use std::collections::BTreeSet;

use skep_proto::model::ServiceSpec;
use skep_proto::model::document::Unreadable;
use skep_proto::model::stack::environment::{Resource, ResourceKind};
use skep_proto::model::stack::plan::{Loss, LossKind};

use super::StackTransition;
use crate::apply::environments::{production_of, relatives};
use crate::release::with_network_names;
use crate::view::View;

/// The request and the stack's record disagree about whether the stack is an environment.
pub(super) fn other_stack(change: &StackTransition<'_>) -> Result<Vec<Loss>, Unreadable> {
    let stack = &change.wanted.name;
    let recorded = production_of(change.state, stack, change.history.last())?;
    let exists = change.history.last().is_some() || !change.before.is_empty();
    let text = match (recorded.as_deref(), change.wanted.production()) {
        (None, Some(production)) if exists => {
            let name = environment_name(stack, production);
            format!("the stack {stack} exists, and is no environment: it would become the environment {name}")
        }
        (Some(production), asked) if asked != Some(production) && change.wanted.checkout.is_some() => {
            let name = environment_name(stack, production);
            format!(
                "the stack {stack} is the environment {name} of {production}, and would get other files of values: \
                 apply it with `-e {name}`"
            )
        }
        _ => return Ok(Vec::new()),
    };
    Ok(vec![Loss::new(LossKind::Service, stack, stack, text)])
}

/// What the stack would begin to share with production, or with another environment of its project.
pub(super) fn shared(change: &StackTransition<'_>) -> Vec<Loss> {
    let StackTransition { wanted, state, .. } = *change;
    let relatives = relatives(state, wanted.production().unwrap_or(&wanted.name), &wanted.name);
    if relatives.is_empty() {
        return Vec::new();
    }
    let present = resources(change.before.values().copied(), state);
    let mut new = &resources(change.after.values().copied(), state) - &present;
    if let Some(checkout) = &wanted.checkout {
        new.retain(|one| !checkout.chosen.contains(&one.name));
    }
    if wanted.production().is_some() {
        // `data::of_other_stacks` judges these, and also knows the storage of removed services.
        new.retain(|one| one.kind != ResourceKind::Volume && (one.kind != ResourceKind::Path || one.is_read_only));
    }
    let services = state.services();
    let mut losses = Vec::new();
    for (other, chosen) in relatives {
        let specs = services.iter().map(|service| &service.spec).filter(|spec| spec.annotations.is_of(&other));
        let mut its = resources(specs, state);
        its.retain(|one| !chosen.contains(&one.name));
        for one in new.extract_if(.., |own| its.iter().any(|its| own.is_shared_with(its))) {
            let text = format!(
                "{} and {other} would share the {} {}: give each its own, by changing the variable or file that names it",
                wanted.name,
                one.kind.word(),
                one.name
            );
            losses.push(Loss::new(LossKind::Exposure, &one.name, &one.name, text));
        }
    }
    losses
}

fn resources<'a>(specs: impl Iterator<Item = &'a ServiceSpec>, state: &View) -> BTreeSet<Resource> {
    specs.flat_map(|spec| Resource::of_service(&with_network_names(spec, state))).collect()
}

fn environment_name<'a>(stack: &'a str, production: &str) -> &'a str {
    stack.trim_prefix(production).trim_prefix('-')
}
