//! Ranks the nodes that fit.
//!
//! Spread preferences take precedence. They form a tree of domains, one for each value of a label, and a task goes to
//! the branch with the fewest tasks of its service. Within a domain, a heap returns the best node first.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use skep_proto::model::Node;

/// The order of the fields is the ranking. The node is last, so that the order is total and deterministic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The number of recent failures of the spec's tasks on the node; zero if there are too few to count.
    pub failures: u32,
    /// The task mounts the daemon's socket, and the node is a worker, whose socket does not show the cluster.
    pub lacks_cluster_api: bool,
    /// The total weight of the pods near the node that the task's pod prefers to avoid.
    pub avoided: u32,
    /// Tasks of the service on the node.
    pub own: u32,
    /// Tasks of all services on the node.
    pub tasks: u32,
    pub node: u32,
}

/// The nodes that fit, arranged in domains.
#[derive(Debug)]
pub(crate) enum Domain {
    /// There are no further preferences.
    Nodes(BinaryHeap<Reverse<Key>>),
    /// One domain for each value of a preference, with the number of the service's tasks in it.
    Branches(Vec<(u32, Domain)>),
}

/// What a preference spreads tasks over. The prefix is case-insensitive, the label's name is not (swarmkit).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spread<'a> {
    /// The values of a label of nodes.
    NodeLabel(&'a str),
    /// The values of a label of daemons.
    EngineLabel(&'a str),
}

impl<'a> Spread<'a> {
    /// Reads `node.labels.zone`.
    pub fn parse(preference: &'a str) -> Option<Self> {
        let name = |prefix: &str| {
            let (head, name) = preference.split_at_checked(prefix.len())?;
            (head.eq_ignore_ascii_case(prefix) && !name.is_empty()).then_some(name)
        };
        name("node.labels.").map(Self::NodeLabel).or_else(|| name("engine.labels.").map(Self::EngineLabel))
    }
}

/// The value of a preference on a node. Nodes without the label form one domain.
pub fn value<'a>(preference: &str, node: &'a Node) -> &'a str {
    let (labels, name) = match Spread::parse(preference) {
        Some(Spread::NodeLabel(name)) => (&node.spec.annotations.labels, name),
        Some(Spread::EngineLabel(name)) => (&node.description.engine_labels, name),
        None => return "",
    };
    labels.get(name).map_or("", String::as_str)
}

impl Domain {
    /// Arranges the nodes by the values of the preferences, the outermost first. A preference is a column that
    /// contains, for each node, a small number for its value.
    pub(crate) fn of(keys: Vec<Key>, preferences: &[&[u32]]) -> Self {
        let Some((first, rest)) = preferences.split_first() else {
            return Self::Nodes(keys.into_iter().map(Reverse).collect());
        };
        let mut groups: Vec<Vec<Key>> = Vec::new();
        for key in keys {
            let value = first[key.node as usize] as usize;
            if groups.len() <= value {
                groups.resize_with(value + 1, Vec::new);
            }
            groups[value].push(key);
        }
        let branch = |keys: Vec<Key>| (keys.iter().map(|key| key.own).sum(), Self::of(keys, rest));
        Self::Branches(groups.into_iter().filter(|keys| !keys.is_empty()).map(branch).collect())
    }

    /// Takes the best node. `next_key` returns the node's key with the additional task; `None` if it cannot take
    /// another one.
    pub(crate) fn place(&mut self, next_key: &mut impl FnMut(Key) -> Option<Key>) -> Option<u32> {
        match self {
            Self::Nodes(heap) => {
                let mut best = heap.peek_mut()?;
                let Reverse(key) = *best;
                match next_key(key) {
                    Some(next) => *best = Reverse(next),
                    None => drop(PeekMut::pop(best)),
                }
                Some(key.node)
            }
            Self::Branches(branches) => {
                // Between domains with the same number of tasks, the better node decides.
                let rank = |(own, domain): &(u32, Self)| Some((*own, domain.best()?));
                let (_, best) = branches.iter().zip(0usize..).filter_map(|(b, at)| Some((rank(b)?, at))).min()?;
                let (own, domain) = &mut branches[best];
                let node = domain.place(next_key)?;
                *own += 1;
                Some(node)
            }
        }
    }

    /// The key of the best node.
    fn best(&self) -> Option<Key> {
        match self {
            Self::Nodes(heap) => heap.peek().map(|Reverse(key)| *key),
            Self::Branches(branches) => {
                branches.iter().filter_map(|(own, domain)| Some((*own, domain.best()?))).min().map(|(_, key)| key)
            }
        }
    }
}
