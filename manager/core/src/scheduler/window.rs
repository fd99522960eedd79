//! Back pressure: limits the number of tasks that are assigned, but that their nodes have not accepted yet. Pure.
//!
//! Sending a task to its node, and its endpoint to the other nodes, costs far more than placing it. Without a limit, a
//! burst of tasks would delay heartbeats and Raft until sessions break, which adds to the load. The limit also applies
//! per node, so an unresponsive node cannot block assignments to the others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use skep_proto::model::{TaskState, Timestamp};

use crate::store::{Change, Group, NodeRef, State, TaskRef};

/// The smallest window, in tasks.
pub(super) const MIN_SIZE: usize = 512;
/// Above its minimum, the window is the number of tasks that were accepted in this time. This time is longer than the
/// status `accepted` is held back, so the window grows until the cluster's capacity is the limit.
const TARGET_DELAY: Duration = Duration::from_secs(2);
/// One node may use at most `1 / SHARES` of the window.
const SHARES: usize = 3;
/// After this time a task no longer counts: its node may be lost.
pub(super) const EXPIRY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Tasks that are not accepted yet, with the time of their assignment.
    open: Vec<(TaskRef, Timestamp)>,
    /// How many tasks were accepted, and when that was observed.
    accepted: VecDeque<(usize, Timestamp)>,
}

/// What may be assigned now.
#[derive(Debug)]
pub(super) struct Room {
    pub tasks: usize,
    /// Nodes that have used up their share of the window.
    pub full: BTreeSet<NodeRef>,
}

impl Window {
    /// Returns what may be assigned now. There is no room until a quarter of the window is free, because each plan
    /// reads all nodes.
    pub(super) fn room(&mut self, state: &State, now: Timestamp) -> Room {
        let mut accepted = 0;
        self.open.retain(|(task, at)| {
            let reached = if now.since(*at) < EXPIRY { state.row(*task).map(|row| row.state) } else { None };
            accepted += usize::from(reached > Some(TaskState::Assigned));
            reached == Some(TaskState::Assigned)
        });
        if accepted > 0 {
            self.accepted.push_back((accepted, now));
        }
        self.accepted.retain(|(_, at)| now.since(*at) < TARGET_DELAY);
        let size = MIN_SIZE.max(self.accepted.iter().map(|(count, _)| count).sum());
        let mut by_node: BTreeMap<NodeRef, usize> = BTreeMap::new();
        self.open
            .iter()
            .filter_map(|(task, _)| state.row(*task)?.node)
            .for_each(|node| *by_node.entry(node).or_default() += 1);
        let share = size.div_ceil(SHARES);
        let used = by_node.values().map(|open| share.min(*open)).sum();
        Room {
            tasks: size.checked_sub(used).filter(|room| *room >= size / 4).unwrap_or_default(),
            full: by_node.into_iter().filter(|(_, open)| *open >= share).map(|(node, _)| node).collect(),
        }
    }

    pub(super) fn record(&mut self, groups: &[Group], now: Timestamp) {
        self.open.extend(assigned(groups).map(|task| (task, now)));
    }
}

impl Room {
    pub(super) fn unlimited() -> Self {
        Self { tasks: usize::MAX, full: BTreeSet::new() }
    }

    pub(super) fn admits(&self, group: &Group) -> bool {
        !group.changes.iter().any(|change| matches!(change, Change::Assign { node, .. } if self.full.contains(node)))
    }
}

pub(super) fn assigned(groups: &[Group]) -> impl Iterator<Item = TaskRef> + '_ {
    groups.iter().flat_map(|group| &group.changes).filter_map(|change| match change {
        Change::Assign { task, .. } => Some(*task),
        _ => None,
    })
}
