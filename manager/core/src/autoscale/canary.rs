//! Judges a canary release. Pure. The orchestrator starts its tasks, and the gateway splits the requests.

use std::time::Duration;

use skep_proto::model::canary::{Canary, CanaryRules, share};
use skep_proto::model::service::{Decision, FailureAction, PreviousSpec};
use skep_proto::model::traffic::Tally;
use skep_proto::model::{Service, ServiceMode, ServiceSpec, TaskState, Timestamp};

use super::Input;
use super::measurements::Tallies;
use crate::orchestrator::in_place;
use crate::orchestrator::{self, clearance};
use crate::store::{State, TaskRow};

/// A step with fewer requests proves nothing.
const ENOUGH: u64 = 20;
/// How many intervals a step waits for enough requests.
const MAX_INTERVALS: u32 = 5;
/// A stable task counts as broken if it makes no progress for this time, or was restarted this often. The update must
/// then repair it.
const STABLE_WAIT: Duration = Duration::from_secs(60);
const STABLE_RESTARTS: usize = 2;

/// Sets the canary of a service that is updated to `spec`, and the previous spec that a rollback would restore.
pub fn on_update(service: &mut Service, spec: &ServiceSpec, is_rollback: bool, state: &State) {
    let is_new = service.spec.task != spec.task;
    let running = |version: u64| {
        let rows = state.services().reference(service.id).into_iter().flat_map(|own| state.rows_of_service(own));
        rows.filter(|(handle, row)| {
            row.is_running() && row.spec_version == version && !in_place::is_unready(state, *handle)
        })
        .count()
    };
    let present = running(service.spec_version);
    let earlier = service.previous.as_ref().map(|p| running(p.spec_version));
    let rules = CanaryRules::of(spec);
    let undoes_failures = service.spec.update.as_ref().is_some_and(|u| u.failure_action == FailureAction::Rollback);
    // The target of a rollback stays the spec that has proved itself.
    let is_unproved = share(service).is_some()
        || clearance::is_held(state, service)
        || earlier.is_some_and(|earlier| earlier > present && (rules.is_some() || (undoes_failures && present == 0)));
    if is_rollback {
        // A rollback keeps the canary only if it restores the stable spec, because only that spec has tasks that can
        // keep the requests.
        let is_undone = !is_new || service.previous.as_ref().is_some_and(|previous| previous.spec.task == spec.task);
        service.canary =
            service.canary.filter(|canary| is_undone && (!is_new || canary.stable != service.spec_version));
    }
    if is_rollback || !is_unproved {
        service.previous =
            Some(Box::new(PreviousSpec { spec: service.spec.clone(), spec_version: service.spec_version }));
    }
    if is_new && !is_rollback {
        let previous = service.previous.as_ref().map(|previous| previous.spec_version);
        let stable = service.canary.map(|canary| canary.stable).or(previous);
        let now = state.now();
        service.canary = rules.and(stable).map(|stable| Canary { stable, began: now, step: 0, since: now });
    }
}

/// Makes the next decision on a canary, and returns the changed service. Returns `None` if nothing is due.
pub fn judge(input: &Input<'_>, canary: Canary) -> Option<Service> {
    let Input { service, measured, now, .. } = *input;
    let decided =
        |canary, text: String| Some(Service { canary, decision: Some(Decision { at: now, text }), ..service.clone() });
    let has_stable = input.running().any(|row| row.spec_version == canary.stable);
    let (Some(percent), Some(rules)) = (share(service), CanaryRules::of(&service.spec)) else {
        let is_undoing =
            canary.stable == service.spec_version && input.live().any(|row| row.spec_version != canary.stable);
        return (!(is_undoing && has_stable)).then(|| Service { canary: None, ..service.clone() });
    };
    if !has_stable {
        let text = "the canary is left out: no task of the earlier spec runs";
        return if is_stable_lost(input, canary) { decided(None, text.into()) } else { None };
    }
    let is_new = |row: &&TaskRow| row.spec_version == service.spec_version;
    let has_failed = |(handle, row): &(u32, &TaskRow)| {
        is_new(row)
            && row.created_ms >= canary.began.0
            && (matches!(row.state, TaskState::Failed | TaskState::Rejected | TaskState::Complete)
                || in_place::has_failed(input.state, *handle, row)
                || in_place::has_no_process(input.state, *handle))
    };
    let Tallies { old, new } = measured.tallies(canary.began);
    let counts = format!("{} of {} requests, before {} of {}", new.failures, new.requests, old.failures, old.requests);
    let ended = input.state.rows_of_service(input.reference).find(has_failed);
    let ended = ended.map(|(_, row)| format!("canary task {} has ended", row.id));
    if let Some(why) = ended.or_else(|| is_worse(old, new).then(|| format!("canary failed {counts}"))) {
        return roll_back(service, why, now).or_else(|| decided(None, "the canary has no spec to return to".into()));
    }

    let mut tasks = input.live().filter(is_new).map(|row| (row.state == TaskState::Running).then_some(row.updated_ms));
    let ready_at = tasks.next()?.into_iter().chain(tasks.map(|at| at.unwrap_or(u64::MAX))).max()?;
    let waited = now.since(canary.since.max(Timestamp(ready_at)));
    let is_proved = new.requests >= ENOUGH;
    if waited < rules.interval || !(is_proved || (!rules.needs_traffic && waited >= rules.interval * MAX_INTERVALS)) {
        return None;
    }
    let proof = if is_proved { format!("it failed {counts}") } else { format!("with only {} requests", new.requests) };
    match rules.steps.get(canary.step as usize + 1) {
        Some(next) => {
            let text = format!("the canary goes from {percent} % to {next} %: {proof}");
            decided(Some(Canary { step: canary.step + 1, since: now, ..canary }), text)
        }
        None => decided(None, format!("the canary has passed: {proof}")),
    }
}

/// Whether the stable spec, which has no running task, cannot be expected to get one. A sleeping service starts one
/// when it wakes.
fn is_stable_lost(input: &Input<'_>, canary: Canary) -> bool {
    let rows = input.state.rows_of_service(input.reference);
    let stable = rows.filter(|(_, row)| row.spec_version == canary.stable && row.desired != TaskState::Remove);
    let is_failing = |(handle, row): (u32, &TaskRow)| {
        let is_stuck = row.state != TaskState::Starting && input.now.since(Timestamp(row.updated_ms)) >= STABLE_WAIT;
        is_stuck
            || in_place::has_failed(input.state, handle, row)
            || input.state.extra(handle).is_some_and(|extra| extra.restarts.len() >= STABLE_RESTARTS)
    };
    let is_awake = input.service.spec.mode != ServiceMode::Replicated { replicas: 0 };
    input.state.spec(input.reference, canary.stable).is_none()
        || (is_awake && stable.max_by_key(|(_, row)| row.created_index).is_some_and(is_failing))
}

/// The old tasks have never stopped, so this one write ends the canary's traffic.
fn roll_back(service: &Service, text: String, now: Timestamp) -> Option<Service> {
    let changed = orchestrator::roll_back(service, format!("update rolled back: {text}"), now)?;
    Some(Service { decision: Some(Decision { at: now, text }), ..changed })
}

/// Whether the new version fails clearly more often. A plain threshold would roll back good releases while a database
/// has problems.
pub(super) fn is_worse(old: Tally, new: Tally) -> bool {
    let before = if old.requests == 0 { 0.0 } else { wilson(old, 1.0) };
    new.failures >= 3 && wilson(new, -3.0) > before + 0.01
}

/// A bound of Wilson's score interval for the share of failures, `z` standard deviations away.
pub(super) fn wilson(tally: Tally, z: f64) -> f64 {
    let n = tally.requests.max(tally.failures) as f64;
    let share = tally.failures as f64 / n;
    (share + z * z / (2.0 * n) + z * (share * (1.0 - share) / n + z * z / (4.0 * n * n)).sqrt()) / (1.0 + z * z / n)
}
