//! Lets managers that were restored from a backup adopt the moves, failovers and restores that happened after the
//! backup.
//!
//! A node opens a seal only when it gets an order with a later epoch. So if a node reports a seal that is not older
//! than the record's epoch, the node has taken the volume over in a history that these managers do not know.

use std::collections::BTreeMap;

use skep_proto::model::transfer::Leftover;
use skep_proto::model::{ClusterVolume, NodeId, TaskState};

use super::Round;
use crate::placement::mounts;
use crate::store::State;
use crate::volumes::group::{Data, hand_over};

pub(super) fn adopt(round: &mut Round<'_>) {
    let state = round.state;
    let mut latest: BTreeMap<&str, (u64, NodeId)> = BTreeMap::new();
    for node in state.nodes().values() {
        for (name, epoch) in node.description.volume_epochs.iter().filter(|(name, _)| node.description.has_volume(name))
        {
            let known = latest.entry(name).or_insert((*epoch, node.id));
            *known = (*epoch, node.id).max(*known);
        }
    }
    for (name, (taken, node)) in latest {
        // If each replica has its own copy, the report does not say which copy the node has taken over.
        let records = state.volumes_named(name);
        let [only] = &records[..] else { continue };
        let Some(record) = state.volumes().get(only.id).filter(|record| is_outdated(state, record, taken, node)) else {
            continue;
        };
        let epoch = round.epochs.after(taken);
        round.change(vec![record], |record| {
            record.leftovers.retain(|left| left.node != node);
            record.leftovers.push(Leftover { node: record.owner, epoch: taken, keep: true, has_diverged: true });
            record.moving = None;
            record.recovery = None;
            record.interrupted = true;
            hand_over(state, record, node, epoch, Data::Replaced);
        });
    }
}

/// Whether the record lacks the takeover by `node` at the epoch `taken`. A record that was created after the takeover
/// is an operator's choice, and stays. If a later task has run on the owner, both copies have new data, and only an
/// operator can choose.
fn is_outdated(state: &State, record: &ClusterVolume, taken: u64, node: NodeId) -> bool {
    let has_continued = || {
        let rows = state.nodes().reference(record.owner).into_iter().flat_map(|owner| state.rows_on_node(owner));
        rows.filter(|(_, row)| row.created_ms > taken && row.state >= TaskState::Starting)
            .any(|(_, row)| mounts::of_task(state, row).iter().any(|volume| volume.name == record.name()))
    };
    node != record.owner && taken >= record.epoch && taken > record.meta.created_at.0 && !has_continued()
}
