//! The guards of an apply: each finds something that the plan would lose or break.
//!
//! A refusal stops the apply. A loss stops it unless the request accepts that loss by its name. A dropped host
//! is a warning. Every request passes here, whichever command has sent it. The guards that need answers of nodes have
//! already run, and arrive as remarks.

use std::collections::BTreeSet;

use skep_proto::model::ServiceSpec;
use skep_proto::model::document::Unreadable;
use skep_proto::model::stack::plan::{Plan, PlanStep};
use skep_proto::model::stack::wanted::Wanted;

use super::plan::{Observed, variables};
use super::{environments, writers};
use crate::apply::{DroppedHosts, History, Proposal, Remarks};
use crate::view::View;

/// Adds refusals and losses to the plan.
pub fn check(
    plan: &mut Plan,
    proposal: &Proposal<'_>,
    history: &History,
    observed: &Observed,
    remarks: &Remarks,
    state: &View,
) -> Result<(), Unreadable> {
    let wanted = proposal.wanted;
    plan.refusals.extend_from_slice(&remarks.refusals);
    for refusal in &remarks.misdirected {
        if plan.steps.iter().any(|step| keeps_program(step, &refusal.about)) {
            plan.refusals.push(refusal.clone());
        }
    }
    plan.losses.extend_from_slice(&remarks.losses);
    let lost_values = variables::losses(wanted, observed).into_iter();
    plan.losses.extend(lost_values.filter(|loss| !history.is_variable_undone(&loss.name)));
    writers::check(plan, proposal, state);
    if !proposal.how.force {
        plan.refusals.extend(environments::refusal(wanted, history));
    }
    plan.losses.extend(environments::shared_storage(wanted, state)?);
    Ok(())
}

/// The hosts that the stack served at its last apply, and that none of its services has afterwards. The usual cause is
/// that the variables of staging are applied to production. A service that the request leaves out keeps its hosts.
pub fn dropped_hosts(wanted: &Wanted, history: &History) -> DroppedHosts {
    fn hosts<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeSet<&'a String> {
        specs.flat_map(ServiceSpec::routes).map(|route| &route.host).filter(|host| !host.is_empty()).collect()
    }
    let Some(last) = history.last() else { return DroppedHosts::default() };
    let before = &last.wanted.services;
    let others = before.iter().filter(|(name, _)| !wanted.services.contains_key(*name)).map(|(_, spec)| spec);
    let served = hosts(wanted.services.values().chain(others));
    DroppedHosts(hosts(before.values()).difference(&served).map(|host| (*host).clone()).collect())
}

/// Whether the service will listen on the same ports as now. That also holds if its tasks are replaced only because a
/// port published on their node changes.
fn keeps_program(step: &PlanStep, service: &str) -> bool {
    let PlanStep::ChangeService { name, difference, replaces_tasks, .. } = step else { return false };
    name == service && !(*replaces_tasks && difference.is_of_task())
}
