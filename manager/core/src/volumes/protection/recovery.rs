//! The parts that a failover and a restore share: the operator's request, and the final steps.
//!
//! | from | when | to |
//! |---|---|---|
//! | at rest | an operator asks; the owner of a leased volume is lost | preparing, with a new epoch |
//! | preparing | a standby's copy is usable, and all lease grants have expired; the restored data is on its node | last |
//! | last | the node has sealed the new data | at rest on that node, with a new epoch; a failover reboots the stack |
//! | preparing | a failure, a cancellation; the owner comes back during a failover | at rest, with a new epoch |
//! | last | the node reports a failure, or is lost while the owner is back | at rest, with a new epoch |
//! | last | the node is lost or full, and another standby's copy is usable | at rest, and a failover begins again |

use std::time::Duration;

use skep_proto::model::recovery::{LastRound, Recovery, RecoveryRequest};
use skep_proto::model::transfer::{Leftover, MoveFailure, TransferStage};
use skep_proto::model::volume::{Failover, LostSpan};
use skep_proto::model::{ClusterVolume, Node, NodeId, Timestamp};
use skep_proto::text::clip;

use super::{ProtectionError, Round, failover, labels, last_round, restore, targets, working_owner};
use crate::reconcile::Env;
use crate::store::{Change, Group, State};
use crate::volumes::epochs::Epochs;
use crate::volumes::group::{Data, VolumeGroup, hand_over, is_lost};

/// How long the failure of a request is shown.
const FAILURE_SHOWN: Duration = Duration::from_secs(3600);
/// The maximum number of failovers that a record keeps until they are acknowledged.
const MAX_FAILOVERS: usize = 16;

pub(super) enum RecoveryStep {
    /// Enters the last phase, in which this node takes the volumes over.
    Replace(NodeId, Option<LostSpan>),
    /// Enters the next phase of a last round.
    Enter(LastRound),
    Commit(NodeId),
    /// Ends the recovery without a failure: the owner is back, no task needs the volumes, or another standby is better.
    Withdraw,
    Fail(String),
}

/// Begins or cancels a failover or a restore. `node` is the node that the request names.
///
/// # Errors
/// [`ProtectionError`].
pub fn request(
    state: &State,
    name: &str,
    request: &RecoveryRequest,
    node: Option<&Node>,
    env: &mut Env<'_>,
) -> Result<Group, ProtectionError> {
    if request.cancel {
        return cancel(state, name, env.now);
    }
    if request.acknowledge {
        let record = labels::find_only(state, name, env.rng)?;
        let last = record.failovers.last().ok_or_else(|| ProtectionError::NoFailover(name.to_owned()))?;
        let together = state
            .volumes()
            .values()
            .filter(|other| other.owner == record.owner && other.failovers.last() == Some(last));
        return Ok(VolumeGroup { state, records: together.map(|other| &**other).collect() }
            .change(|record| record.failovers.clear()));
    }
    if request.origin.is_some() {
        restore::request(state, name, request, node, env)
    } else {
        failover::request(state, name, request, env)
    }
}

/// What an operator has asked for.
pub(super) fn requested(record: &ClusterVolume, request: &RecoveryRequest, now: Timestamp) -> Recovery {
    Recovery {
        origin: request.origin.clone(),
        requested: true,
        accepts_loss: request.accept_loss,
        is_node_off: request.node_is_off,
        ..automatic(record, now)
    }
}

pub(super) fn automatic(record: &ClusterVolume, since: Timestamp) -> Recovery {
    let group = record.id;
    let origin = None;
    let to = None;
    Recovery {
        group,
        origin,
        to,
        is_last: false,
        since,
        requested: false,
        accepts_loss: false,
        is_node_off: false,
        last_round: None,
        held_for: None,
        lost: None,
    }
}

/// Begins a recovery in the record. This also cancels a move that waits for the owner.
pub(super) fn begin(record: &mut ClusterVolume, recovery: &Recovery, epoch: u64) {
    record.recovery = Some(recovery.clone());
    record.recovery_failure = None;
    record.epoch = epoch;
    record.moving = None;
}

fn cancel(state: &State, name: &str, now: Timestamp) -> Result<Group, ProtectionError> {
    let records = state.volumes_named(name);
    let found = records.iter().find_map(|record| record.recovery.as_ref());
    let recovery = found.ok_or_else(|| ProtectionError::NoRecoveryToCancel(name.to_owned()))?;
    if recovery.is_last {
        return Err(ProtectionError::TooLate(name.to_owned()));
    }
    let step = RecoveryStep::Fail("it was cancelled".into());
    let epoch = Epochs::of(state).next();
    let group = VolumeGroup { state, records: members(state, recovery) };
    Ok(group.change(|record| take(state, record, &step, epoch, now)))
}

/// Returns the records of a recovery, sorted by name.
pub(super) fn members<'a>(state: &'a State, recovery: &Recovery) -> Vec<&'a ClusterVolume> {
    let all = state.volumes().values().map(|record| &**record);
    let mut members: Vec<_> = all.filter(|record| record.recovery.as_ref() == Some(recovery)).collect();
    members.sort_by_key(|member| member.name());
    members
}

pub(super) fn advance<'a>(round: &mut Round<'a>, record: &'a ClusterVolume) -> Option<()> {
    let Some(recovery) = &record.recovery else { return forget_failure(round, record) };
    let state = round.state;
    let now = round.now;
    let records = members(state, recovery);
    let step = match (recovery.to, recovery.last_round) {
        (Some(to), Some(phase @ (LastRound::Stopping | LastRound::Sending))) => {
            last_round::judge(round, &records, recovery, to, phase)
        }
        (Some(to), Some(LastRound::Sent) | None) => judge(state, &records, recovery, to)
            .or_else(|| failover::has_better_standby(round, &records, recovery, to).then_some(RecoveryStep::Withdraw)),
        (None, _) => failover::judge(round, &records, recovery),
    }?;
    let lost = if matches!(step, RecoveryStep::Commit(_)) { recovery.lost } else { None };
    let reboot = lost.and_then(|lost| failover::reboot(round, &records, lost));
    let epoch = round.epochs.next();
    round.change(records, |record| {
        take(state, record, &step, epoch, now);
        record.reboot = reboot.clone().or(record.reboot.take());
    })
}

/// Returns the next step once the new node is chosen. That node reports under the name of the first record.
fn judge(state: &State, records: &[&ClusterVolume], recovery: &Recovery, to: NodeId) -> Option<RecoveryStep> {
    let Some(node) = state.nodes().get(to) else {
        return Some(RecoveryStep::Fail("its node was removed from the cluster".into()));
    };
    let first = records[0];
    let hostname = &node.description.hostname;
    let report = node.description.transfer(first.name(), first.epoch);
    let has_all =
        || records.iter().all(|record| record.folder.is_some() || !node.description.lacks_volume(record.name()));
    match report.map(|report| (report.stage, clip(&report.error))) {
        Some((TransferStage::Received, _)) if recovery.is_last && has_all() => return Some(RecoveryStep::Commit(to)),
        Some((TransferStage::Failed, error)) => return Some(RecoveryStep::Fail(format!("node {hostname}: {error}"))),
        _ => {}
    }
    // In the last phase the node may have the only good copy, so the recovery waits for it unless the owner comes back.
    if is_lost(node) && (!recovery.is_last || working_owner(state, first).is_some()) {
        return Some(RecoveryStep::Fail(format!("node {hostname} is down")));
    }
    if recovery.is_last {
        return None;
    }
    let target = recovery.origin.as_ref().map(|origin| &origin.target).filter(|target| !target.is_empty());
    if let Some(Err(error)) = target.map(|target| targets::check(state, target)) {
        return Some(RecoveryStep::Fail(error.to_string()));
    }
    report
        .is_some_and(|report| report.stage == TransferStage::CaughtUp && recovery.held_for.is_none())
        .then_some(RecoveryStep::Replace(to, None))
}

/// Applies a step to the record. `epoch` must be a new epoch.
pub(super) fn take(state: &State, record: &mut ClusterVolume, step: &RecoveryStep, epoch: u64, now: Timestamp) {
    let Some(recovery) = record.recovery.take() else { return };
    let leftover = |node, keep, has_diverged| Leftover { node, epoch: record.epoch, keep, has_diverged };
    // Until a last round is sent, its standby only copies.
    let has_new_data = recovery.last_round.is_none_or(|phase| phase == LastRound::Sent);
    let elsewhere = recovery.to.filter(|to| has_new_data && *to != record.owner);
    let reason = match step {
        RecoveryStep::Enter(phase) => {
            record.recovery = Some(Recovery { last_round: Some(*phase), ..recovery });
            return;
        }
        RecoveryStep::Replace(to, lost) => {
            record.recovery = Some(Recovery { to: Some(*to), is_last: true, lost: *lost, ..recovery });
            return;
        }
        RecoveryStep::Commit(to) => {
            record.leftovers.extend(elsewhere.map(|_| leftover(record.owner, true, recovery.last_round.is_none())));
            record.interrupted = true;
            record.returned_at = None;
            if !recovery.requested {
                record.failovers.push(Failover { at: now, from: record.owner_name.clone(), lost: recovery.lost });
                record.failovers.drain(..record.failovers.len().saturating_sub(MAX_FAILOVERS));
            }
            let data = if recovery.origin.is_some() { Data::Replaced } else { Data::Continued };
            if recovery.origin.is_some() {
                record.backups.get_or_insert_default().restored_at = now;
            }
            if let Some(origin) =
                recovery.origin.filter(|origin| origin.volume == record.name() && !origin.target.is_empty())
            {
                super::backups::remember_target(state, record, &origin.target);
            }
            return hand_over(state, record, *to, epoch, data);
        }
        RecoveryStep::Withdraw => {
            if !recovery.is_last && working_owner(state, record).is_some() {
                record.returned_at = Some(now);
            }
            None
        }
        RecoveryStep::Fail(reason) => Some(reason.clone()),
    };
    // A standby may have turned its copy into a volume already, which is then kept as a snapshot.
    let was_promoted = recovery.origin.is_none();
    record.leftovers.extend(elsewhere.map(|node| leftover(node, was_promoted, was_promoted)));
    if was_promoted && let Some(to) = elsewhere {
        record.standbys.retain(|standby| standby.node != to);
    }
    // A failed last round does not count as an attempt, and its failure is cleared when the node is back.
    let requested = recovery.requested;
    let attempts = u32::from(recovery.last_round.is_none());
    record.recovery_failure =
        reason.map(|reason| MoveFailure { reason, at: now, to: recovery.to, attempts, requested });
    record.interrupted |= recovery.is_last;
    record.epoch = epoch;
}

/// Clears the failure of a recovery once it no longer applies. The failure of an automatic failover stays until the
/// owner is back, and so prevents another attempt.
fn forget_failure<'a>(round: &mut Round<'a>, record: &'a ClusterVolume) -> Option<()> {
    let failure = record.recovery_failure.as_ref()?;
    let is_back = working_owner(round.state, record).is_some();
    let may_stay = failure.attempts == 0
        && working_owner(round.state, record).is_some_and(|owner| !last_round::must_leave(record, owner));
    if !(if failure.requested { may_stay || round.has_reached(failure.at.after(FAILURE_SHOWN)) } else { is_back }) {
        return None;
    }
    // The record was created for a restore under a new name.
    if record.users.is_empty() && !is_back && failure.to == Some(record.owner) && record.backups.is_none() {
        round.changed.insert(record.id);
        round.plan.groups.push(Group::of(Change::delete(record)));
        return Some(());
    }
    round.change(vec![record], |record| record.recovery_failure = None)
}
