//! Undoes the changes of a failed release.
//!
//! No apply begins while the leader writes an undo, so that no plan is based on a stack that is half undone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_cluster::release::{Earlier, Member, Replaced, StoredRelease, next_number, with_network_names};
use skep_cluster::stacks::{Action, Step};
use skep_cluster::state::ClusterState;
use skep_proto::model::service::{FailureAction, UpdateState};
use skep_proto::model::service_storage::Rewrite;
use skep_proto::model::stack::release::{Cause, Failure, Part, State, Undo};
use skep_proto::model::{Document, Service, ServiceSpec, Timestamp};
use skep_proto::text::listed;

use super::judge::is_stalled;
use super::{status, undo_choice};
use crate::view::View;

/// What a release has replaced, with the documents that hold it.
pub(super) type Before = [(Arc<Document>, Replaced)];

/// How long an undo waits for the tasks of a failed release to exit, and for Compose's containers to start again.
const HAND_BACK_TIMEOUT: Duration = Duration::from_secs(180);
/// How long an undo waits for the services that stay at the new version to show whether they work. A service that fails
/// in this time is rolled back by its own update.
const SETTLING_TIMEOUT: Duration = Duration::from_secs(120);

/// Decides what to undo of a release that has just failed, and returns the release's next state.
pub(super) fn decide(
    state: &View,
    one: &StoredRelease,
    replaced: &Before,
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
        failure.undo.stopped = replaced.iter().filter_map(|(_, one)| Some(one.container()?.name.clone())).collect();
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
    replaced: &Before,
    failure: &Failure,
    is_superseded: bool,
    now: Timestamp,
) -> Vec<Action> {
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
            // Only a manager of an earlier version begins an apply during an undo, and so supersedes the release.
            let steps = if is_superseded { Vec::new() } else { steps(state, one, replaced, undo) };
            if !steps.is_empty() {
                return steps;
            }
            let waiting = replaced.iter().filter(|(_, old)| one.hands_back(old));
            let waiting = Vec::from_iter(waiting.map(|(_, old)| old.name.clone()));
            if waiting.is_empty() || is_superseded {
                let apply = Some(next_number(state, one.stack()) - u64::from(is_superseded));
                Some(one.with_state(State::Undoing(with(Undo { apply, ..undo.clone() }))))
            } else {
                let why = format!("{} did not start: run `docker compose up`", listed(&waiting, "and"));
                if now >= began.after(HAND_BACK_TIMEOUT) { one.abort(state, &why) } else { None }
            }
        }
    };
    step.into_iter().map(Action::from).collect()
}

/// Judges an undo whose changes are all written. Returns `None` while its services are still being rolled back.
fn watch(state: &View, one: &StoredRelease, failure: &Failure, is_superseded: bool, now: Timestamp) -> Option<Step> {
    let undo = &failure.undo;
    let failed = |undo: Undo| Some(one.with_state(State::Failed(Failure { undo, ..failure.clone() })));
    if let Some(name) = relapsed(state, undo, now) {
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
    let (mut settled, may_wait) = (undo.clone(), now < one.document.meta.updated_at.after(SETTLING_TIMEOUT));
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

/// Finds a service whose restored spec has failed too, so that it was rolled back to the new version.
fn relapsed<'a>(state: &View, undo: &'a Undo, now: Timestamp) -> Option<&'a String> {
    undo.versions.iter().find_map(|(name, version)| {
        let member = Member::of(state, name, now)?;
        (member.is_rolled_back() && member.service.spec_version == *version).then_some(name)
    })
}

/// The next writes of an undo; none when it is done.
fn steps(state: &View, one: &StoredRelease, replaced: &Before, undo: &Undo) -> Vec<Action> {
    // Added services are removed first, because they may hold the ports, routes and volumes of the services to restore.
    let added = undo.removed.iter().filter_map(|name| state.service_named(name));
    let removals = Vec::from_iter(
        added.filter(|service| !service.pending_delete).map(|service| Step::RemoveService(service.id).into()),
    );
    if !removals.is_empty() {
        return removals;
    }
    let networks = state.networks();
    let action = |(document, Replaced { name, earlier }): (Arc<Document>, Replaced)| {
        let step = match earlier {
            Earlier::Network(_) if networks.iter().any(|network| network.spec.annotations.name == name) => None,
            Earlier::Container { .. } => return None,
            Earlier::Network(spec) => Some(Step::CreateNetwork(spec)),
            Earlier::Service { .. } if !undo.restored.contains(&name) => None,
            Earlier::Service { spec, has_completed, .. } => restore(state, one, *spec, has_completed),
        };
        Some(match step {
            Some(step) => Action { step, concerns: vec![document.id], consumes: vec![document.id] },
            None => Step::RemoveDocument(document.id, document.meta.version).into(),
        })
    };
    replaced.iter().cloned().filter_map(action).collect()
}

/// Returns the step that restores the earlier spec of a service. Returns `None` if the service has already been rolled
/// back, or if a user has changed or removed it.
fn restore(state: &View, one: &StoredRelease, spec: ServiceSpec, has_completed: bool) -> Option<Step> {
    let Some(present) = state.service_named(&spec.annotations.name) else {
        let was_removed = !one.release.services.contains_key(&spec.annotations.name);
        return was_removed.then_some(Step::RestoreService { present: None, spec, has_completed });
    };
    let spec = as_restored(state, spec, &present)?;
    let step = Step::RestoreService { present: Some((present.id, present.meta.version)), spec, has_completed };
    is_untouched(one, &present).then_some(step)
}

/// An earlier spec as an undo writes it; `None` if the service has it already.
pub(super) fn as_restored(state: &View, mut spec: ServiceSpec, present: &Service) -> Option<ServiceSpec> {
    spec.inherit_storage(&present.spec, Rewrite::Rollback);
    // The cause of the failed release may make the pages of the earlier version fail too, so the undo does not await
    // them.
    spec.update.iter_mut().for_each(|update| update.awaited_pages.clear());
    (!spec.is_like(&with_network_names(&present.spec, state))).then_some(spec)
}
