//! The overview of a small cluster, for tests.

use std::collections::BTreeMap;

use skep_backend::swarm::ManagerStatus;
use skep_core::view::View;
#[cfg(test)]
pub use skep_core::world::sample::Sample;
use skep_proto::model::transfer::{MoveFailure, TransferReport, TransferStage};
use skep_proto::model::{ClusterVolume, Labels, Meta, Node, NodeId, Timestamp, VolumeId};

use super::Overview;

#[cfg(test)]
pub trait Observed {
    fn overview(&self) -> Overview;
}

#[cfg(test)]
impl Observed for Sample {
    fn overview(&self) -> Overview {
        overview_of(&self.state(), &self.unreachable)
    }
}

/// The first manager that is not `unreachable` leads.
pub fn overview_of(state: &View, unreachable: &[NodeId]) -> Overview {
    let managers: Vec<_> = state.nodes().iter().filter_map(|node| Some((node.id, node.manager?.address))).collect();
    let leader = managers.iter().map(|(id, _)| *id).find(|id| !unreachable.contains(id));
    let status = |(id, address)| {
        let reachable = !unreachable.contains(&id);
        (id, ManagerStatus { leader: leader == Some(id), reachable, lags: false, address })
    };
    Overview::new(state, &managers.into_iter().map(status).collect::<BTreeMap<_, _>>())
}

/// The record of a volume at rest.
pub fn volume(name: &str, owner: &Node, labels: &[(&str, &str)]) -> ClusterVolume {
    ClusterVolume {
        id: VolumeId(1),
        meta: Meta::default(),
        path: ClusterVolume::path(name, owner.id),
        owner: owner.id,
        owner_name: owner.description.hostname.clone(),
        users: Vec::new(),
        may_be_empty: false,
        epoch: 0,
        moving: None,
        failure: None,
        interrupted: false,
        leftovers: Vec::new(),
        labels: labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        settings: Labels::new(),
        backups: None,
        backup_run: None,
        standbys: Vec::new(),
        is_leased: false,
        recovery: None,
        recovery_failure: None,
        has_own_labels: false,
        failovers: Vec::new(),
        inherited: None,
        folder: None,
        reboot: None,
        returned_at: None,
    }
}

/// The first failure of something that no operator has asked for.
pub fn failure(reason: &str) -> MoveFailure {
    MoveFailure { reason: reason.to_owned(), at: Timestamp(1), to: None, attempts: 1, requested: false }
}

/// A standby's report of a round that has failed.
pub fn failed_round(volume: &str, epoch: u64, error: &str) -> TransferReport {
    TransferReport { error: error.to_owned(), ..TransferReport::new(volume, epoch, TransferStage::Failed) }
}
