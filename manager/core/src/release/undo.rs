//! Undoes the changes of a failed release.
//!
//! The steps are computed from the state and never stored, so any leader can continue.
//! No apply begins while the leader writes an undo, so that no plan is based on a stack that is half undone.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::model::service::{FailureAction, UpdateState};
use skep_proto::model::service_storage::Rewrite;
use skep_proto::model::stack::release::{Cause, Failure, Part, State, Undo};
use skep_proto::model::{Service, ServiceSpec, Timestamp};
use skep_proto::text::listed;

use super::judge::is_stalled;
use super::{status, undo_choice};
use crate::release::{
    Earlier, Member, NeedsReplaced, Replaced, ReplacedByRelease, StoredRelease, next_number, with_network_names,
};
use crate::stacks::{Action, Step};
use crate::trial::Trial;
use crate::view::View;

/// How long an undo waits for the tasks of a failed release to exit, and for Compose's containers to start again.
const HAND_BACK_TIMEOUT: Duration = Duration::from_secs(180);
/// How long an undo waits for the services that stay at the new version to show whether they work. A service that fails
/// in this time is rolled back by its own update.
const SETTLING_TIMEOUT: Duration = Duration::from_secs(120);

/// Decides what to undo of a release that has just failed, and returns the release's next state.
pub(super) fn decide(
    state: &View,
    one: &StoredRelease,
    replaced: &[Replaced],
    mut failure: Failure,
    now: Timestamp,
) -> State {
    if failure.is_of_one_off {
        return State::Failed(failure);
    }
    let is_written = |name: &str| matches!(one.release.services.get(name), Some(Part::Created | Part::Changed));
    let mut culprit = Member::of(state, &failure.service, now);
    // An unchanged service that fails in a new network namespace shows a fault of the service that owns it.
    if !is_written(&failure.service) {
        culprit = culprit.and_then(|own| Member::of(state, own.service.spec.task.shared_network()?, now));
    }
    // A manual rollback must not undo the release, because it concerns only its own service. Unlike an automatic
    // rollback, it keeps the abandoned spec in `previous`.
    let wants_undo = |member: &Member| match &member.service.spec.update {
        _ if member.is_rolled_back() => member.service.previous.is_none(),
        Some(update) => update.failure_action == FailureAction::Rollback,
        None => true,
    };
    if let Some(culprit) = culprit.filter(|culprit| one.release.can_undo && is_written(culprit.name())) {
        failure.undo = match wants_undo(&culprit) {
            true => undo_choice::choose(state, one, replaced, culprit.name(), now),
            false => undo_choice::nothing(state, one, now),
        };
        failure.undo.unstarted = unstarted(state, &failure.undo, now);
        failure.undo.closed = undo_choice::closed_routes(state, replaced, &failure.undo);
    }
    if failure.undo.restarted.is_empty() {
        failure.undo.stopped = replaced.iter().filter_map(|one| Some(one.container()?.name.clone())).collect();
    }
    if failure.undo.is_empty() && failure.cause != Cause::RolledBack {
        State::Failed(failure)
    } else {
        State::Undoing(failure)
    }
}

/// Whether nobody has changed the spec of the service's tasks since the release. An automatic rollback does not count.
pub(super) fn is_untouched(one: &StoredRelease, service: &Service) -> bool {
    let is_automatic_rollback = service.previous.is_none() && service.update_status.is_some();
    is_automatic_rollback || one.release.written.is_some_and(|written| service.spec_version <= written.index)
}

/// The next steps of a release that is being undone.
pub(super) fn advance(
    state: &View,
    one: &StoredRelease,
    unpacked: &ReplacedByRelease,
    failure: &Failure,
    is_superseded: bool,
    now: Timestamp,
) -> Result<Vec<Action>, NeedsReplaced> {
    let undo = &failure.undo;
    let with = |undo: Undo| Failure { undo, ..failure.clone() };
    let step = match undo.began {
        _ if undo.apply.is_some() || undo.is_empty() => watch(state, one, failure, is_superseded, now),
        None if is_superseded => Some(one.with_state(State::Failed(with(Undo::default())))),
        None => {
            let members = undo.restored.iter().filter_map(|name| Member::of(state, name, now));
            let versions = members.filter(|one| !one.is_rolled_back());
            let versions = versions.map(|one| (one.name().to_owned(), one.service.spec_version)).collect();
            Some(one.with_state(State::Undoing(with(Undo { began: Some(now), versions, ..undo.clone() }))))
        }
        Some(began) => {
            let removals = removals(state, undo);
            if !removals.is_empty() {
                return Ok(removals);
            }
            let replaced = super::replaced::of(one, unpacked)?;
            let waiting = replaced.iter().filter(|old| one.hands_back(old));
            let waiting: Vec<_> = waiting.map(|old| old.name.clone()).collect();
            let (steps, done) = restores(state, one, replaced, undo);
            // A refused step or a container can delay the end of the undo for minutes. What a user does to the other objects
            // in that time must stay.
            if !done.is_empty() && (!steps.is_empty() || !waiting.is_empty()) {
                let done = undo.done.iter().cloned().chain(done).collect();
                return Ok(vec![one.with_state(State::Undoing(with(Undo { done, ..undo.clone() }))).into()]);
            }
            if !steps.is_empty() {
                return Ok(steps);
            }
            if waiting.is_empty() {
                let apply = Some(next_number(state, one.stack()));
                Some(one.with_state(State::Undoing(with(Undo { apply, done: BTreeSet::new(), ..undo.clone() }))))
            } else {
                let why = format!("{} did not start: run `docker compose up`", listed(&waiting, "and"));
                if now >= began.after(HAND_BACK_TIMEOUT) { one.abort(state, &why) } else { None }
            }
        }
    };
    Ok(step.into_iter().map(Action::from).collect())
}

/// Judges an undo whose changes are all written. Returns `None` while its services are still being rolled back.
fn watch(state: &View, one: &StoredRelease, failure: &Failure, is_superseded: bool, now: Timestamp) -> Option<Step> {
    let undo = &failure.undo;
    let failed = |undo: Undo| Some(one.with_state(State::Failed(Failure { undo, ..failure.clone() })));
    if let Some(name) = undo.versions.keys().find(|name| has_relapsed(state, undo, name)) {
        let mut undo = Undo { error: Some(format!("service {name} has returned to the new version")), ..undo.clone() };
        undo.restored.remove(name);
        return failed(undo);
    }
    let rolled_back = (failure.cause == Cause::RolledBack).then_some(&failure.service);
    let mut members = undo.restored.iter().chain(rolled_back).filter_map(|name| Member::of(state, name, now));
    let is_back = |member: &Member| member.is_ready() && member.update() != Some(UpdateState::RollbackStarted);
    match members.find(|member| !is_superseded && !is_back(member)) {
        None => {
            let undo = if is_superseded { undo.clone() } else { settled(state, one, undo, now)? };
            let state = if undo.is_empty() { State::Failed } else { State::Undone };
            Some(one.with_state(state(Failure { undo, ..failure.clone() })))
        }
        Some(late) => {
            let is_hopeless = matches!(late.update(), Some(UpdateState::Paused | UpdateState::RollbackPaused))
                || late.keeps_ending()
                || is_stalled(&late, one.document.meta.updated_at, now);
            let error = format!("service {}: {}", late.name(), status::of_service(state, &late).summary());
            if is_hopeless { failed(Undo { error: Some(error), ..undo.clone() }) } else { None }
        }
    }
}

/// Returns the actual outcome of the undo. Returns `None` while a service that stays at the new version is still being
/// updated, because the verdict must say which version that service runs.
fn settled(state: &View, one: &StoredRelease, undo: &Undo, now: Timestamp) -> Option<Undo> {
    let mut settled = undo.clone();
    let may_wait = now < one.document.meta.updated_at.after(SETTLING_TIMEOUT);
    for member in undo.kept.iter().filter_map(|name| Member::of(state, name, now)) {
        let is_done = match member.update() {
            Some(UpdateState::Updating | UpdateState::RollbackStarted) => member.rollout.may_be_converting,
            Some(_) => true,
            None => member.is_ready() || member.service.previous.is_none(),
        };
        if may_wait && !is_done {
            return None;
        }
        if member.is_rolled_back() {
            settled.restored.extend(settled.kept.take(member.name()));
        }
    }
    Some(Undo { unstarted: unstarted(state, &settled, now), ..settled })
}

fn unstarted(state: &View, undo: &Undo, now: Timestamp) -> BTreeSet<String> {
    let kept = undo.kept.iter().filter_map(|name| Member::of(state, name, now));
    kept.filter(|one| !one.is_ready() && !one.rollout.has_started).map(|one| one.name().to_owned()).collect()
}

/// The added services are removed first, because they may hold the ports, routes and volumes of the services to restore.
fn removals(state: &View, undo: &Undo) -> Vec<Action> {
    let added = undo.removed.iter().filter_map(|name| state.service_named(name));
    added.filter(|service| !service.pending_delete).map(|service| Step::RemoveService(service.id).into()).collect()
}

/// Returns the steps that put networks and services back, and the keys of those that need no step any longer.
fn restores(state: &View, one: &StoredRelease, replaced: &[Replaced], undo: &Undo) -> (Vec<Action>, Vec<String>) {
    let networks = state.networks();
    let mut steps = Vec::new();
    let mut done = Vec::new();
    for old in replaced.iter().filter(|old| !undo.done.contains(&old.key())) {
        let step = match &old.earlier {
            Earlier::Network(spec) => {
                let is_missing = networks.iter().all(|network| network.spec.annotations.name != old.name);
                is_missing.then(|| Step::CreateNetwork(spec.clone()))
            }
            Earlier::Service { spec, has_completed, .. } if undo.restored.contains(&old.name) => {
                match has_relapsed(state, undo, &old.name) {
                    true => None,
                    false => restore(state, one, (**spec).clone(), *has_completed),
                }
            }
            Earlier::Service { .. } | Earlier::Container { .. } => continue,
        };
        match step {
            Some(step) => steps.push(step.into()),
            None => done.push(old.key()),
        }
    }
    (steps, done)
}

/// Whether the restored spec of a service has failed too, so that the service was rolled back to the new version.
fn has_relapsed(state: &View, undo: &Undo, name: &str) -> bool {
    let member = Member::of(state, name, state.now());
    member.is_some_and(|one| one.is_rolled_back() && undo.versions.get(name) == Some(&one.service.spec_version))
}

/// Returns the step that restores the earlier spec of a service. Returns `None` if the service has that spec again, or if
/// a user has changed or removed it.
fn restore(state: &View, one: &StoredRelease, spec: ServiceSpec, has_completed: bool) -> Option<Step> {
    let Some(present) = state.service_named(&spec.annotations.name) else {
        let was_removed = !one.release.services.contains_key(&spec.annotations.name);
        return was_removed.then_some(Step::RestoreService { present: None, spec, has_completed });
    };
    if !is_untouched(one, &present) {
        return None;
    }
    let spec = as_restored(state, spec, &present)?;
    let step = Step::RestoreService { present: Some((present.id, present.meta.version)), spec, has_completed };
    // The admission keeps parts of the present spec, such as the autoscaler's count. Only it knows what is left to change.
    let mut trial = Trial::of(state);
    let after = trial.execute(step.clone()).ok().and_then(|()| trial.state().service(present.id));
    after.is_none_or(|after| after.spec != present.spec).then_some(step)
}

/// An earlier spec as an undo writes it; `None` if the service has it already.
pub(super) fn as_restored(state: &View, mut spec: ServiceSpec, present: &Service) -> Option<ServiceSpec> {
    spec.inherit_storage(&present.spec, Rewrite::Rollback);
    // The cause of the failed release may make the pages of the earlier version fail too, so the undo does not await
    // them.
    spec.update.iter_mut().for_each(|update| update.awaited_pages.clear());
    (!spec.is_like(&with_network_names(&present.spec, state))).then_some(spec)
}
