//! What a manager reports to the others about its nodes. Pure.

use imbl::OrdSet;
use skep_proto::model::traffic::Usage;
use skep_proto::model::{NodeId, TaskId};

use crate::dispatcher::directory::Key;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fact {
    /// The node has an open session, from the daemon with that instance number.
    Session(NodeId, u64),
    /// The node has applied a set of that session. So this manager knows its routes, also after the session has ended.
    Routes(NodeId, u64),
    /// A node may still route to the task.
    Held(TaskId),
    /// The node's gateway has requests on the task.
    Busy(TaskId, NodeId),
    /// The node's task accepts no new connections.
    Unready(NodeId, TaskId),
    /// The node's next key has been published.
    Announced(NodeId, Key),
    /// The second node has not applied the next key of the first.
    Lacks(NodeId, NodeId),
}

/// A set of facts. A copy shares its content, and two copies are compared in the time of their differences.
#[derive(Debug, Clone, Default)]
pub struct Facts(OrdSet<Fact>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Difference {
    pub added: Vec<Fact>,
    pub removed: Vec<Fact>,
}

/// One manager's answer to another.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Report {
    pub number: u64,
    /// All facts are added: the difference is not from the report before.
    pub is_complete: bool,
    /// The index of the directory that the facts refer to.
    pub index: u64,
    pub facts: Difference,
    pub for_leader: ForLeader,
}

/// What only the leader uses.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ForLeader {
    /// Nodes that have sent a message.
    pub heard: OrdSet<NodeId>,
    pub usage: Vec<(NodeId, Usage)>,
}

impl Facts {
    pub fn has(&self, fact: Fact) -> bool {
        self.0.contains(&fact)
    }

    pub fn insert(&mut self, fact: Fact) {
        self.0.insert(fact);
    }

    pub fn remove(&mut self, fact: Fact) {
        self.0.remove(&fact);
    }

    pub fn iter(&self) -> impl Iterator<Item = Fact> + '_ {
        self.0.iter().copied()
    }

    /// The facts of one kind about one subject. `fact` makes such a fact from any second value.
    pub fn about<T: Bounded, F: Fn(T) -> Fact>(&self, fact: F) -> impl Iterator<Item = Fact> + use<'_, T, F> {
        self.0.range(fact(T::MIN)..=fact(T::MAX)).copied()
    }

    /// Removes the facts of [`Self::about`], and returns them.
    pub fn remove_about<T: Bounded>(&mut self, fact: impl Fn(T) -> Fact) -> Vec<Fact> {
        let found: Vec<_> = self.about(fact).collect();
        found.iter().for_each(|fact| self.remove(*fact));
        found
    }

    pub fn has_session(&self, node: NodeId) -> bool {
        self.about(|instance| Fact::Session(node, instance)).next().is_some()
    }

    pub fn has_routes(&self, node: NodeId) -> bool {
        self.about(|session| Fact::Routes(node, session)).next().is_some()
    }

    pub fn is_busy(&self, task: TaskId) -> bool {
        self.about(|node| Fact::Busy(task, node)).next().is_some()
    }
}

impl FromIterator<Fact> for Facts {
    fn from_iter<I: IntoIterator<Item = Fact>>(facts: I) -> Self {
        Self(facts.into_iter().collect())
    }
}

impl Difference {
    /// Adds what leads from `old` to `new`.
    pub fn extend(&mut self, old: &Facts, new: &Facts) {
        for item in old.0.diff(&new.0) {
            match item {
                imbl::ordset::DiffItem::Add(fact) => self.added.push(*fact),
                imbl::ordset::DiffItem::Remove(fact) => self.removed.push(*fact),
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }
}

/// The second value of a fact.
pub trait Bounded {
    const MIN: Self;
    const MAX: Self;
}

impl Bounded for u64 {
    const MIN: Self = 0;
    const MAX: Self = u64::MAX;
}

impl Bounded for NodeId {
    const MIN: Self = Self(0);
    const MAX: Self = Self(u128::MAX);
}

impl Bounded for TaskId {
    const MIN: Self = Self(0);
    const MAX: Self = Self(u128::MAX);
}

impl Bounded for Key {
    const MIN: Self = [0; 32];
    const MAX: Self = [u8::MAX; 32];
}
