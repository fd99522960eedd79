//! Decides which faults of a new task fail its update.
//!
//! | the new task | of a service without data | of a service with data |
//! |---|---|---|
//! | exits, and is not restarted in place | fails the update | fails the update |
//! | crashes, and is restarted in place | fails the update | fails the update if the crashes continue |
//! | is alive, but late or unhealthy | fails the update | is left running, because it may be converting its data |
//!
//! Some crashes are [excused](warm_up). An `update_config` that the user has written keeps Swarm's meaning: any early
//! crash counts, and so does a task that turns unhealthy after it was ready.

use skep_proto::model::service::UpdateConfig;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{Service, TaskState, Timestamp};

use super::{Input, in_place, start_up, warm_up};
use crate::store::{State, TaskRow};

pub(super) fn fails(input: &Input<'_>, handle: u32, row: &TaskRow, config: &UpdateConfig) -> bool {
    let Input { state, service, .. } = *input;
    let is_excused = |at| config.is_of_apply() && warm_up::excuses_crash(state, service, at);
    if matches!(row.state, TaskState::Failed | TaskState::Rejected) {
        let ended = Timestamp(row.status_ms);
        let started = state.extra(handle).map_or(0, |extra| extra.started_ms);
        let is_early = started == 0 || ended.since(Timestamp(started)) <= config.monitor;
        let is_replaced = row.state == TaskState::Failed
            && !service.spec.task.restarts_in_place
            && service.spec.task.restart.as_ref().is_none_or(|policy| policy.condition != RestartCondition::None);
        return is_early && !(is_replaced && is_excused(ended)) && !start_up::is_retried(state, service, row, ended);
    }
    let is_starting = row.state < TaskState::Running;
    let crash_counts = |at: Timestamp| {
        let is_early = is_starting || at.since(Timestamp(row.status_ms)) <= config.monitor;
        let must_repeat = config.is_of_apply() && holds_data(state, service);
        (in_place::is_looping(state, handle, row) || (is_early && !must_repeat)) && !is_excused(at)
    };
    in_place::crashed_at(state, handle, row).is_some_and(crash_counts)
        || (in_place::is_late(state, handle) && !holds_data(state, service))
        || (in_place::is_unhealthy(state, handle)
            && !((is_starting || config.is_of_apply()) && holds_data(state, service)))
}

/// Whether stopping the service's task stops a program with data: the service itself, or a service in its network
/// namespace.
pub(crate) fn holds_data(state: &State, service: &Service) -> bool {
    service.spec.task.holds_data() || in_network_of(state, service).any(|other| other.spec.task.holds_data())
}

/// The services that run in the network namespace of `owner`, and so stop when its task exits.
pub(super) fn in_network_of<'a>(state: &'a State, owner: &'a Service) -> impl Iterator<Item = &'a Service> {
    let all = state.services().values().map(|other| &**other);
    all.filter(|other| other.spec.task.shared_network() == Some(&owner.spec.annotations.name))
}
