//! The score of a placement, and the steps that leave the best one.
//!
//! Among the placements that satisfy the filters, the better one has, in this order:
//!
//! 1. a service's tasks more evenly in the *domains* of each spread preference, such as zones, the outermost first;
//! 2. its tasks more evenly on the nodes;
//! 3. the [load](super::columns::Columns::load) of all services more evenly on the nodes.
//!
//! The score counts the tasks on all nodes, also on those that take no further one, and no task that is about to end.
//! So a new task goes where its *crowding*, the number of its service's tasks at each of these levels, is lowest
//! ([`Domain`]), and a service that shrinks gives up the task with the highest ([`removal_order`]). A move is both.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};

use skep_proto::model::Node;

use super::service_tasks::NodeTasks;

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
    /// Other services run beside this one, and none of their tasks is on the node.
    pub lacks_followers: bool,
    /// The load of the node with the task. It is negated for a service that packs.
    pub load: i64,
    pub node: u32,
}

/// The best node of a domain. The order of the fields is the ranking.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Choice {
    /// A node on which the task keeps failing is no gain for any zone.
    is_faulty: bool,
    /// The service's tasks in each domain around the node, the outermost first.
    pub in_domains: Vec<u32>,
    pub key: Key,
}

/// The nodes that fit, arranged in domains.
#[derive(Debug)]
pub(crate) enum Domain {
    /// There are no further preferences.
    Nodes(BinaryHeap<Reverse<Key>>),
    /// One for each value of a preference.
    Branches(Vec<Branch>),
}

#[derive(Debug)]
pub(crate) struct Branch {
    /// The service's tasks in it.
    tasks: u32,
    domain: Domain,
}

/// A slot that a shrinking service may give up.
pub(crate) struct Replica<'a> {
    pub slot: u32,
    pub is_running: bool,
    pub node: Option<&'a Node>,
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
    /// contains, for each node, a small number for its value. `present` has the service's tasks on all nodes.
    pub(crate) fn of(keys: Vec<Key>, preferences: &[&[u32]], present: &[NodeTasks]) -> Self {
        let Some((first, rest)) = preferences.split_first() else {
            return Self::Nodes(keys.into_iter().map(Reverse).collect());
        };
        let mut groups = BTreeMap::<u32, (Vec<Key>, Vec<NodeTasks>)>::new();
        for key in keys {
            groups.entry(first[key.node as usize]).or_default().0.push(key);
        }
        for own in present {
            if let Some((_, inside)) = first.get(own.node as usize).and_then(|value| groups.get_mut(value)) {
                inside.push(*own);
            }
        }
        let branch = |(keys, inside): (Vec<Key>, Vec<NodeTasks>)| Branch {
            tasks: inside.iter().map(|own| own.tasks).sum(),
            domain: Self::of(keys, rest, &inside),
        };
        Self::Branches(groups.into_values().map(branch).collect())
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
                let choices = branches.iter_mut().filter_map(|branch| Some((branch.best()?, branch)));
                let (_, branch) = choices.min_by(|(one, _), (other, _)| one.cmp(other))?;
                let node = branch.domain.place(next_key)?;
                branch.tasks += 1;
                Some(node)
            }
        }
    }

    pub(crate) fn best(&self) -> Option<Choice> {
        match self {
            Self::Nodes(heap) => heap.peek().map(|Reverse(key)| Choice {
                is_faulty: key.failures > 0,
                in_domains: Vec::new(),
                key: *key,
            }),
            Self::Branches(branches) => branches.iter().filter_map(Branch::best).min(),
        }
    }
}

impl Branch {
    fn best(&self) -> Option<Choice> {
        let mut choice = self.domain.best()?;
        choice.in_domains.insert(0, self.tasks);
        Some(choice)
    }
}

impl Choice {
    pub(crate) fn crowding(&self) -> Vec<u32> {
        [&self.in_domains[..], &[self.key.own]].concat()
    }
}

/// The crowding of a task on `node`, where `present` has the other tasks of its service.
pub(crate) fn crowding(node: u32, preferences: &[&[u32]], present: &[NodeTasks]) -> Vec<u32> {
    let mut near = present.to_vec();
    let mut counts = Vec::new();
    for values in preferences {
        near.retain(|other| values.get(other.node as usize) == values.get(node as usize));
        counts.push(near.iter().map(|other| other.tasks).sum());
    }
    counts.push(near.iter().filter(|other| other.node == node).map(|own| own.tasks).sum());
    counts
}

/// The slots in the order in which a service gives them up: those without a running task, then always the most crowded
/// one that is left, and of equal ones that with the highest number.
pub(crate) fn removal_order(replicas: &[Replica<'_>], preferences: &[String]) -> Vec<u32> {
    /// The order of the fields is the order of removal.
    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    struct Turn {
        is_running: bool,
        /// At each level so far, the tasks that are left when its turn comes.
        left: Reverse<Vec<usize>>,
        slot: Reverse<u32>,
        /// Its domains and then its node. It is empty without a node.
        path: Vec<String>,
    }
    let turn = |replica: &Replica<'_>| {
        let path = replica.node.iter().flat_map(|node| {
            let domains = preferences.iter().map(|preference| value(preference, node).to_owned());
            domains.chain([node.id.to_string()])
        });
        let path = path.collect();
        Turn { is_running: replica.is_running, left: Reverse(Vec::new()), slot: Reverse(replica.slot), path }
    };
    let mut turns: Vec<_> = replicas.iter().map(turn).collect();
    // The order within each node decides that within each domain, and so on outwards.
    for depth in (1..=preferences.len() + 1).rev() {
        turns.sort_unstable();
        let mut later = BTreeMap::new();
        for turn in turns.iter_mut().rev() {
            let Some(place) = turn.path.get(..depth) else { continue };
            let count: &mut usize = later.entry(place.to_vec()).or_default();
            *count += 1;
            turn.left.0.insert(0, *count);
        }
    }
    turns.sort_unstable();
    turns.into_iter().map(|turn| turn.slot.0).collect()
}
