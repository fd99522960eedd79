//! Rare situations that the simulation is meant to reach. A long run fails if one of them never occurred.

use serde::{Deserialize, Serialize};
use skep_core::placement::eviction;
use skep_manager::store::State;
use skep_proto::model::service::UpdateState;
use skep_proto::model::status::Reason;
use skep_proto::model::{NodeState, Service};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
pub enum Situation {
    NewLeader,
    SnapshotReceived,
    TornWrite,
    LogFailed,
    Promotion,
    Demotion,
    NodeDown,
    NodeRemoved,
    RootRotated,
    UpdatePaused,
    UpdateRolledBack,
    TaskWaitsForVolume,
    VolumeMoved,
    MoveEndedAfterStop,
    FailedOver,
    FailoverWithdrawn,
    VolumeRestored,
    UnknownOutcome,
    LateSnapshot,
    PowerLostInWrite,
    AgentStateFailed,
    CloneRefused,
    Restored,
    NewClusterVersion,
    StackApplied,
    ReleaseUndone,
    UndoKeptService,
    AllServicesReturned,
    StalledWriterKept,
    OneOffFailedAlone,
    ReleaseSuperseded,
    LossRefused,
    DatabaseReturned,
    BackupExpired,
    OutageReported,
    LostVolumeReported,
    MissingStandbyReported,
    RestartedInPlace,
    BootedWithoutLeader,
    LastRoundSent,
    StackRebooted,
    PointSaved,
    PointOfSeveralNodes,
    PointRemoved,
    PointRestored,
    MemberHeld,
    MemberResolved,
    MembersApart,
}

impl Situation {
    /// The situation that a daemon logs with this message.
    pub fn logged_as(message: &str) -> Option<Self> {
        let known = [
            ("received a snapshot", Self::SnapshotReceived),
            ("dropped a snapshot that was finished", Self::LateSnapshot),
            ("the local state was not written", Self::AgentStateFailed),
            ("removed an incomplete write", Self::TornWrite),
            ("the raft log cannot be written", Self::LogFailed),
            ("this node becomes a manager", Self::Promotion),
            ("a container was restarted", Self::RestartedInPlace),
            ("no manager has answered; a task starts", Self::BootedWithoutLeader),
            ("this node becomes a worker", Self::Demotion),
        ];
        known.into_iter().find(|(start, _)| message.starts_with(start)).map(|(_, situation)| situation)
    }

    /// The situations that begin between two versions of the state.
    pub fn between(before: &State, after: &State) -> Vec<Self> {
        let mut found = Vec::new();
        for old in before.nodes().values() {
            match after.nodes().get(old.id).map(|new| new.state) {
                None => found.push(Self::NodeRemoved),
                Some(NodeState::Down) if old.state != NodeState::Down => found.push(Self::NodeDown),
                Some(_) => {}
            }
        }
        let update = |service: &Service| service.update_status.as_ref().map(|status| status.state);
        for new in after.services().values() {
            match update(new).filter(|state| before.services().get(new.id).and_then(|old| update(old)) != Some(*state))
            {
                Some(UpdateState::Paused) => found.push(Self::UpdatePaused),
                Some(UpdateState::RollbackCompleted) => found.push(Self::UpdateRolledBack),
                _ => {}
            }
        }
        for old in before.volumes().values() {
            let Some(recovery) = &old.recovery else { continue };
            let new =
                after.volumes().get(old.id).filter(|new| new.epoch != old.epoch && new.recovery_failure.is_none());
            found.extend(new.map(|new| match recovery.origin {
                Some(_) => Self::VolumeRestored,
                None if new.owner == old.owner => Self::FailoverWithdrawn,
                None => Self::FailedOver,
            }));
        }
        for old in before.volumes().values().filter(|record| record.moving.is_some() && eviction::is_stopping(record)) {
            let new = after.volumes().get(old.id).filter(|new| new.epoch != old.epoch);
            found.extend(
                new.map(|new| if new.owner == old.owner { Self::MoveEndedAfterStop } else { Self::VolumeMoved }),
            );
        }
        let rotates = |state: &State| state.cluster().is_some_and(|cluster| cluster.rotation.is_some());
        if rotates(before) && !rotates(after) {
            found.push(Self::RootRotated);
        }
        if before.cluster_version().is_some() && before.cluster_version() < after.cluster_version() {
            found.push(Self::NewClusterVersion);
        }
        let waits = |state: &State| {
            state.unplaced().filter_map(|(handle, _)| state.task_at(handle)).filter_map(|task| task.status.reason).any(
                |reason| {
                    reason.is_volume_in_transit()
                        || matches!(reason, Reason::VolumeUnavailable { .. } | Reason::VolumeMoveInterrupted { .. })
                },
            )
        };
        if !waits(before) && waits(after) {
            found.push(Self::TaskWaitsForVolume);
        }
        found
    }
}
