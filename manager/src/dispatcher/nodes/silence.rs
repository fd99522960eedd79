//! Whether the silence of a node means that it is lost. Pure.
//!
//! A node's deadline has passed. That may be the fault of the managers: they have just elected a leader, are overloaded,
//! or are cut off themselves. Or only the node's way to them has failed, and it is about to find another.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use skep_proto::model::NodeId;
use tokio::time::Instant;

use super::congestion::Congestion;
use super::liveness::{Deadlines, Return};
use crate::rpc::tunnel::Reach;

/// How long the leader suspects itself when most other nodes are silent.
const MOST_SILENT_SUSPICION: Duration = Duration::from_secs(60);
/// The same when all are silent.
const ALL_SILENT_SUSPICION: Duration = Duration::from_secs(300);
/// How long a daemon that has announced its restart may be away.
const RESTART: Duration = Duration::from_secs(60);

/// What the leader knows of its nodes' messages, for one term.
#[derive(Debug)]
pub struct Silence {
    pub deadlines: Deadlines,
    pub returning: Return,
    pub congestion: Congestion,
    /// Nodes that got more time after a probe. Each gets it once.
    reprieved: HashSet<NodeId>,
    /// Since when the leader doubts the silence of each node because of the others', or of its restart.
    suspected: HashMap<NodeId, Instant>,
    /// Nodes that [`Self::is_newly_overdue`] has reported.
    overdue: HashSet<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It keeps its tasks, and has a new deadline.
    Doubtful,
    Lost {
        host_answers: bool,
    },
}

/// Of the nodes that are not down, without the leader's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Census {
    pub silent: usize,
    pub all: usize,
}

impl Census {
    /// A single node may just have died.
    pub fn is_mostly_silent(self) -> bool {
        self.silent >= 2 && 2 * self.silent > self.all
    }
}

impl Silence {
    /// `pause` is that of [`Return`].
    pub fn new(pause: Duration) -> Self {
        Self {
            deadlines: Default::default(),
            returning: Return::new(pause),
            congestion: Default::default(),
            reprieved: Default::default(),
            suspected: Default::default(),
            overdue: Default::default(),
        }
    }

    pub fn heard(&mut self, node: NodeId, now: Instant, timeout: Duration) {
        self.returning.arrived(node, now);
        self.congestion.heard(node, now, timeout);
        self.deadlines.set(node, now + timeout);
        self.reprieved.remove(&node);
        self.suspected.remove(&node);
        self.overdue.remove(&node);
    }

    pub fn forget(&mut self, node: NodeId) {
        self.deadlines.remove(node);
        self.congestion.forget(node);
        self.reprieved.remove(&node);
        self.suspected.remove(&node);
        self.overdue.remove(&node);
    }

    /// Sets a new deadline if an election or congestion explains the node's silence.
    pub fn excuse(&mut self, node: NodeId, now: Instant) -> bool {
        let until = self.returning.excuses(node, now).max(self.congestion.excuses(node, now));
        until.inspect(|until| self.deadlines.set(node, *until)).is_some()
    }

    /// True once for each silence. Otherwise each of many lost nodes would cause a write for all the others.
    pub fn is_newly_overdue(&mut self, node: NodeId, now: Instant) -> bool {
        self.congestion.is_overdue(node, now) && self.overdue.insert(node)
    }

    pub fn census(&self, nodes: &[NodeId], now: Instant) -> Census {
        Census { silent: nodes.iter().filter(|node| self.congestion.is_late(**node, now)).count(), all: nodes.len() }
    }

    /// Judges a node that has no excuse, after a probe. A doubtful one gets `grace` more.
    pub fn judge(&mut self, node: NodeId, reach: Reach, census: Census, now: Instant, grace: Duration) -> Verdict {
        let limit = if census.silent == census.all { ALL_SILENT_SUSPICION } else { MOST_SILENT_SUSPICION };
        // A host that answers without its daemon shows that the fault is not the leader's.
        let suspects_itself = reach != Reach::Host
            && census.is_mostly_silent()
            && now < *self.suspected.entry(node).or_insert(now) + limit;
        if suspects_itself {
            // When the others return, this one gets time to follow.
            self.returning.expect(vec![node], now, now + grace);
        } else if reach != Reach::Daemon || !self.reprieved.insert(node) {
            self.forget(node);
            return Verdict::Lost { host_answers: reach != Reach::Nothing };
        }
        self.deadlines.set(node, now + grace);
        Verdict::Doubtful
    }

    /// Whether a node that has announced a restart of its daemon gets more time. If so, the next probe is due at `next`.
    pub fn awaits_restart(&mut self, node: NodeId, reach: Reach, now: Instant, next: Instant) -> bool {
        let waits = reach != Reach::Nothing && now < *self.suspected.entry(node).or_insert(now) + RESTART;
        if waits {
            self.deadlines.set(node, next);
        }
        waits
    }

    /// Judges the probe of a lost node whose host has answered so far: whether it still counts as answering. If so,
    /// the next probe is due at `next`.
    pub fn still_answers(&mut self, node: NodeId, reach: Reach, census: Census, next: Instant) -> bool {
        if reach != Reach::Nothing || census.is_mostly_silent() {
            self.reprieved.remove(&node);
        } else if !self.reprieved.insert(node) {
            self.forget(node);
            return false;
        }
        self.deadlines.set(node, next);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(11);

    /// For how many seconds a node is doubtful, and whether its host counts as answering then.
    fn doubt(reach: Reach, silent: usize, all: usize) -> (u64, bool) {
        let start = Instant::now();
        let mut silence = Silence::new(Duration::from_secs(5));
        let mut now = start;
        loop {
            match silence.judge(NodeId(1), reach, Census { silent, all }, now, GRACE) {
                Verdict::Doubtful => now = silence.deadlines.next().unwrap(),
                Verdict::Lost { host_answers } => return ((now - start).as_secs(), host_answers),
            }
        }
    }

    #[test]
    fn the_leader_suspects_itself_while_most_nodes_are_silent_but_not_for_ever() {
        let seconds = [(1, 1), (2, 4), (2, 3), (2, 2)].map(|(silent, all)| doubt(Reach::Nothing, silent, all).0);
        assert_eq!(seconds, [0, 0, 66, 308]);
    }

    #[test]
    fn a_daemon_that_answers_gets_more_time_once_and_a_host_without_one_gets_none() {
        assert_eq!([doubt(Reach::Daemon, 1, 3), doubt(Reach::Host, 3, 3)], [(11, true), (0, true)]);
    }

    #[test]
    fn a_host_no_longer_answers_after_two_probes_in_a_row_unless_the_leader_is_cut_off() {
        let mut silence = Silence::new(GRACE);
        let now = Instant::now();
        let probes =
            [(Reach::Nothing, 0), (Reach::Host, 0), (Reach::Nothing, 3), (Reach::Nothing, 0), (Reach::Nothing, 0)];
        let answers =
            probes.map(|(reach, silent)| silence.still_answers(NodeId(1), reach, Census { silent, all: 3 }, now));
        assert_eq!(answers, [true, true, true, true, false]);
    }
}
