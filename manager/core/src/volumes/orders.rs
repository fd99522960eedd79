//! What each node has to do about volumes.

use std::collections::BTreeMap;

use skep_proto::model::transfer::{AssignedVolume, MovePhase, TransferPeer, VolumeOrders, VolumeRole};
use skep_proto::model::{ClusterVolume, NodeId};

use super::group::VolumeGroup;
use super::protection;
use crate::placement::eviction::is_stopping;
use crate::store::State;

pub fn of_node(state: &State, node: NodeId) -> VolumeOrders {
    let mut orders = VolumeOrders { volumes: roles(state, node), ..VolumeOrders::default() };
    protection::orders::add(state, node, &mut orders);
    orders
}

/// Whether a change of the record may change the orders of a node.
pub fn is_sent(record: &ClusterVolume) -> bool {
    record.epoch > 0 || record.backups.is_some() || record.backup_run.is_some()
}

/// Returns the node's role for each volume, sorted by name. A node is sent nothing about a volume that has never been
/// moved, chosen or copied.
fn roles(state: &State, node: NodeId) -> Vec<AssignedVolume> {
    let mut all: BTreeMap<&str, AssignedVolume> = BTreeMap::new();
    for record in state.volumes().values().filter(|record| record.epoch > 0 && record.folder.is_none()) {
        // If each replica has its own record, a node may have two roles for one name. Owning a copy takes precedence
        // over cleaning up another copy.
        let new = of_record(state, record, node);
        let first = new.filter(|new| all.get(record.name()).is_none_or(|known| new.role < known.role));
        all.extend(first.map(|new| (record.name(), new)));
    }
    all.into_values().collect()
}

fn of_record(state: &State, record: &ClusterVolume, node: NodeId) -> Option<AssignedVolume> {
    let plain = |role, epoch| {
        let name = record.name().to_owned();
        AssignedVolume { name, epoch, role, peer: None, is_last: false, images: Vec::new() }
    };
    let with_peer = |role, peer: NodeId| {
        let peer = Some(TransferPeer { node: peer, index: state.nodes().get(peer)?.index });
        Some(AssignedVolume { peer, is_last: is_stopping(record), ..plain(role, record.epoch) })
    };
    match record.moving.as_ref().filter(|moving| moving.phase != MovePhase::Waiting) {
        Some(moving) if record.owner == node => with_peer(VolumeRole::Send, moving.to),
        Some(moving) if moving.to == node => {
            let images = VolumeGroup { state, records: vec![record] }.images();
            Some(AssignedVolume { images, ..with_peer(VolumeRole::Receive, record.owner)? })
        }
        None if record.owner == node
            && record.recovery.as_ref().is_some_and(|recovery| recovery.last_round.is_some()) =>
        {
            Some(plain(VolumeRole::Seal, record.epoch))
        }
        None if record.owner == node => Some(plain(VolumeRole::Own, record.epoch)),
        Some(_) | None => {
            let left = record.leftovers.iter().find(|left| left.node == node)?;
            let role = match (left.has_diverged, left.keep) {
                (true, _) => VolumeRole::SetAside,
                (false, true) => VolumeRole::Retire,
                (false, false) => VolumeRole::Discard,
            };
            Some(plain(role, left.epoch))
        }
    }
}
