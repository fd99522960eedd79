//! The other managers that serve sessions, as they have reported last. Pure, and empty in a small cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use skep_proto::model::session::ManagerPeer;
use skep_proto::model::{NodeId, TaskId};

use super::facts::{Difference, Fact, Facts, Report};
use crate::dispatcher::directory::Key;
use crate::dispatcher::nodes::routing::Released;

/// By how many sessions a manager may exceed the one with the fewest before it redirects nodes.
const SURPLUS_SESSIONS: usize = 16;
/// It may also exceed that manager by this part of its sessions: a quarter.
const SURPLUS_DIVISOR: usize = 4;

#[derive(Debug, Default)]
pub struct Others {
    managers: BTreeMap<NodeId, Other>,
    /// Tasks whose stop waits for their nodes, each with the index of its withdrawal or a later one.
    waiting: BTreeMap<TaskId, (Released, u64)>,
}

#[derive(Debug)]
struct Other {
    address: SocketAddr,
    index: u64,
    facts: Facts,
    sessions: usize,
}

impl Others {
    /// Returns how the manager's facts have changed.
    pub fn receive(&mut self, from: &ManagerPeer, report: &Report) -> Difference {
        let new = || Other { address: from.address, index: 0, facts: Facts::default(), sessions: 0 };
        let other = self.managers.entry(from.node).or_insert_with(new);
        other.address = from.address;
        other.index = report.index;
        let before = other.facts.clone();
        if report.is_complete {
            other.facts = report.facts.added.iter().copied().collect();
        } else {
            report.facts.removed.iter().for_each(|fact| other.facts.remove(*fact));
            report.facts.added.iter().for_each(|fact| other.facts.insert(*fact));
        }
        let mut difference = Difference::default();
        difference.extend(&before, &other.facts);
        let sessions = |facts: &[Fact]| facts.iter().filter(|fact| matches!(fact, Fact::Session(..))).count();
        other.sessions = other.sessions + sessions(&difference.added) - sessions(&difference.removed);
        difference
    }

    /// The manager does not answer: its facts no longer hold.
    pub fn lose(&mut self, manager: NodeId) -> Difference {
        let removed = self.managers.remove(&manager).map(|other| other.facts.iter().collect());
        Difference { added: Vec::new(), removed: removed.unwrap_or_default() }
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.managers.values().map(|other| other.address).collect()
    }

    /// The manager with which the node has a session.
    pub fn manager_of(&self, node: NodeId) -> Option<SocketAddr> {
        self.managers.values().find(|other| other.facts.has_session(node)).map(|other| other.address)
    }

    /// The manager with which another daemon than `instance` has a session as this node.
    pub fn manager_of_rival(&self, node: NodeId, instance: u64) -> Option<SocketAddr> {
        let has_rival =
            |other: &&Other| other.facts.has_session(node) && !other.facts.has(Fact::Session(node, instance));
        self.managers.values().find(has_rival).map(|other| other.address)
    }

    /// The manager with the fewest sessions, if it has far fewer than `own`.
    pub fn less_loaded(&self, own: usize) -> Option<SocketAddr> {
        let least = self.managers.values().min_by_key(|other| other.sessions)?;
        (own > least.sessions + least.sessions / SURPLUS_DIVISOR + SURPLUS_SESSIONS).then_some(least.address)
    }

    pub fn has_session_at(&self, manager: NodeId, node: NodeId) -> bool {
        self.managers.get(&manager).is_some_and(|other| other.facts.has_session(node))
    }

    pub fn has_routes(&self, node: NodeId) -> bool {
        self.facts().any(|facts| facts.has_routes(node))
    }

    pub fn is_busy(&self, task: TaskId) -> bool {
        self.facts().any(|facts| facts.is_busy(task))
    }

    /// Whether one of their nodes may route to a task that was withdrawn at `index`. If so, [`Self::take_released`]
    /// returns it when the last one has stopped.
    pub fn wait(&mut self, task: TaskId, index: u64, place: Released) -> bool {
        let is_routed = may_route(&self.managers, task, index);
        if is_routed {
            self.waiting.insert(task, (place, index));
        }
        is_routed
    }

    pub fn take_released(&mut self) -> Vec<Released> {
        let released = self.waiting.extract_if(.., |task, (_, index)| !may_route(&self.managers, *task, *index));
        released.map(|(_, (place, _))| place).collect()
    }

    /// Whether one of them says that `node` has the next key of `subject`, or does not need it.
    pub fn has_key(&self, node: NodeId, subject: NodeId, key: Key) -> bool {
        self.facts().any(|facts| {
            facts.has(Fact::Announced(subject, key)) && facts.has_routes(node) && !facts.has(Fact::Lacks(subject, node))
        })
    }

    /// Whether all have published the next key of `subject`, and wait for no node that `counts`.
    pub fn have_delivered(&self, subject: NodeId, key: Key, counts: impl Fn(NodeId) -> bool) -> bool {
        let is_awaited = |fact| matches!(fact, Fact::Lacks(_, node) if counts(node));
        self.facts().all(|facts| {
            facts.has(Fact::Announced(subject, key)) && !facts.about(|node| Fact::Lacks(subject, node)).any(is_awaited)
        })
    }

    fn facts(&self) -> impl Iterator<Item = &Facts> {
        self.managers.values().map(|other| &other.facts)
    }
}

fn may_route(managers: &BTreeMap<NodeId, Other>, task: TaskId, index: u64) -> bool {
    managers.values().any(|other| other.index < index || other.facts.has(Fact::Held(task)))
}
