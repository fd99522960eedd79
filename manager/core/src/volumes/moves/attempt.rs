//! One move in progress: what happens next, and what that changes in its records.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::model::transfer::{Leftover, MoveFailure, MovePhase, TransferReport, TransferStage, VolumeMove};
use skep_proto::model::{ClusterVolume, Node, NodeId, Timestamp, VolumeId};
use skep_proto::text::clip;

use crate::placement::targets::Targets;
use crate::store::{Group, State};
use crate::volumes::group::{Data, VolumeGroup, hand_over, is_lost};

/// How long a requested move waits for a node that is down.
const WAITING_LIMIT: Duration = Duration::from_secs(3600);
/// How long the tasks may take to stop, and the last pass to end.
const STOPPING_LIMIT: Duration = Duration::from_secs(15 * 60);

pub(super) struct Attempt<'a> {
    pub group: VolumeGroup<'a>,
    pub moving: &'a VolumeMove,
    epoch: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MoveStep {
    Copy,
    Stop,
    Commit,
    /// Waits until both nodes are ready again.
    Wait,
    /// The volumes no longer have to leave.
    Withdraw,
    Fail(String),
}

impl<'a> Attempt<'a> {
    /// Returns all moves in progress, the oldest first.
    pub fn all(state: &'a State) -> Vec<Self> {
        let mut all: BTreeMap<(u64, VolumeId), Self> = BTreeMap::new();
        for record in state.volumes().values() {
            let Some(moving) = &record.moving else { continue };
            let new = || Self { group: VolumeGroup { state, records: Vec::new() }, moving, epoch: record.epoch };
            all.entry((record.epoch, moving.group)).or_insert_with(new).group.records.push(record);
        }
        all.into_values().collect()
    }

    pub fn nodes(&self) -> [NodeId; 2] {
        [self.group.owner(), self.moving.to]
    }

    /// Returns the next step. If no step is due, the error holds the time limit, if there is one.
    pub fn judge(&self, now: Timestamp) -> Result<MoveStep, Option<Timestamp>> {
        let state = self.group.state;
        let VolumeMove { phase, since, requested, .. } = *self.moving;
        let [Some(source), Some(target)] = self.nodes().map(|node| state.nodes().get(node)) else {
            return match state.nodes().get(self.moving.to) {
                Some(target) if self.is_complete(target) => Ok(MoveStep::Commit),
                Some(_) | None => Ok(MoveStep::Fail("one of the nodes was removed from the cluster".into())),
            };
        };
        // Another replica's copy has arrived there first.
        if let Err(error) = self.group.check_not_owned(target) {
            return Ok(MoveStep::Fail(error.to_string()));
        }
        if self.is_complete(target) {
            return Ok(MoveStep::Commit);
        }
        if !requested && phase != MovePhase::Stopping && !self.group.is_unwanted() {
            return Ok(MoveStep::Withdraw);
        }
        let failure = [source, target].into_iter().find_map(|node| {
            let report = self.reports(node).flatten().find(|report| report.stage == TransferStage::Failed)?;
            Some(format!("node {}: {}", node.description.hostname, clip(&report.error)))
        });
        // A target may still complete its copy after the source is lost, and then it has the only copy.
        let may_complete = phase == MovePhase::Stopping && failure.is_none();
        let lost = [target].into_iter().chain((!may_complete).then_some(source)).find(|node| is_lost(node));
        let within = |limit: Duration, reason: String| match since.after(limit) {
            deadline if deadline > now => Err(Some(deadline)),
            _ => Ok(MoveStep::Fail(reason)),
        };
        if let Some(lost) = lost {
            let reason = format!("node {} is down", lost.description.hostname);
            return match phase {
                _ if !requested => Ok(MoveStep::Fail(reason)),
                MovePhase::Waiting => within(WAITING_LIMIT, reason),
                MovePhase::Copying | MovePhase::Stopping => Ok(MoveStep::Wait),
            };
        }
        if let Some(reason) = failure {
            return Ok(MoveStep::Fail(reason));
        }
        let has_leftover = |record: &&ClusterVolume| record.leftovers.iter().any(|left| left.node == target.id);
        match phase {
            MovePhase::Waiting if !self.group.records.iter().any(has_leftover) => Ok(MoveStep::Copy),
            MovePhase::Copying if self.reports(target).all(|report| report.is_some()) => Ok(self.stop_if_fit(now)),
            MovePhase::Waiting | MovePhase::Copying => Err(None),
            MovePhase::Stopping => within(
                STOPPING_LIMIT,
                format!("the last pass did not end in {} minutes", STOPPING_LIMIT.as_secs() / 60),
            ),
        }
    }

    fn reports(&self, node: &'a Node) -> impl Iterator<Item = Option<&'a TransferReport>> {
        self.group.records.iter().map(move |record| node.description.transfer(record.name(), self.epoch))
    }

    /// Whether the move can be committed. Even a task that the source has not started yet must be stopped first,
    /// because it would find no volume afterwards.
    fn is_complete(&self, target: &'a Node) -> bool {
        self.moving.phase == MovePhase::Stopping
            && self.reports(target).all(|report| report.is_some_and(|report| report.stage == TransferStage::Received))
            && self.group.records.iter().all(|record| !target.description.lacks_volume(record.name()))
            && self.group.live_tasks().next().is_none()
    }

    /// Checks the move again before the tasks stop, because services and nodes may have changed while the data was
    /// copied.
    fn stop_if_fit(&self, now: Timestamp) -> MoveStep {
        let VolumeGroup { state, records } = &self.group;
        let needed = VolumeGroup::of(state, records[0]).records;
        if let Some(new) = needed.iter().find(|record| record.moving.as_ref() != Some(self.moving)) {
            return MoveStep::Fail(format!("a task has begun to use the volume {} too", new.name()));
        }
        let fits = self.group.check_source().map_err(|error| error.to_string());
        let fits = fits.and_then(|()| Targets::new(state, now).best(&[self.moving.to], &self.group.tasks()));
        fits.map_or_else(MoveStep::Fail, |_| MoveStep::Stop)
    }

    /// Returns the changes of a step. `epoch` must be a new epoch.
    pub fn take(&self, step: &MoveStep, epoch: u64, now: Timestamp) -> Group {
        let VolumeMove { to, phase, requested, .. } = *self.moving;
        let enter = |phase| Some(VolumeMove { phase, since: now, ..self.moving.clone() });
        // Without the source, what the target has received may be all that is left.
        let source = self.group.state.nodes().get(self.group.owner());
        let is_gone = |name: &str| source.is_none_or(|node| is_lost(node) || node.description.lacks_volume(name));
        let abort = |record: &mut ClusterVolume, keep: bool, next: Option<VolumeMove>| {
            // The target may have a copy from an earlier attempt, even while this attempt is waiting.
            if !record.leftovers.iter().any(|left| left.node == to) {
                let keep = keep || is_gone(record.name());
                record.leftovers.push(Leftover { node: to, epoch: self.epoch, keep, has_diverged: false });
            }
            record.interrupted |= phase == MovePhase::Stopping;
            record.epoch = epoch;
            record.moving = next;
        };
        self.group.change(|record| match step {
            MoveStep::Copy => {
                record.epoch = epoch;
                record.moving = enter(MovePhase::Copying);
            }
            MoveStep::Stop => record.moving = enter(MovePhase::Stopping),
            MoveStep::Commit => self.commit(record, epoch),
            MoveStep::Wait => abort(record, true, enter(MovePhase::Waiting)),
            MoveStep::Withdraw => abort(record, false, None),
            MoveStep::Fail(reason) => {
                abort(record, false, None);
                let attempts = if requested { 0 } else { record.failure.as_ref().map_or(0, |f| f.attempts) + 1 };
                record.failure =
                    Some(MoveFailure { reason: reason.clone(), at: now, to: Some(to), attempts, requested });
            }
        })
    }

    fn commit(&self, record: &mut ClusterVolume, epoch: u64) {
        record.leftovers.push(Leftover { node: record.owner, epoch: self.epoch, keep: true, has_diverged: false });
        hand_over(self.group.state, record, self.moving.to, epoch, Data::Continued);
        record.moving = None;
        record.failure = None;
        record.interrupted = false;
    }
}
