//! Storage that would be left behind, or get a second writer.

use skep_proto::model::ServiceSpec;
use skep_proto::model::container::Mount;
use skep_proto::model::document::Unreadable;
use skep_proto::model::stack::plan::{Loss, LossKind};
use skep_proto::model::stack::storage::{Storage, StorageKind};

use super::{StackTransition, names_host};
use crate::apply::{storage, writers};
use crate::orchestrator::phases::has_same_code;
use crate::stack_storage;

/// Services that would continue without storage that they write to now, under their own name or under another.
pub(super) fn left_behind(change: &StackTransition<'_>) -> Vec<Loss> {
    let mut losses = Vec::new();
    for (old, new) in change.changed() {
        losses.extend(old.mounts().filter_map(|mount| left(old, mount, new)));
    }
    let created = change.plan.written().filter(|(name, _)| !change.before.contains_key(name));
    let created: Vec<_> = created.map(|(_, spec)| spec).collect();
    losses.extend(left_by_removed(change, &created));
    // The nodes have said more about these.
    losses.retain(|loss| !change.remarks.losses.iter().any(|known| known.about == loss.about));
    losses
}

/// An undo has brought a service back beside its successor, which a failed release has left. The service may have been
/// written to since, so an earlier consent to leave its storage does not count.
///
/// A successor runs the same program. It is not in the last good release, or it gets the service's clients.
pub(super) fn left_after_undo(change: &StackTransition<'_>) -> Vec<Loss> {
    let Some(good) = change.history.last_good() else { return Vec::new() };
    let gets_clients = |old: &ServiceSpec, heir: &ServiceSpec| {
        change.changed().any(|(user, next)| names_host(user, old) && !names_host(user, heir) && names_host(next, heir))
    };
    let is_successor = |heir: &&ServiceSpec| {
        let name = &heir.annotations.name;
        let is_left = !good.wanted.services.contains_key(name);
        let succeeds = |old| has_same_code(old, heir) && (is_left || gets_clients(old, heir));
        change.before.contains_key(name) && change.removed().any(succeeds)
    };
    let successors: Vec<_> = change.after.values().copied().filter(is_successor).collect();
    left_by_removed(change, &successors)
}

/// The storage of removed services that one of `heirs` replaces by other storage.
fn left_by_removed(change: &StackTransition<'_>, heirs: &[&ServiceSpec]) -> Vec<Loss> {
    let mut losses = Vec::new();
    for old in change.removed() {
        for mount in old.mounts() {
            let has_target = |spec: &&&ServiceSpec| spec.mounts().any(|own| own.target == mount.target);
            // One heir that keeps the storage is enough.
            let of_heirs: Option<Vec<Loss>> =
                heirs.iter().filter(has_target).map(|heir| left(old, mount, heir)).collect();
            losses.extend(of_heirs.into_iter().flatten().next());
        }
    }
    losses
}

fn left(old: &ServiceSpec, mount: &Mount, new: &ServiceSpec) -> Option<Loss> {
    if !mount.holds_data() {
        return None;
    }
    let storage = Storage::of_mount(old, mount)?;
    let is_kept = Storage::of_service(new).any(|own| own.has_data_of(&storage) || own.key() == storage.key());
    // Many images declare a volume that they never write to.
    let may_be_unused =
        matches!(storage.kind, StorageKind::Anonymous(_)) && new.mounts().all(|own| own.target != mount.target);
    if is_kept || may_be_unused {
        return None;
    }
    let service = &new.annotations.name;
    let text = format!("{service} would run without the data in {}, which is at {} now", storage.name, mount.target);
    Some(Loss::new(LossKind::Data, &storage.name, service, text))
}

pub(super) fn handovers(change: &StackTransition<'_>) -> Vec<Loss> {
    writers::handovers(change.plan, change.state)
}

/// The storage of other stacks that an environment would begin to use.
pub(super) fn of_other_stacks(change: &StackTransition<'_>) -> Result<Vec<Loss>, Unreadable> {
    let StackTransition { wanted, state, .. } = *change;
    let Some(production) = wanted.production() else { return Ok(Vec::new()) };
    let known = stack_storage::known(state, &wanted.name)?.entries;
    let others = stack_storage::of_others(state, &wanted.name);
    let mut losses = Vec::new();
    for storage in storage::record_after(wanted, state)?.entries {
        let is_among = |entries: &[_]| entries.iter().any(|other| storage.has_data_of(other));
        if is_among(&others) && !is_among(&known) {
            let text = format!(
                "{} has the data of another stack, and both would use it: give {} its own storage, by changing the \
                 variable or file that names it",
                storage.name,
                wanted.name.trim_prefix(production).trim_prefix('-')
            );
            losses.push(Loss::new(LossKind::Data, &storage.name, &storage.name, text));
        }
    }
    Ok(losses)
}
