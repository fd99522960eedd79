//! Whether silence means that a node is lost. Pure.
//!
//! While the messages of many nodes are late, the managers or the network are overloaded. Replacing the tasks of silent
//! nodes would add to that load and silence more of them.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use skep_proto::model::NodeId;
use tokio::time::Instant;

/// Late messages that mean congestion: one for each so many nodes, and at least [`MIN_LATE`].
const NODES_PER_LATE: usize = 20;
const MIN_LATE: usize = 8;
/// A node that is silent for this many of its timeouts is lost, also under congestion.
const MAX_TIMEOUTS: u32 = 10;

#[derive(Debug, Default)]
pub struct Congestion {
    /// The time of each node's last message, and its timeout.
    heard: HashMap<NodeId, (Instant, Duration)>,
    /// Until when each late message counts, in order of arrival.
    late: VecDeque<Instant>,
    ends: Option<Instant>,
}

impl Congestion {
    /// A message is late if it comes in the second half of the time that its node may be silent.
    pub fn heard(&mut self, node: NodeId, now: Instant, timeout: Duration) {
        let before = self.heard.insert(node, (now, timeout));
        if before.is_some_and(|(at, timeout)| now > at + timeout / 2) {
            self.late.drain(..self.late.partition_point(|until| *until <= now));
            self.late.push_back(now + timeout);
            if self.late.len() >= MIN_LATE.max(self.heard.len() / NODES_PER_LATE) {
                self.last_until(now + timeout);
            }
        }
    }

    /// Whether the node's next message is late, or it has sent none.
    pub fn is_late(&self, node: NodeId, now: Instant) -> bool {
        self.heard.get(&node).is_none_or(|(at, timeout)| now > *at + *timeout / 2)
    }

    /// Whether the node has missed two of its three heartbeats.
    pub fn is_overdue(&self, node: NodeId, now: Instant) -> bool {
        self.heard.get(&node).is_some_and(|(at, timeout)| now >= *at + *timeout * 2 / 3)
    }

    pub fn last_until(&mut self, until: Instant) {
        self.ends = self.ends.max(Some(until));
    }

    /// Until when the node does not count as down.
    pub fn excuses(&self, node: NodeId, now: Instant) -> Option<Instant> {
        let (at, timeout) = self.heard.get(&node)?;
        Some(self.ends?.min(*at + *timeout * MAX_TIMEOUTS)).filter(|until| now < *until)
    }

    pub fn forget(&mut self, node: NodeId) {
        self.heard.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(6);
    const SILENT: NodeId = NodeId(0);

    /// Of 1,000 nodes, `late` send a message every four seconds until `end`, and one is silent.
    fn excuse(late: u128, end: u64) -> Option<u64> {
        let start = Instant::now();
        let mut congestion = Congestion::default();
        let at = |seconds| start + Duration::from_secs(seconds);
        (0..1000).for_each(|node| congestion.heard(NodeId(node), start, TIMEOUT));
        for seconds in (2..=end).step_by(2) {
            let senders = (1..1000).filter(|node| *node > late || seconds % 4 == 0);
            senders.for_each(|node| congestion.heard(NodeId(node), at(seconds), TIMEOUT));
        }
        congestion.excuses(SILENT, at(end)).map(|until| (until - start).as_secs())
    }

    #[test]
    fn a_silent_node_is_excused_while_many_are_late_but_not_for_ever() {
        assert_eq!([excuse(0, 6), excuse(20, 20)], [None, None]);
        assert_eq!([excuse(50, 6), excuse(50, 56), excuse(50, 60)], [Some(10), Some(60), None]);
    }
}
