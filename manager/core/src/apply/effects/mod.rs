//! The harm that a change to a stack would do, and which of it needs the user's consent.
//!
//! Every apply, rollback, restore, commit and changed variable passes here:
//!
//! 1. [`of`] compares the stack as it is with the stack after the plan. It does not know the command.
//! 2. [`consent`] leaves out what the user has asked for. The rest are the plan's losses, each with a name.
//!
//! | module | finds that |
//! |---|---|
//! | `data` | a service loses its storage, or storage gets a second writer |
//! | `values` | a variable or a secret is lost or replaced |
//! | `inputs` | the services would be made from other files |
//! | `environments` | a stack would share something with another environment, or become one |
//! | `exposure` | a guard disappears, or a port opens |
//! | `serving` | a route, a port or the name of a service no longer answers |
//!
//! What only nodes and backup targets can show, such as data beside a new volume, arrives as [`Remarks::losses`].

pub(super) mod consent;
mod data;
mod environments;
mod exposure;
mod hosts;
mod inputs;
mod serving;
mod values;

use std::collections::BTreeMap;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::ServiceSpec;
use skep_proto::model::document::Unreadable;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::plan::{Loss, Plan, PlanStep};
use skep_proto::model::stack::wanted::Wanted;

pub(crate) use self::serving::names_host;
use super::plan::Observed;
use super::{History, Remarks};
use crate::store::State;
use crate::view::View;

/// The services of a stack, by name.
type Services<'a> = BTreeMap<&'a String, &'a ServiceSpec>;

/// A stack before and after a plan.
pub(super) struct StackTransition<'a> {
    before: Services<'a>,
    after: Services<'a>,
    wanted: &'a Wanted,
    plan: &'a Plan,
    observed: &'a Observed,
    history: &'a History,
    remarks: &'a Remarks,
    state: &'a View,
}

pub(super) struct Effect {
    loss: Loss,
    asked_by: AskedBy,
}

/// Which changes ask for an effect, so that it needs no second consent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AskedBy {
    Nothing,
    Edit,
    /// The user is still warned, because a typing error has this effect too.
    EditWithWarning,
    EditOrReturn,
}

impl<'a> StackTransition<'a> {
    pub fn new(
        wanted: &'a Wanted,
        plan: &'a Plan,
        observed: &'a Observed,
        history: &'a History,
        remarks: &'a Remarks,
        state: &'a View,
    ) -> Self {
        let before: Services<'_> = observed.services.iter().map(|(name, seen)| (name, &seen.spec)).collect();
        let mut after = before.clone();
        after.extend(plan.written());
        for step in &plan.steps {
            if let PlanStep::RemoveService { name, .. } = step {
                after.remove(name);
            }
        }
        Self { before, after, wanted, plan, observed, history, remarks, state }
    }

    /// The services that the plan changes, each with its present and its next spec.
    fn changed(&self) -> impl Iterator<Item = (&'a ServiceSpec, &'a ServiceSpec)> {
        self.plan.written().filter_map(|(name, new)| Some((*self.before.get(name)?, new)))
    }

    /// The services that the plan removes.
    fn removed(&self) -> impl Iterator<Item = &'a ServiceSpec> {
        self.before.iter().filter(|(name, _)| !self.after.contains_key(*name)).map(|(_, spec)| *spec)
    }
}

impl AskedBy {
    fn of(self, losses: Vec<Loss>) -> impl Iterator<Item = Effect> {
        losses.into_iter().map(move |loss| Effect { loss, asked_by: self })
    }
}

/// The harm of Docker's rollback of one service. That request has no place for a consent.
///
/// # Errors
/// If the stack's document cannot be read.
pub(crate) fn of_service_rollback(
    old: &ServiceSpec,
    new: &ServiceSpec,
    state: &State,
) -> Result<Vec<Loss>, Unreadable> {
    let name = &old.annotations.name;
    let mut losses = exposure::guards(&[(name, old)].into(), &[(name, new)].into());
    let path = old.annotations.labels.get(STACK_LABEL).map(|stack| Stack::path(stack));
    if let Some(document) = path.and_then(|path| state.documents().named(&path)) {
        losses.extend(values::outdated(old, new, &document.read::<Stack>()?.variables));
        losses.extend(values::withdrawn(old, new));
    }
    Ok(losses)
}

/// # Errors
/// If the stack's document cannot be read.
pub(super) fn of(change: &StackTransition<'_>) -> Result<Vec<Effect>, Unreadable> {
    let found = [
        (AskedBy::Nothing, inputs::other_files(change)),
        (AskedBy::Nothing, environments::other_stack(change)?),
        (AskedBy::Nothing, environments::shared(change)),
        (AskedBy::Nothing, change.remarks.losses.clone()),
        (AskedBy::Nothing, data::handovers(change)),
        (AskedBy::Nothing, data::of_other_stacks(change)?),
        (AskedBy::Nothing, data::left_after_undo(change)),
        (AskedBy::Edit, data::left_behind(change)),
        (AskedBy::Nothing, values::unset(change)),
        (AskedBy::Nothing, values::of_last_shell(change)),
        (AskedBy::Nothing, values::respelt(change)),
        (AskedBy::Edit, values::credentials(change)?),
        (AskedBy::EditOrReturn, values::dropped(change)),
        (AskedBy::EditOrReturn, values::secrets(change)),
        (AskedBy::Edit, exposure::guards(&change.before, &change.after)),
        (AskedBy::Edit, exposure::ports(change)),
        (AskedBy::Nothing, serving::closed_ports(change)),
        (AskedBy::EditWithWarning, serving::routes(change)),
        (AskedBy::Edit, serving::names(change)),
    ];
    Ok(found.into_iter().flat_map(|(asked_by, losses)| asked_by.of(losses)).collect())
}
