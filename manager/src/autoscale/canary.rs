//! Judges a canary release. Pure. The orchestrator starts its tasks, and the gateway splits the requests.

use skep_proto::model::canary::{Canary, CanaryRules, share};
use skep_proto::model::service::{Decision, PreviousSpec, UpdateState, UpdateStatus};
use skep_proto::model::traffic::Tally;
use skep_proto::model::{Service, ServiceSpec, TaskState, Timestamp, autoscale};

use super::Input;
use crate::store::State;

/// A step with fewer requests proves nothing.
const ENOUGH: u64 = 20;
/// How many intervals a step waits for enough requests.
const MAX_INTERVALS: u32 = 5;

/// Gives a service that gets `spec` its canary, and its previous spec for a rollback.
pub fn on_update(service: &mut Service, spec: &ServiceSpec, is_rollback: bool, state: &State) {
    let (is_running, is_new) = (share(service).is_some(), service.spec.task != spec.task);
    // The target of a rollback stays the spec that has proved itself.
    if is_rollback || !is_running {
        service.previous =
            Some(Box::new(PreviousSpec { spec: service.spec.clone(), spec_version: service.spec_version }));
    }
    let rows = state.services().reference(service.id).into_iter().flat_map(|service| state.rows_of_service(service));
    let is_uniform = rows.filter(|(_, row)| row.is_live()).all(|(_, row)| row.spec_version == service.spec_version);
    if is_new && !is_rollback && (is_uniform || service.canary.is_some()) {
        let (stable, now) = (service.canary.map_or(service.spec_version, |canary| canary.stable), state.now());
        service.canary = CanaryRules::of(spec).map(|_| Canary { stable, began: now, step: 0, since: now });
    }
}

/// The service after the next decision.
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
        return decided(None, "the canary is left out: no task of the earlier spec runs".into());
    }
    let is_new = |row: &&crate::store::TaskRow| row.spec_version == service.spec_version;
    let has_failed = |row: &&crate::store::TaskRow| {
        row.created_ms >= canary.began.0
            && matches!(row.state, TaskState::Failed | TaskState::Rejected | TaskState::Complete)
    };
    let (old, new) = measured.tallies(canary.began);
    let counts = format!("{} of {} requests, before {} of {}", new.failures, new.requests, old.failures, old.requests);
    let ended = input.rows().filter(is_new).find(has_failed).map(|row| format!("canary task {} has ended", row.id));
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

/// The old tasks have never stopped, so this one write ends the canary's traffic.
fn roll_back(service: &Service, text: String, now: Timestamp) -> Option<Service> {
    let mut spec = service.previous.as_ref()?.spec.clone();
    autoscale::keep_count(&mut spec, service.spec.mode);
    let message = format!("update rolled back: {text}");
    let status = UpdateStatus { state: UpdateState::RollbackStarted, started_at: now, completed_at: None, message };
    let decision = Some(Decision { at: now, text });
    Some(Service { spec, previous: None, update_status: Some(status), decision, ..service.clone() })
}

/// Whether the new version fails clearly more often. A plain threshold would roll back good releases while a database
/// is ill.
pub(super) fn is_worse(old: Tally, new: Tally) -> bool {
    let before = if old.requests == 0 { 0.0 } else { wilson(old, 1.0) };
    new.failures >= 3 && wilson(new, -3.0) > before + 0.01
}

/// A bound of Wilson's score interval for the share of failures, `z` standard deviations away.
fn wilson(tally: Tally, z: f64) -> f64 {
    let n = tally.requests.max(tally.failures) as f64;
    let share = tally.failures as f64 / n;
    (share + z * z / (2.0 * n) + z * (share * (1.0 - share) / n + z * z / (4.0 * n * n)).sqrt()) / (1.0 + z * z / n)
}
