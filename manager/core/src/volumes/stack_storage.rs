//! The uses that the managers themselves make of a stack's record of its storage.

use std::collections::BTreeSet;
use std::path::Path;

use rand::Rng;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::Service;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::storage::{Origin, StorageKind};
use skep_proto::model::stack::{self, Stack};

use crate::stacks::Draft;
use crate::store::{Change, State, TaskRow};

/// Before a service is removed, records the storage that no apply has recorded: the storage of a stack from an earlier
/// version of skep, and later changes by Docker's clients. The change covers all services of the stack, so only the
/// first of several removals writes one.
pub fn before_removal(state: &State, service: &Service, rng: &mut dyn Rng) -> Option<Change> {
    let name = service.spec.annotations.labels.get(STACK_LABEL)?;
    if service.spec.storage.is_none() || name.contains('/') {
        return None;
    }
    let stored = state.documents().named(&Stack::path(name));
    let mut stack = stored.map_or_else(|| Some(Stack::new(name)), |document| document.read().ok())?;
    let before = stack.storage.clone();
    let specs = state.services().values().filter(|other| !other.pending_delete).map(|other| &other.spec);
    stack
        .storage
        .record(specs.filter(|spec| spec.storage.is_some() && spec.annotations.labels.get(STACK_LABEL) == Some(name)));
    if stack
        .storage
        .entries
        .iter()
        .all(|new| before.entries.iter().any(|old| (&old.name, &old.kind) == (&new.name, &new.kind)))
    {
        return None;
    }
    Some(match stored {
        Some(stored) => Change::update(&Draft::update(stored, &stack).into_document(rng)),
        None => Change::create(&Draft::create(name, stack::NAME, &stack).into_document(rng)),
    })
}

/// The volumes that were folders in a Compose file.
pub fn folders(state: &State) -> BTreeSet<String> {
    let documents = state.documents().named_with_prefix(Kind::Stack.resource());
    let entries =
        documents.filter_map(|document| document.read::<Stack>().ok()).flat_map(|stack| stack.storage.entries);
    entries.filter_map(|entry| if let StorageKind::Folder(volume) = entry.kind { Some(volume) } else { None }).collect()
}

/// Returns the project directory on the task's node from which the task binds folders. If the directory was moved, the
/// node must not create it again.
pub fn project_directory(state: &State, row: &TaskRow) -> Option<String> {
    let spec = &state.spec_of(row)?.service.spec;
    spec.mounts().find_map(|mount| mount.host_path())?;
    let own = state.nodes().lookup(row.node?)?.id;
    let stack: Stack = state.documents().named(&Stack::path(spec.annotations.labels.get(STACK_LABEL)?))?.read().ok()?;
    let binds =
        |path: &str| spec.mounts().filter_map(|mount| mount.host_path()).any(|own| Path::new(own).starts_with(path));
    stack.storage.entries.into_iter().find_map(|entry| match (entry.kind, entry.origin) {
        (StorageKind::NodePath { path, node }, Origin::Project(directory)) if node == Some(own) && binds(&path) => {
            Some(directory)
        }
        _ => None,
    })
}
