//! When each node counts as down unless it sends a message. Pure.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use skep_proto::model::NodeId;
use tokio::time::Instant;

/// Heartbeats a second from all nodes together.
const HEARTBEAT_RATE: usize = 1000;
/// Agents accept no longer period.
const LONGEST_HEARTBEAT: usize = 60;

/// The period that keeps the total rate of heartbeats. It has whole seconds, because each change is sent to all nodes.
pub fn shortest_heartbeat(nodes: usize) -> Duration {
    let seconds = if nodes > HEARTBEAT_RATE { nodes.div_ceil(HEARTBEAT_RATE) } else { 0 };
    Duration::from_secs(seconds.min(LONGEST_HEARTBEAT) as u64)
}

/// The time in which nodes connect again, after a change of leader or the loss of their manager. That takes longer for
/// many nodes, so each one that returns extends it.
#[derive(Debug)]
pub struct Return {
    /// Whether each node has arrived. While the others connect, its messages may be late too.
    nodes: HashMap<NodeId, bool>,
    ends: Option<Instant>,
    last_arrival: Option<Instant>,
    /// How long the leader waits for the next node.
    pause: Duration,
}

impl Return {
    pub fn new(pause: Duration) -> Self {
        Self { nodes: HashMap::new(), ends: None, last_arrival: None, pause }
    }

    pub fn expect(&mut self, nodes: Vec<NodeId>, now: Instant, until: Instant) {
        self.end_if_over(now);
        self.nodes.extend(nodes.into_iter().map(|node| (node, false)));
        self.ends = self.ends.max(Some(until));
    }

    pub fn arrived(&mut self, node: NodeId, now: Instant) {
        self.end_if_over(now);
        if self.nodes.get_mut(&node).is_some_and(|has_arrived| !std::mem::replace(has_arrived, true)) {
            self.ends = self.ends.max(Some(now + self.pause));
            self.last_arrival = Some(now);
        }
    }

    /// Whether the node is awaited, and no other has arrived since `since`.
    pub fn is_straggler(&self, node: NodeId, since: Instant) -> bool {
        self.nodes.get(&node) == Some(&false) && self.last_arrival.is_some_and(|last| last < since)
    }

    /// Until when the node does not count as down.
    pub fn excuses(&self, node: NodeId, now: Instant) -> Option<Instant> {
        self.ends.filter(|ends| now < *ends && self.nodes.contains_key(&node))
    }

    fn end_if_over(&mut self, now: Instant) {
        if self.ends.take_if(|ends| *ends <= now).is_some() {
            self.nodes = HashMap::new();
        }
    }
}

#[derive(Debug, Default)]
pub struct Deadlines {
    by_node: HashMap<NodeId, Instant>,
    by_time: BTreeSet<(Instant, NodeId)>,
}

impl Deadlines {
    /// `node` counts as alive until `until`.
    pub fn set(&mut self, node: NodeId, until: Instant) {
        self.remove(node);
        self.by_node.insert(node, until);
        self.by_time.insert((until, node));
    }

    /// Sets a deadline for a node that has none.
    pub fn set_if_absent(&mut self, node: NodeId, until: Instant) {
        if !self.has(node) {
            self.set(node, until);
        }
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.by_node.contains_key(&node)
    }

    pub fn remove(&mut self, node: NodeId) {
        if let Some(until) = self.by_node.remove(&node) {
            self.by_time.remove(&(until, node));
        }
    }

    pub fn next(&self) -> Option<Instant> {
        self.by_time.first().map(|(until, _)| *until)
    }

    /// Removes and returns the nodes whose deadline is not after `now`, the earliest deadline first.
    pub fn take_expired(&mut self, now: Instant) -> Vec<NodeId> {
        let mut expired = Vec::new();
        while let Some((until, node)) = self.by_time.first().copied().filter(|(until, _)| *until <= now) {
            self.by_time.remove(&(until, node));
            self.by_node.remove(&node);
            expired.push(node);
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_returns_once() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut nodes = Return::new(Duration::from_secs(5));
        nodes.expect([1, 2, 3].map(NodeId).into(), at(0), at(11));
        nodes.arrived(NodeId(1), at(1));
        assert_eq!([1, 3, 4].map(|id| nodes.excuses(NodeId(id), at(1))), [Some(at(11)), Some(at(11)), None]);
        nodes.arrived(NodeId(2), at(10));
        nodes.arrived(NodeId(1), at(14));
        nodes.arrived(NodeId(4), at(14));
        assert_eq!(nodes.excuses(NodeId(3), at(14)), Some(at(15)), "one that returned before, or is new, adds nothing");
        nodes.arrived(NodeId(3), at(15));
        assert_eq!(nodes.excuses(NodeId(3), at(15)), None, "it is over");
        nodes.expect(vec![NodeId(1)], at(20), at(31));
        assert_eq!([1, 3].map(|id| nodes.excuses(NodeId(id), at(20))), [Some(at(31)), None]);
    }

    #[test]
    fn a_node_expires_at_its_last_deadline_and_once() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut deadlines = Deadlines::default();
        deadlines.set(NodeId(1), at(6));
        deadlines.set(NodeId(2), at(5));
        deadlines.set(NodeId(1), at(8));
        deadlines.set_if_absent(NodeId(2), at(100));
        deadlines.set(NodeId(3), at(1));
        deadlines.remove(NodeId(3));
        assert_eq!(deadlines.next(), Some(at(5)));
        assert_eq!(deadlines.take_expired(at(7)), [NodeId(2)]);
        assert_eq!(deadlines.take_expired(at(8)), [NodeId(1)]);
        assert_eq!((deadlines.next(), deadlines.take_expired(at(1000))), (None, vec![]));
    }
}
