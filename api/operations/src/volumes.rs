//! Volumes with regard to the cluster: where their copies are, and removals that the managers must know of.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use skep_backend::EngineError;
use skep_control::RemoteError;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::backup::BackupStatus;
use skep_proto::model::engine::Volume;
use skep_proto::model::recovery::RecoveryStatus;
use skep_proto::model::sent_files::CONTENT;
use skep_proto::model::stack::storage::folder_words;
pub use skep_proto::model::stack::storage::is_anonymous;
use skep_proto::model::standby::{Standby, StandbyStatus};
use skep_proto::model::transfer::{MovePhase, MoveProgress, MoveStatus};
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::model::{ClusterVolume, NodeId, NodeState};

use crate::{Backend, BackendError};

/// How long a list waits for a node that copies a volume.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// What only nodes know, by node and volume.
#[derive(Default)]
struct Live {
    progress: BTreeMap<NodeId, BTreeMap<String, MoveProgress>>,
    standby_ages: BTreeMap<NodeId, BTreeMap<String, Duration>>,
}

impl Backend {
    /// [`copies`], with what nodes say of their progress and their standbys.
    ///
    /// # Errors
    /// Those of [`Self::control`], and when the cluster has no leader.
    pub async fn volume_copies(&self) -> Result<Vec<VolumeCopy>, ControlError> {
        let state = self.control()?.current_state().await?;
        let mut busy = BTreeSet::new();
        let mut standbys = BTreeSet::new();
        for record in state.volumes() {
            busy.extend(record.moving.iter().filter(|moving| moving.phase != MovePhase::Waiting).map(|m| m.to));
            busy.extend(record.recovery.iter().filter_map(|recovery| recovery.to));
            busy.extend(record.backup_run.iter().map(|_| record.owner));
            standbys.extend(record.standbys.iter().map(|standby| standby.node));
        }
        let (progress, standby_ages) = tokio::join!(
            ask_all(&state, busy, |node| self.remote.incoming_volumes(node)),
            ask_all(&state, standbys, |node| self.remote.standby_ages(node))
        );
        Ok(with_progress(&state, &Live { progress, standby_ages }))
    }

    /// Removes a volume of this node. Tasks then no longer wait for its data.
    ///
    /// # Errors
    /// Those of [`skep_backend::Engine::remove_volume`].
    pub async fn remove_volume(&self, name: &str, force: bool) -> Result<(), EngineError> {
        // With `force`, a script may name a volume whose disk is missing: that is no consent to an empty one.
        let existed = self.engine.volume(name).await.is_ok();
        self.engine.remove_volume(name, force).await?;
        if existed && !is_anonymous(name) {
            self.swarm.volumes_removed(vec![name.to_owned()]).await;
        }
        Ok(())
    }

    /// Removes those of these volumes that no container uses and no service needs. Returns their names and their size
    /// in bytes.
    ///
    /// # Errors
    /// When the managers cannot say which ones are needed. Nothing is removed then.
    pub async fn prune_volumes(&self, names: Vec<String>) -> Result<(Vec<String>, u64), BackendError> {
        let named = |names: &[String]| names.iter().filter(|name| !is_anonymous(name)).cloned().collect::<Vec<_>>();
        let asked = named(&names);
        let needed: BTreeSet<_> =
            (if asked.is_empty() { asked } else { self.swarm.needed_volumes(asked).await? }).into_iter().collect();
        let mut deleted = Vec::new();
        let mut reclaimed = 0;
        for name in names.into_iter().filter(|name| !needed.contains(name)) {
            if self.engine.volume(&name).await.is_ok_and(|volume| is_folder(&volume)) {
                continue;
            }
            let size = self.engine.volume_size(&name).await.unwrap_or_default();
            // The engine refuses to remove a volume that is in use by then.
            if self.engine.remove_volume(&name, false).await.is_ok() {
                reclaimed += size;
                deleted.push(name);
            }
        }
        let removed = named(&deleted);
        if !removed.is_empty() {
            self.swarm.volumes_removed(removed).await;
        }
        Ok((deleted, reclaimed))
    }
}

/// Whether it was a folder in a Compose file. The managers may have no record of its stack: that may have been
/// removed before stacks had records, or the node may have left its cluster.
fn is_folder(volume: &Volume) -> bool {
    volume.labels.get(STACK_LABEL).is_some_and(|stack| folder_words(&volume.name, stack).is_some())
        && volume.mountpoint.join(CONTENT).exists()
}

/// The answers of those nodes that give one at once.
async fn ask_all<T, F: Future<Output = Result<T, RemoteError>>>(
    state: &View,
    mut nodes: BTreeSet<NodeId>,
    ask: impl Fn(NodeId) -> F,
) -> BTreeMap<NodeId, T> {
    nodes.retain(|node| state.node(*node).is_some_and(|node| node.state == NodeState::Ready));
    let answers = join_all(nodes.iter().map(|node| tokio::time::timeout(PROGRESS_TIMEOUT, ask(*node)))).await;
    nodes.into_iter().zip(answers).filter_map(|(node, answer)| Some((node, answer.ok()?.ok()?))).collect()
}

/// The named volumes of all nodes, by name; the current copies first.
pub fn copies(state: &View) -> Vec<VolumeCopy> {
    with_progress(state, &Live::default())
}

fn with_progress(state: &View, live: &Live) -> Vec<VolumeCopy> {
    let records = state.volumes();
    // The sealed copies of a move are not listed beside their record.
    let places = |record: &ClusterVolume| {
        let sealed = record.leftovers.iter().map(|left| left.node).chain(record.moving.iter().map(|moving| moving.to));
        let sealed = sealed.chain(record.recovery.iter().filter_map(|recovery| recovery.to));
        sealed.chain([record.owner]).map(|node| ClusterVolume::path(record.name(), node)).collect::<Vec<_>>()
    };
    let paths: BTreeSet<String> = records.iter().flat_map(|record| places(record)).collect();
    let recorded: BTreeSet<&str> = records.iter().map(|record| record.name()).collect();
    let mut copies: Vec<VolumeCopy> = records.iter().map(|record| of_record(state, record, live)).collect();
    for node in state.nodes() {
        let reported = node.description.volumes.iter().chain(&node.description.local_volumes);
        let others = reported.filter(|name| !paths.contains(ClusterVolume::path(name, node.id).as_str()));
        copies.extend(others.map(|name| VolumeCopy {
            name: name.clone(),
            state: if recorded.contains(name.as_str()) { CopyState::Outdated } else { CopyState::Local },
            node: node.description.hostname.clone(),
            ..VolumeCopy::default()
        }));
    }
    copies.sort();
    copies
}

fn of_record(state: &View, record: &ClusterVolume, live: &Live) -> VolumeCopy {
    let condition = match state.node(record.owner) {
        Some(node) if node.state != NodeState::Ready => CopyState::Unavailable,
        Some(node) if record.may_be_empty || !node.description.lacks_volume(record.name()) => CopyState::Current,
        Some(_) | None => CopyState::Lost,
    };
    let services: BTreeSet<_> = record.users.iter().map(|user| user.service.clone()).collect();
    let progress = |node: NodeId| live.progress.get(&node)?.get(record.name()).copied();
    let hostname = |node| state.node(node).map(|node| node.description.hostname.clone()).unwrap_or_default();
    VolumeCopy {
        name: record.name().to_owned(),
        state: condition,
        node: record.owner_name.clone(),
        services: services.into_iter().collect(),
        moving: record.moving.as_ref().map(|moving| MoveStatus {
            to: hostname(moving.to),
            phase: moving.phase,
            progress: progress(moving.to),
        }),
        move_error: record.failure.as_ref().map(|failure| failure.reason.clone()).unwrap_or_default(),
        must_move: record.failure.as_ref().is_some_and(|failure| !failure.requested),
        labels: record.protection_labels(),
        standbys: record.standbys.iter().map(|standby| standby_status(state, record, standby, live)).collect(),
        backup: backup_status(record, progress(record.owner)),
        recovery: record.recovery.as_ref().map(|recovery| RecoveryStatus {
            is_failover: recovery.origin.is_none(),
            to: recovery.to.map(hostname).unwrap_or_default(),
            is_last: recovery.is_last,
            progress: recovery.to.and_then(progress),
        }),
        recovery_error: record.recovery_failure.as_ref().map(|failure| failure.reason.clone()).unwrap_or_default(),
    }
}

fn standby_status(state: &View, record: &ClusterVolume, standby: &Standby, live: &Live) -> StandbyStatus {
    let Some(node) = state.node(standby.node) else {
        return StandbyStatus { error: "its node was removed".into(), ..StandbyStatus::default() };
    };
    // It reports for its whole group, under the first name.
    let report = node.description.transfers.iter().find(|report| report.epoch == standby.epoch);
    StandbyStatus {
        node: node.description.hostname.clone(),
        behind_seconds: live.standby_ages.get(&node.id).and_then(|ages| ages.get(record.name())).map(Duration::as_secs),
        error: match node.state {
            NodeState::Down | NodeState::Disconnected => "its node is down".into(),
            NodeState::Ready | NodeState::Unknown => report.map(|report| report.error.clone()).unwrap_or_default(),
        },
    }
}

fn backup_status(record: &ClusterVolume, progress: Option<MoveProgress>) -> Option<BackupStatus> {
    let schedule = record.protection().schedule;
    let is_running = record.backup_run.is_some();
    let history = record.backups.clone().unwrap_or_default();
    let error = history.failure.map(|failure| failure.reason).unwrap_or_default();
    let progress = if is_running { progress } else { None };
    let status = BackupStatus { schedule, last: history.last, error, damage: history.damage, is_running, progress };
    (status != BackupStatus::default()).then_some(status)
}
