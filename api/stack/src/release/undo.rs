//! Puts back what a failed release has changed. Pure.
//!
//! No apply begins while the leader writes an undo, so that no plan is made of a stack that is half undone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_backend::stacks::{Action, Step};
use skep_backend::state::ClusterState;
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::service::{FailureAction, UpdateState};
use skep_proto::model::service_storage::Rewrite;
use skep_proto::model::stack::release::{Cause, Failure, Part, State, Undo};
use skep_proto::model::survey::FoundContainer;
use skep_proto::model::{Document, NetworkSpec, NodeId, Service, ServiceSpec, Timestamp};

use super::StoredRelease;
use super::judge::{Member, is_stalled};
use super::status::ServiceStatus;
use crate::change::Spec;
use crate::observe;

/// How long a refused step is repeated: containers may still be leaving a network.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(60);
/// For the tasks of a failed release to end, and the containers of Compose to start.
const HAND_BACK_TIMEOUT: Duration = Duration::from_secs(180);
/// For the services that stay to show whether they work. One that fails in this time returns by its own rollback.
const SETTLING_TIMEOUT: Duration = Duration::from_secs(120);

/// An object as it was before a release changed or removed it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Replaced {
    pub name: String,
    pub earlier: Earlier,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Earlier {
    Network(#[serde(with = "skep_docker_json::as_json")] NetworkSpec),
    Service {
        spec: Box<Spec>,
        has_completed: bool,
        was_running: bool,
    },
    /// One of Compose, which the apply has stopped.
    Container {
        #[serde(with = "skep_proto::model::id::text")]
        node: NodeId,
        found: Box<FoundContainer>,
    },
}

impl Stored for Replaced {
    const KIND: Kind = Kind::Undo;
}

impl Replaced {
    pub(crate) fn all(state: &dyn ClusterState, of: &StoredRelease) -> Vec<(Arc<Document>, Self)> {
        let documents = state.documents(&Kind::Undo.path(of.stack(), &format!("{}.", of.release.number)));
        documents.into_iter().filter_map(|document| document.read().ok().map(|one| (document, one))).collect()
    }

    /// A network may have the name of a service.
    pub(super) fn key(&self) -> (bool, String) {
        (self.service().is_some(), self.container().map_or(&self.name, |found| &found.id).clone())
    }

    pub(super) fn service(&self) -> Option<&ServiceSpec> {
        match &self.earlier {
            Earlier::Service { spec, .. } => Some(&spec.0),
            Earlier::Network(_) | Earlier::Container { .. } => None,
        }
    }

    pub(super) fn container(&self) -> Option<&FoundContainer> {
        match &self.earlier {
            Earlier::Container { found, .. } => Some(found),
            Earlier::Network(_) | Earlier::Service { .. } => None,
        }
    }
}

/// The state of a release that has just failed.
pub(super) fn decide(state: &dyn ClusterState, one: &StoredRelease, mut failure: Failure, now: Timestamp) -> State {
    if failure.is_of_one_off {
        return State::Failed(failure);
    }
    let is_written = |name: &str| matches!(one.release.services.get(name), Some(Part::Created | Part::Changed));
    let mut culprit = Member::of(state, &failure.service, now);
    // An unchanged service that fails in a new network namespace shows a fault of the service that owns it.
    if !is_written(&failure.service) {
        culprit = culprit.and_then(|own| Member::of(state, own.service.spec.task.shared_network()?, now));
    }
    // A manual rollback keeps the spec that it leaves, and concerns only its service.
    let wants_undo = |member: &Member| match &member.service.spec.update {
        _ if member.is_rolled_back() => member.service.previous.is_none(),
        Some(update) => update.failure_action == FailureAction::Rollback,
        None => true,
    };
    if let Some(culprit) = culprit.filter(|culprit| one.release.can_undo && is_written(culprit.name())) {
        failure.undo = match wants_undo(&culprit) {
            true => super::undo_choice::choose(state, one, culprit.name(), now),
            false => super::undo_choice::nothing(state, one, now),
        };
        failure.undo.unstarted = unstarted(state, &failure.undo, now);
        failure.undo.closed = super::undo_choice::closed_routes(state, one, &failure.undo);
    }
    if failure.undo.restarted.is_empty() {
        failure.undo.stopped =
            Replaced::all(state, one).iter().filter_map(|(_, one)| Some(one.container()?.name.clone())).collect();
    }
    if failure.undo.is_empty() && failure.cause != Cause::RolledBack {
        State::Failed(failure)
    } else {
        State::Undoing(failure)
    }
}

/// Whether nobody has given the service other tasks since the release.
pub(super) fn is_untouched(one: &StoredRelease, service: &Service) -> bool {
    let is_automatic_rollback = service.previous.is_none() && service.update_status.is_some();
    is_automatic_rollback || one.release.written.is_some_and(|written| service.spec_version <= written.index)
}

/// The next steps of a release that is being undone.
pub(super) fn advance(
    state: &dyn ClusterState,
    one: &StoredRelease,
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
            // Only an earlier manager begins an apply at this time.
            let steps = if is_superseded { Vec::new() } else { steps(state, one, undo) };
            if !steps.is_empty() {
                return steps;
            }
            let waiting = Vec::from_iter(containers(state, one).into_iter().map(|(_, one)| one.name));
            if waiting.is_empty() || is_superseded {
                let apply = Some(super::next_number(state, one.stack()) - u64::from(is_superseded));
                Some(one.with_state(State::Undoing(with(Undo { apply, ..undo.clone() }))))
            } else {
                let why = format!("{} did not start: run `docker compose up`", skep_plan::listed(&waiting, "and"));
                abort(state, one, &why).filter(|_| now >= began.after(HAND_BACK_TIMEOUT))
            }
        }
    };
    step.into_iter().map(Action::from).collect()
}

/// Fails a release whose undo cannot be written; `None` if it is not being undone.
pub fn abort(state: &dyn ClusterState, one: &StoredRelease, why: &str) -> Option<Step> {
    let State::Undoing(failure) = &one.release.state else { return None };
    let apply = failure.undo.apply.or_else(|| Some(super::next_number(state, one.stack())));
    let error = Some(skep_proto::text::clip(why).to_owned());
    let undo = Undo { apply, error, restarted: BTreeSet::new(), ..failure.undo.clone() };
    Some(one.with_state(State::Failed(Failure { undo, ..failure.clone() })))
}

/// The same after the cluster has refused its steps for some time.
pub fn give_up(state: &dyn ClusterState, stack: &str, why: &str, now: Timestamp) -> Option<Step> {
    let one = StoredRelease::all(state, stack).into_iter().find(StoredRelease::is_changing)?;
    abort(state, &one, why)
        .filter(|_| one.undo().and_then(|undo| undo.began).is_some_and(|at| now >= at.after(REFUSAL_TIMEOUT)))
}

/// The verdict on an undo that is written; `None` while its services are returning.
fn watch(
    state: &dyn ClusterState,
    one: &StoredRelease,
    failure: &Failure,
    is_superseded: bool,
    now: Timestamp,
) -> Option<Step> {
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
            let error = format!("service {}: {}", late.name(), ServiceStatus::of(state, &late).summary());
            if is_hopeless { failed(Undo { error: Some(error), ..undo.clone() }) } else { None }
        }
    }
}

/// The undo as it has turned out. `None` while a service that stays is still being updated, because the verdict must
/// say which version it runs.
fn settled(state: &dyn ClusterState, one: &StoredRelease, undo: &Undo, now: Timestamp) -> Option<Undo> {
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

fn unstarted(state: &dyn ClusterState, undo: &Undo, now: Timestamp) -> BTreeSet<String> {
    let kept = undo.kept.iter().filter_map(|name| Member::of(state, name, now));
    kept.filter(|one| !one.is_ready() && !one.rollout.has_started).map(|one| one.name().to_owned()).collect()
}

/// A service whose restored spec has failed too, and was rolled back in turn.
fn relapsed<'a>(state: &dyn ClusterState, undo: &'a Undo, now: Timestamp) -> Option<&'a String> {
    undo.versions.iter().find_map(|(name, version)| {
        let member = Member::of(state, name, now)?;
        (member.is_rolled_back() && member.service.spec_version == *version).then_some(name)
    })
}

/// The next writes of an undo; none when it is done.
fn steps(state: &dyn ClusterState, one: &StoredRelease, undo: &Undo) -> Vec<Action> {
    // First, since they may have the ports, routes and volumes of those that return.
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
            Earlier::Service { spec, has_completed, .. } => restore(state, one, spec.0, has_completed),
        };
        Some(match step {
            Some(step) => Action { step, concerns: vec![document.id], consumes: vec![document.id] },
            None => Step::RemoveDocument(document.id, document.meta.version).into(),
        })
    };
    Replaced::all(state, one).into_iter().filter_map(action).collect()
}

/// The containers of Compose that can start again, because the tasks that replaced them have ended.
pub fn due_containers(state: &dyn ClusterState, stack: &str) -> Vec<(Arc<Document>, Replaced)> {
    let Some(one) = StoredRelease::all(state, stack).into_iter().find(StoredRelease::is_changing) else {
        return Vec::new();
    };
    let is_to_end = |name| one.undo().is_some_and(|undo| undo.removed.contains(name));
    let services = [state.services(), state.services_being_removed()].concat();
    if services.iter().any(|service| is_to_end(&service.spec.annotations.name)) {
        return Vec::new();
    }
    containers(state, &one)
}

/// The containers that an undo has still to hand back.
fn containers(state: &dyn ClusterState, one: &StoredRelease) -> Vec<(Arc<Document>, Replaced)> {
    let Some(undo) = one.undo() else { return Vec::new() };
    let mut all = Replaced::all(state, one);
    all.retain(|(_, one)| one.container().is_some_and(|found| undo.restarted.contains(&found.name)));
    all
}

/// `None` if the service has returned by itself, or if a user has changed or removed it.
fn restore(state: &dyn ClusterState, one: &StoredRelease, mut spec: ServiceSpec, has_completed: bool) -> Option<Step> {
    let Some(present) = state.service_named(&spec.annotations.name) else {
        let was_removed = !one.release.services.contains_key(&spec.annotations.name);
        return was_removed.then_some(Step::RestoreService { present: None, spec, has_completed });
    };
    spec.inherit_storage(&present.spec, Rewrite::Rollback);
    // What has failed the release may make the pages of the earlier version fail too.
    spec.update.iter_mut().for_each(|update| update.awaited_pages.clear());
    let differs = !spec.is_like(&observe::with_network_names(&present.spec, state));
    let step = Step::RestoreService { present: Some((present.id, present.meta.version)), spec, has_completed };
    (differs && is_untouched(one, &present)).then_some(step)
}
