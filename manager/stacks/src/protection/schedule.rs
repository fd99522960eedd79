//! What the time and the policy change in a stack's [`Points`]: a schedule begins or ends, or a backup is due. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_backend::namespace_objects::NamespaceObjects;
use skep_backend::state::ClusterState;
use skep_proto::model::Timestamp;
use skep_proto::model::backup::{BackupHistory, restored_path};
use skep_proto::model::document::Kind;
use skep_proto::model::kube::namespace;
use skep_proto::model::protection::Protection;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::points::{Points, Work};

use super::{has_content, target_of};
use crate::StackError;

pub struct Scheduled {
    pub before: Points,
    pub after: Points,
    /// When the next backup is due, if none is now.
    pub next_at: Option<Timestamp>,
}

/// The stacks and namespaces that have a schedule, or may get one.
pub fn stacks(state: &dyn ClusterState) -> BTreeSet<String> {
    let kinds: &[Kind] = if may_write(state) { &[Kind::Stack, Kind::Namespace, Kind::Points] } else { &[Kind::Points] };
    let documents = kinds.iter().flat_map(|kind| state.documents(&kind.prefix()));
    let mut stacks: BTreeSet<_> = documents.map(|document| document.namespace().to_owned()).collect();
    stacks.extend(state.documents(&format!("{}/", namespace::RESOURCE)).iter().map(|one| one.name().to_owned()));
    stacks
}

/// The first backup of a schedule is due at once. A namespace that only the default covers waits for its time, because
/// it may have just been created for a restore, which takes the latest backup.
pub fn plan(
    state: &Arc<dyn ClusterState>,
    stack: &str,
    objects: Option<&dyn NamespaceObjects>,
    next_run: impl Fn(&BackupHistory, &Protection) -> Result<Option<Timestamp>, StackError>,
) -> Result<Scheduled, StackError> {
    let before = state.points(stack)?;
    let mut after = before.clone();
    if before.running().is_some() {
        return Ok(Scheduled { before, after, next_at: None });
    }
    let now = state.now();
    let is_planned = || objects.is_none_or(|objects| objects.is_planned(state, stack));
    after.interruption.take_if(|interruption| !interruption.is_stopped && is_planned());
    // Data that a restore has only partly replaced is not worth a backup.
    let may_save = || may_write(&**state) && !before.is_stopped() && has_content(&**state, stack);
    let policy = state.policy(stack)?.filter(|policy| policy.is_on && may_save());
    let mut next_at = None;
    if let Some(protection) = policy.map(|policy| policy.protection()).filter(|own| !own.schedule.is_empty()) {
        next_at = next_run(&after.history, &protection)?;
        let is_first = after.history.scheduled_since.0 == 0;
        if is_first {
            after.history.scheduled_since = now;
            after.history.decided_at = now;
        }
        let is_due =
            if is_first { state.document(&Stack::path(stack)).is_some() } else { next_at.is_some_and(|at| at <= now) };
        if is_due {
            after.history.decided_at = now;
            after.begin(Work::Backup { target: target_of(&**state, stack, "")?, is_scheduled: true });
        }
    } else if after.history.scheduled_since.0 > 0 {
        after.history.scheduled_since = Timestamp(0);
        after.history.failure = None;
    }
    Ok(Scheduled { before, after, next_at })
}

/// A cluster that was restored from a backup writes to no target until an operator says so.
fn may_write(state: &dyn ClusterState) -> bool {
    state.cluster().is_some_and(|cluster| !cluster.backup_targets.is_empty())
        && state.document(&restored_path()).is_none()
}
