//! Which services of a failed release return, which are removed, and which stay. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_backend::state::ClusterState;
use skep_proto::model::service::FailureAction;
use skep_proto::model::stack::release::{Part, Undo};
use skep_proto::model::survey::FoundContainer;
use skep_proto::model::{Annotations, ServiceSpec, Timestamp, dependency, route};
use skep_proto::reference::Reference;

use super::StoredRelease;
use super::judge::Member;
use super::undo::{Earlier, Replaced, is_untouched};
use crate::observe;

pub(super) fn choose(state: &dyn ClusterState, one: &StoredRelease, culprit: &str, now: Timestamp) -> Undo {
    let (replaced, mut undo) = (Replaced::all(state, one), Undo::default());
    let earlier = BTreeMap::from_iter(replaced.iter().filter_map(|(_, one)| Some((&one.name, one.service()?))));
    let was_running =
        replaced.iter().filter(|(_, one)| matches!(one.earlier, Earlier::Service { was_running: true, .. }));
    let was_running = BTreeSet::from_iter(was_running.map(|(_, one)| &one.name));
    let containers = Vec::from_iter(replaced.iter().filter_map(|(_, one)| one.container()));
    let mut gone = earlier.clone();
    gone.retain(|name, _| !one.release.services.contains_key(*name) && state.service_named(name).is_none());
    for (name, part) in &one.release.services {
        let Some(member) = Member::of(state, name, now).filter(|member| is_untouched(one, &member.service)) else {
            continue;
        };
        let spec = &member.service.spec;
        let has_new_data =
            name != culprit && member.has_storage() && member.rollout.has_started && member.rollout.failed.is_none();
        let returns = match &spec.update {
            Some(update) => update.failure_action == FailureAction::Rollback,
            None if was_running.contains(name) => true,
            // A one-off. If it keeps failing, it would keep trying its migration under the earlier release.
            None => member.rollout.failed.is_some() && !member.rollout.has_given_up,
        };
        if *part == Part::Created {
            // Under its old name, the same image can read the data.
            let is_renamed = gone
                .values()
                .any(|old| share_storage(old, spec) && old.task.images().next() == spec.task.images().next());
            let is_taken_over = containers.iter().any(|old| is_same_program(old, one.stack(), spec));
            if has_new_data && !is_renamed && !is_taken_over {
                undo.kept.insert(name.clone());
            } else if !(spec.update.is_none() && member.rollout.is_busy) {
                // The exception is a one-off that runs, and may be a migration.
                undo.removed.insert(name.clone());
            }
        } else if earlier.contains_key(name) && (returns || member.is_rolled_back()) {
            let into = if has_new_data && !member.is_rolled_back() { &mut undo.kept } else { &mut undo.restored };
            into.insert(name.clone());
        }
    }
    undo.restored.extend(gone.into_keys().cloned());
    // Compose's containers cannot reach the stack's services, so all of them return or none.
    if !containers.is_empty() && undo.restored.is_empty() && undo.removed.iter().eq(one.release.services.keys()) {
        undo.restarted = containers.iter().map(|found| found.name.clone()).collect();
        return undo;
    }
    // A first release stays, so that the user can look at it.
    let is_older = |of: &Annotations| {
        observe::is_of(of, one.stack()) && one.release.services.get(&of.name) != Some(&Part::Created)
    };
    if undo.restored.is_empty() && !state.services().iter().any(|service| is_older(&service.spec.annotations)) {
        return Undo::default();
    }
    keep_together(&mut undo, state, &earlier, culprit);
    undo
}

/// See [`Undo::closed`].
pub(super) fn closed_routes(state: &dyn ClusterState, one: &StoredRelease, undo: &Undo) -> BTreeSet<String> {
    let removed = undo.removed.iter().filter_map(|name| state.service_named(name));
    let routes = removed.flat_map(|service| route::of(&service.spec.annotations.labels));
    let mut closed = BTreeSet::from_iter(routes.filter(route::Route::has_guard).map(|route| route.address()));
    let replaced = Replaced::all(state, one);
    let restored = replaced.iter().filter(|(_, old)| undo.restored.contains(&old.name));
    for served in restored.filter_map(|(_, old)| old.service()).flat_map(|spec| route::of(&spec.annotations.labels)) {
        closed.remove(&served.address());
    }
    closed
}

/// A service that stays at the new version keeps what it may need, and what it has taken from another.
fn keep_together(undo: &mut Undo, state: &dyn ClusterState, earlier: &BTreeMap<&String, &ServiceSpec>, culprit: &str) {
    if !undo.kept.is_empty() {
        // It may use any new service without naming it.
        undo.kept.extend(undo.removed.iter().filter(|name| *name != culprit).cloned());
        undo.removed.retain(|name| name == culprit);
    }
    loop {
        let stays = |name: &&&String| !undo.restored.contains(**name) && !undo.removed.contains(**name);
        let staying = Vec::from_iter(
            earlier.keys().filter(stays).copied().chain(&undo.kept).filter_map(|name| state.service_named(name)),
        );
        let is_gone = |name: &String| {
            earlier.contains_key(name) && !undo.restored.contains(name) && state.service_named(name).is_none()
        };
        let cannot_return = |name: &&String| {
            let (old, present) = (earlier[*name], state.service_named(name));
            let is_in_the_way = |other: &ServiceSpec| {
                let was_shared = earlier.get(&other.annotations.name).is_some_and(|before| share_storage(old, before));
                let is_shared = present.as_ref().is_some_and(|present| share_storage(&present.spec, other));
                share_entrance(old, other) || (share_storage(old, other) && !was_shared && !is_shared)
            };
            staying.iter().any(|other| is_in_the_way(&other.spec))
                || (*name != culprit && dependencies(old).iter().any(is_gone))
        };
        let blocked = Vec::from_iter(undo.restored.iter().filter(cannot_return).cloned());
        if blocked.is_empty() {
            return;
        }
        undo.restored.retain(|name| !blocked.contains(name));
        undo.kept.extend(blocked.into_iter().filter(|name| state.service_named(name).is_some()));
    }
}

/// Whether the service has the image that the container of Compose had, and its name or its storage.
fn is_same_program(container: &FoundContainer, stack: &str, spec: &ServiceSpec) -> bool {
    let version = |image: &str| {
        let image: Reference = image.parse().ok()?;
        Some((image.name(), image.tag().unwrap_or("latest").to_owned()))
    };
    let has_name =
        container.service.as_ref().is_some_and(|service| spec.annotations.name == format!("{stack}_{service}"));
    (has_name || container.written.values().any(|source| spec.task.writes_to(source)))
        && !container.is_outdated
        && spec.task.images().next().and_then(version) == version(&container.image)
}

fn dependencies(spec: &ServiceSpec) -> Vec<String> {
    dependency::read(&spec.annotations.labels).unwrap_or_default().into_iter().map(|found| found.service).collect()
}

/// Whether both need one published port or one route.
fn share_entrance(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let routes =
        |spec: &ServiceSpec| BTreeSet::from_iter(route::of(&spec.annotations.labels).iter().map(route::Route::address));
    one.ports().any(|port| other.ports().any(|own| own.overlaps(port))) || !routes(one).is_disjoint(&routes(other))
}

fn share_storage(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let mut written = one.mounts().filter(|mount| mount.is_writable_storage() && !mount.source.is_empty());
    written.any(|mount| other.mounts().any(|own| own.is_writable_storage() && own.source == mount.source))
}
