//! A cluster whose managers were restored from a backup. Its records are old, and it may be a drill that runs beside
//! the real cluster.

use std::sync::Arc;

use skep_proto::model::backup::restored_path;
use skep_proto::model::{Document, NodeState};

use super::{ProtectionError, Round};
use crate::store::{Change, Group, State};

pub fn mark(state: &State) -> Option<&Arc<Document>> {
    state.documents().named(&restored_path())
}

/// Refuses to write to a target while the cluster is marked as restored.
///
/// # Errors
/// [`ProtectionError::Restored`].
pub fn check_may_write(state: &State) -> Result<(), ProtectionError> {
    if mark(state).is_some() { Err(ProtectionError::Restored) } else { Ok(()) }
}

/// Whether a node that the backup lists has neither reported nor been marked as down. That node may have a newer copy
/// of any volume.
pub(super) fn awaits_nodes(state: &State) -> bool {
    let Some(mark) = mark(state) else { return false };
    state.nodes().values().any(|node| node.state == NodeState::Unknown && node.meta.version <= mark.meta.version)
}

/// Removes the mark, so that backups resume, once a node that the backup lists is back. These nodes connect only to the
/// real cluster, and never to a drill.
pub(super) fn end_if_real(round: &mut Round<'_>) {
    let state = round.state;
    let Some(mark) = mark(state).filter(|_| !awaits_nodes(state)) else { return };
    let mut nodes = state.nodes().values();
    let is_real = nodes.any(|node| node.state == NodeState::Ready && node.meta.created_at < mark.meta.created_at);
    if is_real || state.cluster().is_none_or(|cluster| cluster.backup_targets.is_empty()) {
        round.plan.groups.push(Group::of(Change::delete(&**mark)));
    }
}
