//! Decides when a job with a schedule runs again.
//!
//! The labels of a service contain its schedule ([`skep_proto::model::schedule`]). Its record contains the time up to
//! which all runs are decided ([`ScheduledRuns`]). [`plan`] checks the scheduled times since then. The store gives each
//! run an iteration of its own, and the orchestrator creates its tasks ([`job`]).
//!
//! No scheduled time is decided twice. One change both requests a run and advances the record, and it names the version
//! that it is based on. So if two leaders propose it, only one succeeds. If a clock is set back, its time is earlier
//! than the time in the record, and nothing is due.
//!
//! | a time is due and | decision |
//! |---|---|
//! | no run is in progress, or the policy is `replace` or `allow` | the job runs |
//! | the last run is in progress, and the policy is `forbid` | this time is skipped |
//! | earlier times are undecided too, because no manager was running | only the latest counts |
//! | the time is past by more than the deadline and more than [`ON_TIME`] | this time is skipped |
//! | the schedule was suspended at that time | nothing: any change of the schedule starts from the present |

mod calendar;
#[cfg(test)]
mod tests;

use std::time::Duration;

use skep_proto::model::schedule::{Concurrency, Schedule, ScheduleError};
use skep_proto::model::service::ScheduledRuns;
use skep_proto::model::{Labels, Service, Timestamp};

pub use calendar::Calendar;

use crate::orchestrator::job;
use crate::reconcile::{Env, Plan, Planner};
use crate::store::{Change, Group, Kind, Reference, State, Touched};

/// A run that is decided within this time counts as on time: a change of leader takes seconds, and the driver's regular
/// sweep notices a clock that was set forward.
pub const ON_TIME: Duration = Duration::from_secs(30);

/// The planner. Its key is a service.
#[derive(Debug, Default)]
pub struct Schedules;

impl Planner for Schedules {
    type Key = u32;
    const NAME: &'static str = "schedules";
    // A job that is due at midnight must not run at another time of day.
    const FOLLOWS_TIME_OF_DAY: bool = true;

    fn keys(&self, state: &State) -> Vec<u32> {
        let scheduled = state.services().iter().filter(|(_, service)| service.runs.is_some());
        scheduled.map(|(reference, _)| reference.handle()).collect()
    }

    // Changes of tasks do not matter until the next run is due.
    fn touched(&self, touched: &Touched, state: &State) -> Vec<u32> {
        let services = touched.objects.iter().filter(|o| o.kind == Kind::Service).map(|o| o.handle);
        services.filter(|handle| state.services().at(*handle).is_some_and(|s| s.runs.is_some())).collect()
    }

    fn plan(&mut self, state: &State, key: u32, env: &mut Env<'_>) -> Plan {
        plan(state, key, env.now)
    }
}

/// Reads the schedule of a service and its calendar; `None` for a service without a schedule.
///
/// # Errors
/// [`ScheduleError`].
pub fn read(labels: &Labels) -> Result<Option<(Schedule, Calendar)>, ScheduleError> {
    let Some(schedule) = Schedule::read(labels)? else { return Ok(None) };
    let calendar = Calendar::of(&schedule)?;
    Ok(Some((schedule, calendar)))
}

/// When the job is due next; `None` for a service without a schedule, or while the schedule is suspended.
pub fn next(service: &Service, now: Timestamp) -> Option<Timestamp> {
    let runs = service.runs?;
    let (schedule, calendar) = read(&service.spec.annotations.labels).ok()??;
    if schedule.is_suspended { None } else { calendar.first_after(runs.decided_at.max(now)) }
}

/// Decides the latest scheduled time since the last decision, or when to plan again.
pub fn plan(state: &State, handle: u32, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let Some(service) = state.services().at(handle).filter(|service| !service.pending_delete) else { return plan };
    // Invalid labels were refused when the service was created.
    let Some((runs, Ok(Some((schedule, calendar))))) =
        service.runs.map(|runs| (runs, read(&service.spec.annotations.labels)))
    else {
        return plan;
    };
    if schedule.is_suspended {
        return plan;
    }
    let Some(due) = calendar.last_between(runs.decided_at, now) else {
        if let Some(at) = calendar.first_after(runs.decided_at.max(now)) {
            plan.recheck(at);
        }
        return plan;
    };
    let is_in_time = schedule.deadline.is_none_or(|deadline| now.since(due) <= deadline.max(ON_TIME));
    let is_free = schedule.concurrency != Concurrency::Forbid || !job::is_in_progress(state, service, now);
    let last_at = if is_in_time && is_free { Some(due) } else { runs.last_at };
    let mut decided = (**service).clone();
    decided.runs = Some(ScheduledRuns { decided_at: due, last_at, ..runs });
    plan.groups.push(Group::of(Change::update(&decided)));
    plan
}
