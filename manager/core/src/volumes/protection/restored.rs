//! A cluster whose managers were restored from a backup. Its records are old, and it may be a drill that runs beside
//! the real cluster.

use skep_proto::model::NodeState;

use super::ProtectionError;
use crate::store::{Change, Group, State};

/// Refuses to write to a target while the cluster is marked as restored.
///
/// # Errors
/// [`ProtectionError::Restored`].
pub fn check_may_write(state: &State) -> Result<(), ProtectionError> {
    if state.restore_mark().is_some() { Err(ProtectionError::Restored) } else { Ok(()) }
}

/// Removes the mark, so that backups resume, once a node that the backup lists is back. These nodes connect only to the
/// real cluster, and never to a drill.
pub(super) fn end_if_real(state: &State) -> Option<Group> {
    let mark = state.restore_mark()?;
    if state.awaits_nodes() {
        return None;
    }
    let mut nodes = state.nodes().values();
    let is_real = nodes.any(|node| node.state == NodeState::Ready && node.meta.created_at < mark.meta.created_at);
    let has_targets = state.cluster().is_some_and(|cluster| !cluster.backup_targets.is_empty());
    (is_real || !has_targets).then(|| Group::of(Change::delete(&**mark)))
}
