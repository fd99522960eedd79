//! The record of a stack's storage: what it has now, what an apply adds, and deleting from it.

mod files;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use serde::{Deserialize, Serialize};
use skep_control::state::Followed;
use skep_control::{Documents, RemoteError};
use skep_core::stack_storage::{known, of_others};
use skep_core::view::View;
use skep_operations::documents;
use skep_proto::ControlError;
use skep_proto::model::stack::storage::{Origin, Storage, StorageKind};
use skep_proto::model::stack::{self, Stack};
use skep_proto::model::{NodeId, NodeState};
use skep_proto::text::listed;

pub use self::files::{FileName, locate};
use crate::StackError;
use crate::removal::Deletions;

/// How long a node may take to report that a volume is gone.
const REPORT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    #[serde(flatten)]
    pub storage: Storage,
    /// Host names.
    pub nodes: Vec<String>,
    /// Those of the stack that mount it now.
    pub services: Vec<String>,
    /// Another stack has it too, or has had it until its removal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shared: bool,
}

/// # Errors
/// When the stack's document cannot be read.
pub fn list(state: &View, stack: &str) -> Result<Vec<Listed>, StackError> {
    let mut users = BTreeMap::<String, BTreeSet<String>>::new();
    for service in state.services().iter().filter(|service| service.spec.annotations.is_of(stack)) {
        for storage in Storage::of_service(&service.spec) {
            users.entry(storage.key().to_owned()).or_default().insert(service.spec.annotations.name.clone());
        }
    }
    let records = state.volumes();
    let hostname = |node: NodeId| Some(state.node(node)?.description.hostname.clone());
    let others = of_others(state, stack);
    let show = |storage: Storage| {
        let owners = records.iter().filter(|record| storage.is_in(record.name()));
        let mut nodes: BTreeSet<_> = owners.map(|record| record.owner_name.clone()).collect();
        if let StorageKind::NodePath { node, .. } = &storage.kind {
            nodes.extend(node.and_then(hostname));
        } else if nodes.is_empty() {
            nodes.extend(copies(state, &storage).into_keys().filter_map(hostname));
        }
        let services = users.remove(storage.key()).into_iter().flatten().collect();
        let is_shared = others.iter().any(|other| other.has_data_of(&storage));
        Listed { storage, nodes: nodes.into_iter().collect(), services, is_shared }
    };
    Ok(known(state, stack)?.entries.into_iter().map(show).collect())
}

/// Makes the one-offs and pre-deploy steps of a stack due again, after some of its storage was emptied.
pub async fn note_reset(control: &dyn skep_control::ControlPlane, stack: &str) -> Result<(), StackError> {
    use skep_proto::model::stack::{NAME, Stack};
    let state = control.current_state().await?;
    let emptied_at = state.index() + 1;
    let note = |stored: Option<Stack>| Ok(Stack { emptied_at, ..stored.unwrap_or_else(|| Stack::new(stack)) });
    skep_operations::documents::change(control, (stack, NAME), note).await?;
    Ok(())
}

/// Deletes its volumes on all nodes, and then its entry. Backups and snapshots stay.
///
/// # Errors
/// While it is in use, or a node that has it is down. The call can be repeated.
pub async fn remove(
    control: &dyn Documents,
    deletions: &dyn Deletions,
    stack: &str,
    name: &str,
) -> Result<(), StackError> {
    let state = control.current_state().await?;
    let storage = removable(&state, stack, name)?;
    if storage.origin != Origin::External {
        delete(control, deletions, &state, &storage).await?;
    }
    let without = |stored: Option<Stack>| {
        let mut stored = stored.unwrap_or_else(|| Stack::new(stack));
        stored.storage.entries.retain(|entry| entry.key() != storage.key());
        Ok(stored)
    };
    documents::change(control, (stack, stack::NAME), without).await?;
    Ok(())
}

/// Deletes its volumes on all nodes, and their records.
pub(crate) async fn delete(
    control: &dyn Documents,
    deletions: &dyn Deletions,
    state: &View,
    storage: &Storage,
) -> Result<(), StackError> {
    for (node, volumes) in copies(state, storage) {
        let Some(node) = state.node(node) else { continue };
        if let Err(error) = deletions.remove_volumes(node.id, volumes.into_iter().collect()).await {
            let text = format!("cannot delete {}: node {}: {error}", storage.name, node.description.hostname);
            return Err(match error {
                RemoteError::Refused(_) => ControlError::InUse { kind: "volume", text }.into(),
                _ => ControlError::FailedPrecondition(text).into(),
            });
        }
    }
    forget_volumes(control, deletions, storage).await
}

fn removable(state: &View, stack: &str, name: &str) -> Result<Storage, StackError> {
    let named = list(state, stack)?.into_iter().filter(|one| one.storage.name == name || one.storage.key() == name);
    // Of two with one name, this is the external one, which loses no data.
    let Some(Listed { storage, mut services, .. }) = named.max_by_key(|one| one.storage.key() == name) else {
        let text =
            format!("the stack {stack} has no storage {name}: `skep stack storage ls {stack}` lists its storage");
        return Err(StackError::NotFound(text));
    };
    let is_own = storage.origin != Origin::External;
    if services.is_empty() && is_own {
        let others =
            state.services().into_iter().filter(|one| one.spec.mounts().any(|mount| storage.is_in(&mount.source)));
        services.extend(others.map(|one| one.spec.annotations.name.clone()));
    }
    if !services.is_empty() {
        return Err(refused(name, &format!("it is mounted by {}", listed(&services, "and"))));
    }
    if is_own && state.volumes().iter().any(|record| storage.is_in(record.name()) && record.is_busy()) {
        return Err(refused(name, "it is being moved or restored"));
    }
    let mut nodes = copies(state, &storage).into_keys().filter_map(|node| state.node(node));
    match nodes.find(|node| node.state != NodeState::Ready) {
        Some(node) if is_own => Err(refused(name, &format!("its node {} is down", node.description.hostname))),
        Some(_) | None => Ok(storage),
    }
}

/// Waits for the nodes' reports too: by those, the next apply would take the volumes for existing.
async fn forget_volumes(
    control: &dyn Documents,
    deletions: &dyn Deletions,
    storage: &Storage,
) -> Result<(), StackError> {
    let Followed { mut state, changes } = control.follow();
    let mut changes = std::pin::pin!(changes.take_until(tokio::time::sleep(REPORT)));
    while !reported(&state, storage).is_empty() {
        let next = changes.next().await;
        state = next.ok_or_else(|| refused(&storage.name, "a node still reports its volume; try again"))?.state;
    }
    for volume in copies(&state, storage).into_values().flatten().collect::<BTreeSet<_>>() {
        deletions.forget_volume(&volume).await?;
    }
    Ok(())
}

/// Its volumes by node, also outdated and lost ones.
fn copies(state: &View, storage: &Storage) -> BTreeMap<NodeId, BTreeSet<String>> {
    let mut all = reported(state, storage);
    for record in state.volumes().iter().filter(|record| storage.is_in(record.name())) {
        all.entry(record.owner).or_default().insert(record.name().to_owned());
    }
    all
}

fn reported(state: &View, storage: &Storage) -> BTreeMap<NodeId, BTreeSet<String>> {
    let mut all = BTreeMap::<_, BTreeSet<_>>::new();
    for node in state.nodes() {
        for name in node.description.local_volumes.iter().filter(|name| storage.is_in(name)) {
            all.entry(node.id).or_default().insert(name.clone());
        }
    }
    all
}

fn refused(name: &str, why: &str) -> StackError {
    ControlError::FailedPrecondition(format!("cannot delete {name}: {why}")).into()
}
