//! Hands volumes over to a standby without loss, when their node shuts down or its disk is full. [`LastRound`] lists
//! the phases.

use std::time::Duration;

use skep_proto::labels::LEAVE_VOLUMES_LABEL;
use skep_proto::model::recovery::{LastRound, Recovery};
use skep_proto::model::standby::Standby;
use skep_proto::model::transfer::TransferStage;
use skep_proto::model::volume::STAY;
use skep_proto::model::{ClusterVolume, Node, NodeId, Timestamp};
use skep_proto::text::clip;

use super::recovery::{self, RecoveryStep};
use super::{Round, failover, standbys, working_owner};
use crate::placement::mounts;
use crate::placement::targets::Targets;
use crate::store::State;
use crate::volumes::group::{VolumeGroup, is_lost};

/// The pause after a failed handover. It is longer than a shutdown, so that each shutdown gets one attempt.
const AFTER_FAILURE: Duration = Duration::from_secs(120);
/// The time limit for the owner to stop the tasks and seal the volumes. A node whose disk is full may be unable to do
/// so.
const SEALED_WITHIN: Duration = Duration::from_secs(120);

/// Whether the volume cannot stay on its node. A full disk counts only where the user wants automatic failover.
pub(super) fn must_leave(record: &ClusterVolume, owner: &Node) -> bool {
    owner.is_shutting_down() || (owner.is_full() && record.is_leased)
}

/// Whether a handover is in progress or due, so that the owner should wait before it shuts down.
pub fn is_pending(state: &State, record: &ClusterVolume) -> bool {
    record.recovery.as_ref().is_some_and(|recovery| recovery.last_round.is_some())
        || successor(state, record, state.now()).is_some()
}

pub(super) fn begin_if_due<'a>(round: &mut Round<'a>, record: &'a ClusterVolume) -> Option<()> {
    let to = Some(successor(round.state, record, round.now)?);
    // It is marked as requested, so that its failure is shown for a while, and does not prevent an automatic failover.
    let recovery = Recovery {
        to,
        is_last: true,
        requested: true,
        last_round: Some(LastRound::Stopping),
        ..recovery::automatic(record, round.now)
    };
    let epoch = round.epochs.next();
    round.change(standbys::members(round.state, record), |record| recovery::begin(record, &recovery, epoch))
}

/// The standby that can take the volume now, with its tasks.
fn successor(state: &State, record: &ClusterVolume, now: Timestamp) -> Option<NodeId> {
    let owner = working_owner(state, record).filter(|owner| must_leave(record, owner))?;
    if record.standbys.is_empty() {
        return None;
    }
    let group = VolumeGroup { state, records: standbys::members(state, record) };
    let tasks = group.dependent_tasks();
    let first = group.records[0].name();
    let stays = owner.spec.annotations.labels.contains_key(LEAVE_VOLUMES_LABEL)
        || group.services().any(|service| mounts::policy(service) == STAY);
    let recent_failure = record.recovery_failure.as_ref().filter(|failure| now.since(failure.at) < AFTER_FAILURE);
    // The loss of one standby says nothing about another.
    let is_gone = |standby: NodeId| state.nodes().get(standby).is_none_or(|node| is_lost(node));
    let has_failed = recent_failure.is_some_and(|failure| !failure.to.is_some_and(is_gone));
    if tasks.is_empty() || stays || has_failed || !failover::can_begin(&group.records) || group.check_source().is_err()
    {
        return None;
    }
    let is_current = |standby: &&Standby| {
        let node = state.nodes().get(standby.node);
        // Data that has filled one disk would soon fill another one with little room.
        let node = node.filter(|node| owner.is_shutting_down() || !node.is_low_on_disk());
        node.and_then(|node| node.description.transfer(first, standby.epoch))
            .is_some_and(|report| report.stage == TransferStage::CaughtUp && report.damage().is_none())
    };
    let nodes: Vec<_> = record.standbys.iter().filter(is_current).map(|standby| standby.node).collect();
    Targets::new(state, now).best(&nodes, &tasks).ok()
}

/// The next step before [`LastRound::Sent`].
pub(super) fn judge(
    round: &mut Round<'_>,
    records: &[&ClusterVolume],
    recovery: &Recovery,
    to: NodeId,
    phase: LastRound,
) -> Option<RecoveryStep> {
    let state = round.state;
    let first = records[0];
    let cause = match state.nodes().get(first.owner) {
        Some(owner) if owner.is_full() && !owner.is_shutting_down() => "from a full disk",
        Some(_) | None => "before a shutdown",
    };
    let fail = |why: &str| Some(RecoveryStep::Fail(format!("the last round {cause} was not sent: {why}")));
    let Some(standby) = state.nodes().get(to).filter(|node| !is_lost(node) && !node.is_shutting_down()) else {
        return fail("the standby is down");
    };
    if standby.description.transfer(first.name(), first.epoch).is_some_and(|report| report.stage == TransferStage::Done)
    {
        return Some(RecoveryStep::Enter(LastRound::Sent));
    }
    let Some(owner) = state.nodes().get(first.owner).filter(|node| !is_lost(node)) else {
        return fail("the node stopped first");
    };
    // The node has rebooted or has free space again, or it has lost the data and a failover must follow.
    if !must_leave(first, owner) || owner.description.lacks_volume(first.name()) {
        return Some(RecoveryStep::Withdraw);
    }
    let seals: Vec<_> =
        records.iter().filter_map(|record| owner.description.transfer(record.name(), record.epoch)).collect();
    let rounds = first.standbys.iter().filter_map(|one| standby.description.transfer(first.name(), one.epoch));
    if let Some(report) = seals.iter().copied().chain(rounds).find(|report| report.stage == TransferStage::Failed) {
        return fail(clip(&report.error));
    }
    let has_tasks = VolumeGroup { state, records: records.to_vec() }.live_tasks().next().is_some();
    match phase {
        LastRound::Stopping if seals.len() == records.len() && !has_tasks => {
            Some(RecoveryStep::Enter(LastRound::Sending))
        }
        LastRound::Stopping if round.has_reached(recovery.since.after(SEALED_WITHIN)) => fail("its tasks did not stop"),
        LastRound::Stopping | LastRound::Sending | LastRound::Sent => None,
    }
}
