//! Chooses which services of a failed release are rolled back, which are removed, and which stay at the new version.
//!
//! skep cannot see what a program has done to its data or to its database, so it undoes little in a stack with data.
//!
//! | the stack | the service | when the release fails, the service |
//! |---|---|---|
//! | has no data | any | is rolled back, so that one version runs |
//! | has data | keeps its image, in a release of variables | is rolled back, so that one value is in force |
//! | has data | was only renamed | gets its earlier name again, if another service is rolled back |
//! | has data | does not fail | stays |
//! | has data | fails, and has no data of its own | is rolled back |
//! | has data | waits for a one-off that has failed | is rolled back |
//! | has data | has data, and keeps exiting or has never started | is rolled back |
//! | has data | has data, and has started | stays, however late it is |

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::dependency::{Condition, Dependency};
use skep_proto::model::service::FailureAction;
use skep_proto::model::stack::release::{Part, Undo};
use skep_proto::model::survey::FoundContainer;
use skep_proto::model::{ServiceSpec, Timestamp, route};
use skep_proto::reference::Reference;

use super::undo::{as_restored, is_untouched};
use crate::apply::effects::names_host;
use crate::release::{Earlier, Member, Replaced, StoredRelease};
use crate::view::View;

pub(super) fn choose(state: &View, one: &StoredRelease, replaced: &[Replaced], culprit: &str, now: Timestamp) -> Undo {
    let mut undo = Undo::default();
    let earlier: BTreeMap<_, _> = replaced.iter().filter_map(|one| Some((&one.name, one.service()?))).collect();
    let was_running = replaced.iter().filter(|one| matches!(one.earlier, Earlier::Service { was_running: true, .. }));
    let was_running: BTreeSet<_> = was_running.map(|one| &one.name).collect();
    let containers: Vec<_> = replaced.iter().filter_map(|one| one.container()).collect();
    let mut services = state.services();
    services.retain(|service| service.spec.annotations.is_of(one.stack()));
    let mut specs = services.iter().map(|service| &service.spec).chain(earlier.values().copied());
    let has_data = specs.any(|spec| spec.task.holds_data());
    let has_given_up = Member::of(state, culprit, now).is_some_and(|culprit| culprit.rollout.has_given_up);
    let may_return = |member: &Member, part: &Part| {
        let old = earlier.get(&member.service.spec.annotations.name);
        let has_only_other_values = one.release.is_amendment
            && !member.rollout.may_be_converting
            && old.is_some_and(|old| has_same_images(old, &member.service.spec));
        !has_data
            || has_only_other_values
            || has_failed(member, *part, culprit)
            || (has_given_up && awaits_completion(member, culprit))
    };
    let members = written(state, one, now);

    // Compose's containers cannot reach the stack's services, so either all services are handed back to Compose or none
    // is.
    let can_hand_back = |(member, part): &(Member, Part)| {
        let is_same = containers.iter().any(|old| is_same_program(old, one.stack(), &member.service.spec));
        *part == Part::Created
            && !is_running_one_off(member)
            && (may_return(member, part) || is_same || !member.rollout.has_started)
    };
    let is_whole = earlier.is_empty() && members.len() == one.release.services.len();
    if !containers.is_empty() && is_whole && members.iter().all(can_hand_back) {
        undo.removed = one.release.services.keys().cloned().collect();
        undo.restarted = containers.iter().map(|found| found.name.clone()).collect();
        return undo;
    }
    // The first release of a stack is not undone, so that the user can inspect it.
    let is_created = |name: &String| one.release.services.get(name) == Some(&Part::Created);
    if earlier.is_empty() && services.iter().all(|service| is_created(&service.spec.annotations.name)) {
        return undo;
    }
    for (member, part) in &members {
        let name = &member.service.spec.annotations.name;
        let wants_return = match &member.service.spec.update {
            _ if *part == Part::Created => !is_running_one_off(member),
            Some(update) => update.failure_action == FailureAction::Rollback && earlier.contains_key(name),
            None if was_running.contains(name) => true,
            // The service is a one-off. One that keeps failing is rolled back, or it would keep trying its migration
            // under the earlier release.
            None => member.rollout.failed.is_some() && !member.rollout.has_given_up && earlier.contains_key(name),
        };
        let into = match part {
            _ if has_data && works_as_superseded(state, member, earlier.get(name).copied()) => &mut undo.kept,
            Part::Created if wants_return && may_return(member, part) => &mut undo.removed,
            _ if member.is_rolled_back() || (wants_return && may_return(member, part)) => &mut undo.restored,
            _ if member.service.spec.update.is_some() || was_running.contains(name) => &mut undo.kept,
            // A one-off does not keep running, so it is not listed as staying at the new version.
            _ => continue,
        };
        into.insert(name.clone());
    }
    // Restore the services that the release has removed: a rolled-back service may need them without naming them.
    if !has_data || !undo.is_empty() {
        let is_gone =
            |name: &&&String| !one.release.services.contains_key(**name) && state.service_named(name).is_none();
        undo.restored.extend(earlier.keys().filter(is_gone).map(|name| (*name).clone()));
    }
    undo_renames(&mut undo, state, &earlier);
    keep_together(&mut undo, state, &earlier, culprit);
    undo
}

/// For a failure that undoes nothing: the changed services stay at the new version.
pub(super) fn nothing(state: &View, one: &StoredRelease, now: Timestamp) -> Undo {
    let changed = written(state, one, now).into_iter().filter(|(_, part)| *part == Part::Changed);
    let kept = changed.filter(|(member, _)| !member.is_rolled_back()).map(|(member, _)| member.name().to_owned());
    Undo { kept: kept.collect(), ..Undo::default() }
}

/// Returns the services that the release has created or changed, and that nobody has changed since.
fn written(state: &View, one: &StoredRelease, now: Timestamp) -> Vec<(Member, Part)> {
    let parts = one.release.services.iter().filter(|(_, part)| matches!(part, Part::Created | Part::Changed));
    let members = parts.filter_map(|(name, part)| Some((Member::of(state, name, now)?, *part)));
    members.filter(|(member, _)| is_untouched(one, &member.service)).collect()
}

/// Whether the service's own rollback has led to the version of a superseded release, and that version works. `earlier`
/// is the spec from before the superseded release, if the service had one.
fn works_as_superseded(state: &View, member: &Member, earlier: Option<&ServiceSpec>) -> bool {
    member.is_rolled_back()
        && earlier.map_or(!member.keeps_ending(), |earlier| {
            member.is_ready() && as_restored(state, earlier.clone(), &member.service).is_some()
        })
}

/// Whether a service of a stack with data has failed in a way that allows rolling it back.
fn has_failed(member: &Member, part: Part, culprit: &str) -> bool {
    let rollout = &member.rollout;
    if member.name() == culprit {
        return !member.may_have_written();
    }
    // A service other than the culprit may still recover from its crashes. If it does not, its own update rolls it
    // back.
    let has_own_rollback = part == Part::Changed && member.service.spec.update.is_some();
    rollout.has_given_up || (rollout.failed.is_some() && !has_own_rollback && !member.has_storage())
}

/// Whether the new version of the service cannot start before `one_off` has completed. The service's update fails
/// together with the one-off, a moment before or after the release fails.
fn awaits_completion(member: &Member, one_off: &str) -> bool {
    let is_awaited = |one: &Dependency| one.service == one_off && one.condition == Condition::CompletedSuccessfully;
    !member.rollout.has_started && member.service.spec.dependencies().iter().any(is_awaited)
}

/// A running one-off may be a migration, which must not be interrupted.
fn is_running_one_off(member: &Member) -> bool {
    member.service.spec.update.is_none() && member.rollout.is_busy
}

/// See [`Undo::closed`].
pub(super) fn closed_routes(state: &View, replaced: &[Replaced], undo: &Undo) -> BTreeSet<String> {
    let removed: Vec<_> = undo.removed.iter().filter_map(|name| state.service_named(name)).collect();
    let routes = removed.iter().flat_map(|service| service.spec.routes());
    let mut closed: BTreeSet<_> = routes.filter(|route| route.has_guard()).map(route::Route::address).collect();
    let restored = replaced.iter().filter(|old| undo.restored.contains(&old.name));
    for served in restored.filter_map(|old| old.service()).flat_map(ServiceSpec::routes) {
        closed.remove(&served.address());
    }
    closed
}

/// Removes each new service that runs the same image on the storage of a service that the undo creates again. The
/// services that are rolled back know only the earlier name.
fn undo_renames(undo: &mut Undo, state: &View, earlier: &BTreeMap<&String, &ServiceSpec>) {
    let kept: Vec<_> = undo.kept.iter().filter_map(|name| state.service_named(name)).collect();
    let gone = undo.restored.iter().filter(|name| state.service_named(name).is_none());
    let gone: Vec<_> = gone.filter_map(|name| earlier.get(name)).collect();
    for new in kept.iter().map(|service| &service.spec) {
        let name = &new.annotations.name;
        let is_renamed = gone.iter().any(|old| old.task.shares_storage(&new.task) && has_same_images(old, new));
        let is_needed = kept.iter().any(|other| other.spec.annotations.name != *name && names_host(&other.spec, new));
        if is_renamed && !is_needed && !earlier.contains_key(name) {
            undo.removed.extend(undo.kept.take(name));
        }
    }
}

fn has_same_images(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    one.task.images().eq(other.task.images())
}

/// Adjusts `undo` so that a service that stays at the new version keeps the services that it may need, and the ports,
/// routes and storage that it has taken from another service.
fn keep_together(undo: &mut Undo, state: &View, earlier: &BTreeMap<&String, &ServiceSpec>, culprit: &str) {
    // A service that stays may use any new service without naming it, so new services stay too. Only the culprit is
    // removed, to make room for the service that it replaced.
    if !undo.kept.is_empty() && undo.restored.iter().all(|name| state.service_named(name).is_some()) {
        undo.kept.extend(undo.removed.iter().filter(|name| *name != culprit).cloned());
        undo.removed.retain(|name| name == culprit);
    }
    loop {
        let stays = |name: &&&String| !undo.restored.contains(**name) && !undo.removed.contains(**name);
        let staying: Vec<_> = earlier
            .keys()
            .filter(stays)
            .copied()
            .chain(&undo.kept)
            .filter_map(|name| state.service_named(name))
            .collect();
        let is_gone = |name: &String| {
            earlier.contains_key(name) && !undo.restored.contains(name) && state.service_named(name).is_none()
        };
        let cannot_return = |name: &&String| {
            let Some(old) = earlier.get(*name) else { return false };
            let present = state.service_named(name);
            let is_in_the_way = |other: &ServiceSpec| {
                let was_shared =
                    earlier.get(&other.annotations.name).is_some_and(|before| old.task.shares_storage(&before.task));
                let is_shared = present.as_ref().is_some_and(|present| present.spec.task.shares_storage(&other.task));
                share_entrance(old, other) || (old.task.shares_storage(&other.task) && !was_shared && !is_shared)
            };
            staying.iter().any(|other| is_in_the_way(&other.spec))
                || (*name != culprit && old.dependencies().iter().any(|one| is_gone(&one.service)))
        };
        let blocked: Vec<_> = undo.restored.iter().filter(cannot_return).cloned().collect();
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

/// Whether the two services have a published port or a route in common.
fn share_entrance(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let routes = |spec: &ServiceSpec| spec.routes().iter().map(route::Route::address).collect::<BTreeSet<_>>();
    one.ports().any(|port| other.ports().any(|own| own.overlaps(port))) || !routes(one).is_disjoint(&routes(other))
}
