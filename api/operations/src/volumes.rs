//! Volumes with regard to the cluster: where their copies are, and removals that the managers must know of.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use skep_backend::state::ClusterState;
use skep_backend::{ControlError, EngineError};
use skep_proto::model::transfer::{MovePhase, MoveProgress, MoveStatus};
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::model::{ClusterVolume, NodeId, NodeState};

use crate::{Backend, BackendError};

/// How long a list waits for the target of a move.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of moves, by target and name.
type Incoming = BTreeMap<NodeId, BTreeMap<String, MoveProgress>>;

/// Docker's names of anonymous volumes, which no service can name.
pub fn is_anonymous(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit())
}

impl Backend {
    /// [`copies`], with the progress that the targets of moves report.
    ///
    /// # Errors
    /// Those of [`Self::control`], and when the cluster has no leader.
    pub async fn volume_copies(&self) -> Result<Vec<VolumeCopy>, ControlError> {
        let state = self.control()?.current_state().await?;
        let moves = state.volumes().into_iter().filter_map(|record| record.moving.clone());
        let targets = BTreeSet::from_iter(moves.filter(|moving| moving.phase != MovePhase::Waiting).map(|m| m.to));
        let ask = |node| async move {
            let answer = tokio::time::timeout(PROGRESS_TIMEOUT, self.remote.incoming_volumes(node)).await;
            (node, answer.ok().and_then(Result::ok).unwrap_or_default())
        };
        Ok(with_progress(&*state, &join_all(targets.into_iter().map(ask)).await.into_iter().collect()))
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
        let named = |names: &[String]| Vec::from_iter(names.iter().filter(|name| !is_anonymous(name)).cloned());
        let asked = named(&names);
        let needed =
            BTreeSet::from_iter(if asked.is_empty() { asked } else { self.swarm.needed_volumes(asked).await? });
        let (mut deleted, mut reclaimed) = (Vec::new(), 0);
        for name in names.into_iter().filter(|name| !needed.contains(name)) {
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

/// The named volumes of all nodes, by name; the current copies first.
pub fn copies(state: &dyn ClusterState) -> Vec<VolumeCopy> {
    with_progress(state, &Incoming::new())
}

fn with_progress(state: &dyn ClusterState, incoming: &Incoming) -> Vec<VolumeCopy> {
    let records = state.volumes();
    // The sealed copies of a move are not listed beside their record.
    let places = |record: &ClusterVolume| {
        let sealed = record.leftovers.iter().map(|left| left.node).chain(record.moving.iter().map(|moving| moving.to));
        Vec::from_iter(sealed.chain([record.owner]).map(|node| ClusterVolume::path(record.name(), node)))
    };
    let paths: BTreeSet<String> = records.iter().flat_map(|record| places(record)).collect();
    let recorded: BTreeSet<&str> = records.iter().map(|record| record.name()).collect();
    let mut copies: Vec<VolumeCopy> = records.iter().map(|record| of_record(state, record, incoming)).collect();
    for node in state.nodes() {
        let reported = node.description.volumes.iter().chain(&node.description.local_volumes);
        let others = reported.filter(|name| !paths.contains(ClusterVolume::path(name, node.id).as_str()));
        copies.extend(others.map(|name| VolumeCopy {
            name: name.clone(),
            state: if recorded.contains(name.as_str()) { CopyState::Outdated } else { CopyState::Local },
            node: node.description.hostname.clone(),
            services: Vec::new(),
            moving: None,
            move_error: String::new(),
            must_move: false,
        }));
    }
    copies.sort();
    copies
}

fn of_record(state: &dyn ClusterState, record: &ClusterVolume, incoming: &Incoming) -> VolumeCopy {
    let condition = match state.node(record.owner) {
        Some(node) if node.state != NodeState::Ready => CopyState::Unavailable,
        Some(node) if record.may_be_empty || !node.description.lacks_volume(record.name()) => CopyState::Current,
        Some(_) | None => CopyState::Lost,
    };
    let services = BTreeSet::from_iter(record.users.iter().map(|user| user.service.clone()));
    VolumeCopy {
        name: record.name().to_owned(),
        state: condition,
        node: record.owner_name.clone(),
        services: services.into_iter().collect(),
        moving: record.moving.as_ref().map(|moving| MoveStatus {
            to: state.node(moving.to).map(|node| node.description.hostname.clone()).unwrap_or_default(),
            phase: moving.phase,
            progress: incoming.get(&moving.to).and_then(|all| all.get(record.name())).copied(),
        }),
        move_error: record.failure.as_ref().map(|failure| failure.reason.clone()).unwrap_or_default(),
        must_move: record.failure.as_ref().is_some_and(|failure| !failure.requested),
    }
}
