//! Chooses the nodes that keep standby copies.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::labels::LEAVE_VOLUMES_LABEL;
use skep_proto::model::protection::Protection;
use skep_proto::model::standby::Standby;
use skep_proto::model::transfer::TransferStage;
use skep_proto::model::{Availability, ClusterVolume, Node, NodeId, NodeState};

use super::{Round, check_node, working_owner};
use crate::placement::filter;
use crate::store::State;
use crate::volumes::group::{VolumeGroup, is_lost};

/// A standby that is down for this long is replaced. A reboot takes less time.
const ABSENCE: Duration = Duration::from_secs(600);
/// A standby whose rounds fail gets a successor once its copy is this much older than the interval.
const FAILING: Duration = Duration::from_secs(15);
/// The time that a standby has to catch up with an owner that has just returned.
const RECONNECTING: Duration = Duration::from_secs(20);
/// The time after which a new leader knows whether an owner that is recorded as ready is still up.
const NODES_KNOWN: Duration = Duration::from_secs(30);

/// Returns the records that have the same owner and standbys as `record`, sorted by name.
pub(super) fn members<'a>(state: &'a State, record: &'a ClusterVolume) -> Vec<&'a ClusterVolume> {
    let all = state.volumes().values().map(|other| &**other);
    let mut members: Vec<_> =
        all.filter(|other| other.owner == record.owner && other.standbys == record.standbys).collect();
    members.sort_by_key(|member| member.name());
    members
}

/// What volumes that are copied together need: the strictest of their labels.
pub(super) fn strictest(records: &[&ClusterVolume]) -> Protection {
    let asking = records.iter().map(|record| record.protection()).filter(|protection| protection.standbys > 0);
    let both = |mut first: Protection, other: Protection| {
        first.standbys = first.standbys.max(other.standbys);
        first.is_automatic |= other.is_automatic;
        first.interval = first.interval.min(other.interval);
        first.max_loss = first.max_loss.min(other.max_loss);
        first.capture.max_pause = first.capture.max_pause.min(other.capture.max_pause);
        first
    };
    asking.reduce(both).unwrap_or_default()
}

/// Returns the number of standbys that the labels require, plus the
/// [spare](skep_proto::model::volume::Inherited::has_spare) standby.
fn wanted(records: &[&ClusterVolume]) -> usize {
    let inherited: Vec<_> = records.iter().filter_map(|record| record.inherited.as_ref()).collect();
    let has_spare = !inherited.is_empty() && inherited.iter().all(|inherited| inherited.has_spare);
    strictest(records).standbys + usize::from(has_spare)
}

/// Gives the volumes of a group the standbys that they need.
pub(super) fn place<'a>(round: &mut Round<'a>, record: &'a ClusterVolume) -> Option<()> {
    let state = round.state;
    // After a move to its only standby, a volume has no standby, but still has its lease.
    if record.standbys.is_empty() && !record.is_leased && record.protection().standbys == 0 {
        return None;
    }
    let group = VolumeGroup::of(state, record);
    // Without its owner, a group keeps the copies that it has.
    let owner = working_owner(state, record).filter(|owner| check_node(owner).is_ok());
    let has_new_owner = record.standbys.iter().any(|standby| standby.epoch == 0);
    if group.records.iter().any(|record| record.is_busy()) || (owner.is_none() && !has_new_owner) {
        return None;
    }
    let protection = strictest(&group.records);
    let is_unique = group.records.iter().all(|record| super::is_unique(state, record));
    let before = group.records.iter().map(|record| &record.standbys).find(|standbys| !standbys.is_empty());
    let before = before.map_or(&[][..], Vec::as_slice);
    let nodes = match owner {
        Some(owner) => choose(round, &group, owner, before, if is_unique { wanted(&group.records) } else { 0 }),
        None => before.iter().map(|standby| standby.node).collect(),
    };
    let is_leased = protection.is_automatic && !nodes.is_empty();
    let is_same_group = !has_new_owner
        && group.records.iter().all(|member| member.standbys == before && member.is_leased == is_leased)
        && (before.is_empty() || members(state, record).len() == group.records.len());
    if is_same_group && nodes.iter().eq(before.iter().map(|standby| &standby.node)) {
        return None;
    }
    let kept = |node| before.iter().find(|standby| standby.node == node && is_same_group).copied();
    let standbys: Vec<Standby> =
        nodes.into_iter().map(|node| kept(node).unwrap_or_else(|| renew(&group, node, round.epochs.next()))).collect();
    let epoch = round.epochs.next();
    round.change(group.records, |record| {
        // The owner gets orders only for records with an epoch.
        record.standbys = standbys.clone();
        record.is_leased = is_leased;
        record.epoch = epoch;
    })
}

/// Returns the standby on `node` with a new epoch. Its copy stays valid, unless the data of a volume was replaced.
fn renew(group: &VolumeGroup<'_>, node: NodeId, epoch: u64) -> Standby {
    let before = group.records.iter().flat_map(|record| &record.standbys).filter(|standby| standby.node == node);
    let earliest = before.map(|standby| standby.valid_from().unwrap_or(epoch)).max().unwrap_or(epoch);
    Standby { earliest, ..Standby::new(node, epoch) }
}

/// Records which copies are within the allowed loss, for as long as the owner may be writing. After an outage of the
/// managers, the record shows whether an old copy lacks writes, or is old only because the owner was not running.
pub(super) fn judge_copies<'a>(round: &mut Round<'a>, record: &'a ClusterVolume) -> Option<()> {
    let state = round.state;
    let has_owner = state.nodes().get(record.owner).is_some_and(|owner| !is_lost(owner));
    if !(record.is_leased && has_owner) {
        return None;
    }
    let records = members(state, record);
    let first = records[0].name();
    let max_loss = strictest(&records).max_loss;
    let mut standbys = record.standbys.clone();
    for standby in &mut standbys {
        let node = state.nodes().get(standby.node).filter(|node| node.state == NodeState::Ready);
        let lag = node.and_then(|node| node.description.transfer(first, standby.epoch)?.lag);
        standby.is_current = lag.is_some_and(|lag| lag.bound <= max_loss)
            || (standby.is_current && !round.has_reached(round.leads_since.after(NODES_KNOWN)));
    }
    if standbys == record.standbys {
        return None;
    }
    round.change(records, |record| record.standbys.clone_from(&standbys))
}

/// Returns the sorted nodes of the standbys: the present standbys that stay, and new ones. A standby that is unsuitable
/// or behind stays until enough others have a current copy. Each standby gets at most one successor, because the fault
/// may be the owner's.
fn choose<'a>(
    round: &mut Round<'a>,
    group: &VolumeGroup<'a>,
    owner: &Node,
    before: &[Standby],
    wanted: usize,
) -> Vec<NodeId> {
    let state = round.state;
    let first = group.records.iter().map(|record| record.name()).min().unwrap_or_default();
    let protection = strictest(&group.records);
    let mut suitable = Vec::new();
    let mut behind = Vec::new();
    let mut others = Vec::new();
    let crowded = crowded(round, group, owner, before, wanted);
    for standby in before {
        let Some(node) = state.nodes().get(standby.node) else { continue };
        let report = node.description.transfer(first, standby.epoch);
        let has_copy = report.is_some_and(|report| report.stage == TransferStage::CaughtUp);
        let is_behind = report.is_some_and(|report| match report.stage {
            TransferStage::Failed => report.lag.is_none_or(|lag| lag.exceeds(protection.interval + FAILING)),
            _ => report.lag.is_some_and(|lag| lag.is_behind(&protection)),
        });
        let is_absent = is_lost(node) && round.has_reached(node.meta.updated_at.after(ABSENCE));
        let into = match is_behind {
            _ if is_absent || !suits(group, node) || crowded.contains(&node.id) => &mut others,
            true => &mut behind,
            false => &mut suitable,
        };
        into.push((!has_copy, node.id));
    }
    suitable.sort_unstable();
    let copies = suitable.iter().filter(|(lacks_copy, _)| !lacks_copy).count();
    if copies >= wanted {
        suitable.truncate(wanted);
        behind.clear();
    }
    others.sort_unstable();
    others.truncate(wanted.saturating_sub(copies));
    let mut nodes: Vec<NodeId> = suitable.iter().chain(&behind).chain(&others).map(|(_, node)| *node).collect();
    let may_succeed = behind.is_empty() || round.has_reached(owner.meta.updated_at.after(RECONNECTING));
    let present = suitable.len() + if may_succeed { behind.len().saturating_sub(wanted) } else { behind.len() };
    for _ in present..wanted {
        let Some(node) = best(round, group, owner, &nodes) else { break };
        nodes.push(node);
    }
    nodes.sort_unstable();
    nodes
}

/// Returns the standbys on which a failover would put a member beside a sibling, but only as many as other nodes can
/// replace.
fn crowded<'a>(
    round: &mut Round<'a>,
    group: &VolumeGroup<'a>,
    owner: &Node,
    before: &[Standby],
    wanted: usize,
) -> Vec<NodeId> {
    if before.is_empty() || group.pods().is_empty() {
        return Vec::new();
    }
    let state = round.state;
    let nearness = group.nearness(round.targets());
    let mut taken: Vec<_> = before.iter().map(|standby| standby.node).collect();
    let suitable = taken.iter().copied().filter(|id| state.nodes().get(*id).is_some_and(|node| suits(group, node)));
    let (mut crowded, mut apart): (Vec<_>, Vec<_>) = suitable.partition(|node| nearness.has_sibling(*node));
    while !crowded.is_empty() && apart.len() < wanted {
        let Some(node) = best(round, group, owner, &taken).filter(|node| !nearness.has_sibling(*node)) else { break };
        taken.push(node);
        apart.push(node);
    }
    crowded.split_off(wanted.saturating_sub(apart.len()).min(crowded.len()))
}

/// Whether the group's tasks may run on the node, now or after its reboot.
fn suits(group: &VolumeGroup<'_>, node: &Node) -> bool {
    let is_leaving = node.spec.availability == Availability::Drain
        && !node.spec.annotations.labels.contains_key(LEAVE_VOLUMES_LABEL);
    !is_leaving
        && group.services().all(|service| {
            filter::suits(node, &service.spec.task)
                && service.spec.storage.as_ref().is_none_or(|storage| storage.allows(node.id))
        })
}

/// Chooses a node for a standby among the nodes with room for the tasks. It prefers nodes far from the pods that the
/// tasks avoid, and then nodes with the fewest standbys. A manager that the quorum needs comes last: its loss would
/// take away both the leader and the standby, and nobody could grant a lease.
fn best<'a>(round: &mut Round<'a>, group: &VolumeGroup<'a>, owner: &Node, taken: &[NodeId]) -> Option<NodeId> {
    let state = round.state;
    let is_cleaning = |node: &Node| group.records.iter().flat_map(|r| &r.leftovers).any(|left| left.node == node.id);
    let able = state.nodes().values().filter(|node| {
        !taken.contains(&node.id)
            && node.spec.availability == Availability::Active
            // The files of a database may not suit another architecture.
            && node.description.platform == owner.description.platform
            && !node.is_shutting_down()
            && check_node(node).is_ok()
            && group.check_target(node).is_ok()
            && !is_cleaning(node)
    });
    let mut counts: BTreeMap<NodeId, usize> = able.map(|node| (node.id, 0)).collect();
    for standby in state.volumes().values().flat_map(|record| &record.standbys) {
        counts.entry(standby.node).and_modify(|count| *count += 1);
    }
    let managers: Vec<_> = state.managers().map(|manager| manager.id).collect();
    let is_vital = |node| managers.len() < 3 && managers.contains(&node);
    let nearness = group.nearness(round.targets());
    let mut by_count: BTreeMap<_, Vec<NodeId>> = BTreeMap::new();
    for (id, count) in counts {
        let rank = state.nodes().get(id).map(|node| nearness.rank(node));
        by_count.entry((is_vital(id), rank, count)).or_default().push(id);
    }
    by_count.into_values().find_map(|nodes| round.targets().best(&nodes, &group.tasks()).ok())
}
