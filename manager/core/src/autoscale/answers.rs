//! Judges the update of a site by its HTTP responses. Pure.
//!
//! | observation | the update fails |
//! |---|---|
//! | a new task answers 500 for a page that the old task served | after `GRACE` |
//! | it answers 502, 503 or 504, or not at all, as programs do while they start | after its start timeout |
//! | visitors get clearly more errors than in the minute before the update | at once |
//!
//! While another service of the stack is starting, errors only extend the monitoring period. A service with data is not
//! rolled back, because its new version may have converted the data. Its update is paused instead.

use std::time::Duration;

use skep_proto::model::awaited_ports::AwaitedPorts;
use skep_proto::model::service::{Decision, FailureAction, UpdateState, UpdateStatus};
use skep_proto::model::status::Reason;
use skep_proto::model::traffic::{INTERVAL, Tally};
use skep_proto::model::{Service, Timestamp};

use super::measurements::LONG;
use super::{Input, canary};
use crate::orchestrator::{self, in_place, phases, rollout};

const GRACE: Duration = Duration::from_secs(10);
/// A database without a health check counts as ready before it accepts connections.
const WARM_UP: Duration = Duration::from_secs(60);
/// The minimum number of requests before an update. Fewer say nothing about the site's usual error rate.
const ENOUGH: u64 = 20;
const FEWEST_FAILURES: u64 = 5;
/// By how much the share of errors must have risen. Errors come in bursts, which a confidence interval ignores.
const MARGIN: f64 = 0.05;

/// The requests that a leader assumes for the time before an update, if it was elected during the update and so does
/// not know them.
const ASSUMED: Tally = Tally { requests: 1000, failures: 100 };

/// What the leader remembers of the last update of a service.
pub struct Watch {
    version: u64,
    /// The requests before the update; `None` if another leader began the update.
    before: Option<Tally>,
    /// The total of the service's requests when the new tasks began to count.
    mark: Option<Tally>,
    rolled_back_at: Option<Timestamp>,
}

impl Watch {
    /// Whether the recent requests still include the errors of this update, which was rolled back. These errors must
    /// not excuse the errors of the next update.
    pub fn is_needed(&self, now: Timestamp) -> bool {
        self.rolled_back_at.is_some_and(|at| now < at.after(2 * LONG))
    }
}

pub fn is_watched(service: &Service) -> bool {
    service.update_status.as_ref().is_some_and(|status| status.state == UpdateState::Updating)
        && service.spec.is_judged_by_answers()
        && service.spec.update.as_ref().is_some_and(|update| update.failure_action != FailureAction::Continue)
}

/// Returns the changed service if its update has failed, or if its monitoring period is extended.
pub fn judge(input: &Input<'_>, watch: &mut Option<Watch>) -> Option<Service> {
    let Input { state, service, measured, now, .. } = *input;
    let new = |before| Watch { version: service.spec_version, before, mark: None, rolled_back_at: None };
    let is_inherited = service.update_status.as_ref().is_some_and(|status| now > status.started_at.after(INTERVAL));
    let known = match watch.take() {
        Some(known) if known.version == service.spec_version => known,
        Some(earlier) if earlier.is_needed(now) && earlier.before.is_some_and(|before| before.requests >= ENOUGH) => {
            new(earlier.before)
        }
        None if is_inherited => {
            *watch = Some(new(None));
            let text = "the update is watched longer, because another manager leads".to_owned();
            return Some(Service { decision: Some(Decision { at: now, text }), ..service.clone() });
        }
        Some(_) | None => new(Some(measured.recent(now))),
    };
    let watch = watch.insert(known);
    let why = bad_page(input).or_else(|| more_errors(input, watch))?;
    if is_disturbed(input) {
        watch.mark = None;
        // Recording a decision extends the monitoring period, which counts from the last decision.
        let text = format!("the update is watched longer, because another service is starting: {why}");
        let is_due = service.decision.as_ref().is_none_or(|last| now >= last.at.after(2 * INTERVAL));
        return is_due.then(|| Service { decision: Some(Decision { at: now, text }), ..service.clone() });
    }
    let may_return =
        service.spec.update.as_ref().is_some_and(|update| update.failure_action == FailureAction::Rollback)
            && !orchestrator::holds_data(state, service);
    let rolled_back = may_return.then(|| orchestrator::roll_back(service, why.clone(), now)).flatten();
    watch.rolled_back_at = rolled_back.is_some().then_some(now);
    let paused = |status| UpdateStatus { state: UpdateState::Paused, message: why, ..status };
    Some(
        rolled_back
            .unwrap_or_else(|| Service { update_status: service.update_status.clone().map(paused), ..service.clone() }),
    )
}

fn bad_page(input: &Input<'_>) -> Option<String> {
    let Input { state, reference, service, now, .. } = *input;
    let timeout = AwaitedPorts::of(&service.spec, false)?.timeout;
    let mut new =
        state.rows_of_service(reference).filter(|(_, row)| row.is_live() && row.spec_version == service.spec_version);
    new.find_map(|(handle, row)| {
        let reason @ Reason::BadAnswer { status, .. } = state.reason(handle)? else { return None };
        let is_error = status.is_some_and(|status| !(502..=504).contains(&status));
        let has_lasted = is_error && now >= Timestamp(row.updated_ms).after(GRACE);
        (has_lasted || now >= Timestamp(row.status_ms).after(timeout)).then(|| reason.to_string())
    })
}

fn more_errors(input: &Input<'_>, watch: &mut Watch) -> Option<String> {
    let Input { service, measured, now, .. } = *input;
    let total = measured.total();
    // Wait one reporting interval after a new task runs, because the first report may still include requests from the
    // time without a task.
    let serves = input
        .running()
        .any(|row| row.spec_version == service.spec_version && now > Timestamp(row.updated_ms).after(INTERVAL));
    let mark = watch.mark.or(serves.then_some(total))?;
    watch.mark = Some(mark);
    let new = total.since(mark);
    if service.canary.is_some() || !is_clearly_worse(watch.before.unwrap_or(ASSUMED), new) {
        return None;
    }
    let before = match watch.before {
        Some(old) => format!("before it {} of {}", old.failures, old.requests),
        None => "the new leader does not know how many failed before".to_owned(),
    };
    Some(format!("{} of {} requests have failed, and {before}", new.failures, new.requests))
}

pub(super) fn is_clearly_worse(old: Tally, new: Tally) -> bool {
    let share = |tally: Tally| tally.failures as f64 / tally.requests.max(1) as f64;
    // Stricter than for a canary: every release of every site is tested, several times.
    old.requests >= ENOUGH
        && new.failures >= FEWEST_FAILURES
        && share(new) > share(old) + MARGIN
        && canary::wilson(new, -3.0) > canary::wilson(old, 3.0)
}

/// Whether a service that the site may need has just changed.
fn is_disturbed(input: &Input<'_>) -> bool {
    let Input { state, service, now, .. } = *input;
    let others = phases::others_of_stack(state, &service.spec, |_| true);
    others.filter(|other| !phases::has_same_code(&other.spec, &service.spec)).any(|other| {
        let rows = state.services().reference(other.id).into_iter().flat_map(|own| state.rows_of_service(own));
        let is_failing_too = { rows }.any(|(handle, row)| row.is_live() && in_place::answers_badly(state, handle));
        let rollout = rollout::of(state, other, now);
        let is_slow = other.spec.task.holds_data() || rollout.ready < rollout.wanted;
        !is_failing_too
            && !other.spec.mode.is_job()
            && now < rollout.changed_at.after(if is_slow { WARM_UP } else { 2 * INTERVAL })
    })
}
