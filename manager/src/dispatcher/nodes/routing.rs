//! Which nodes subscribe to what, and how far they have applied it, as far as this manager knows. Pure.
//!
//! A task that is to stop first disappears from names, virtual addresses and published ports. Its withdrawal gets a
//! serial number, and waits for the nodes that subscribe to its service. The stop is sent when the last of them has
//! applied a later step of its session. A node counts as a subscriber until it has applied the set that ends the
//! subscription, also after its session has ended, because its rules stay in force.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use skep_proto::model::{NetworkId, NodeId, ServiceId, TaskId};

use crate::dispatcher::directory::Owner;
use crate::dispatcher::sharing::facts::{Fact, Facts};

/// Something whose changes a node is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Topic {
    /// A service with its endpoints, or the endpoints of plain containers.
    Endpoints(Owner),
    /// A network, and the services on it.
    Network(NetworkId),
    /// The records of all nodes.
    Nodes,
    /// The records of all services.
    Services,
}

#[derive(Debug, Default)]
pub struct Routing {
    nodes: HashMap<NodeId, NodeRoutes>,
    subscribers: HashMap<Topic, BTreeSet<NodeId>>,
    /// Ready nodes whose routes no manager knows. They come from one that is lost, and may lead to any task.
    unknown: HashSet<NodeId>,
    /// The next serial number.
    serial: u64,
    /// The tasks of each withdrawal, and for how many nodes it waits.
    withdrawals: HashMap<u64, (Vec<TaskId>, usize)>,
    /// For how many withdrawals and gateways a task waits; absent for none.
    holds: HashMap<TaskId, u32>,
    /// Tasks whose stop is held back.
    waiting: BTreeMap<TaskId, Released>,
    /// What of this other managers need.
    facts: Facts,
}

#[derive(Debug, Default)]
struct NodeRoutes {
    session: u64,
    /// Sets that were sent in the session, and that the node has applied.
    sets: u64,
    applied_sets: u64,
    topics: BTreeSet<Topic>,
    /// Topics that it has until it has applied the set with that number.
    leaving: BTreeMap<Topic, u64>,
    /// Withdrawals that wait for it, in ascending order.
    owed: VecDeque<u64>,
    /// Steps of its session that it has not applied, each with the number of sets that were sent until then.
    steps: VecDeque<(u64, Progress)>,
    applied: Progress,
    /// Withdrawn tasks on which its gateway still has requests.
    busy: Vec<TaskId>,
}

/// How much a step of a session contains.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Everything with a lower serial number.
    pub serial: u64,
    /// The index of the last set.
    pub index: u64,
}

/// A task whose stop may now be sent: its node and its position.
pub type Released = (NodeId, u32);

impl Topic {
    pub fn of_service(id: ServiceId) -> Self {
        Self::Endpoints(Some(id))
    }

    pub fn owner(self) -> Option<Owner> {
        if let Self::Endpoints(owner) = self { Some(owner) } else { None }
    }
}

impl Routing {
    pub fn new(ready: HashSet<NodeId>) -> Self {
        Self { unknown: ready, ..Self::default() }
    }

    /// A session begins. The node's former routes stay in force until it has applied the first set, which is complete.
    pub fn begin(&mut self, node: NodeId, session: u64) {
        let routes = self.nodes.entry(node).or_default();
        let topics = std::mem::take(&mut routes.topics).into_iter().chain(routes.leaving.keys().copied());
        routes.leaving = topics.map(|topic| (topic, 1)).collect();
        routes.session = session;
        routes.sets = 0;
        routes.applied_sets = 0;
        routes.steps.clear();
    }

    /// Changes the node's topics with its next set. `draining` are tasks that another manager may have sent it as
    /// serving.
    pub fn subscribe(
        &mut self,
        (node, session): (NodeId, u64),
        added: &[Topic],
        removed: &[Topic],
        draining: Vec<TaskId>,
    ) -> Vec<Released> {
        let Some(routes) = self.nodes.get_mut(&node).filter(|routes| routes.session == session) else {
            return Vec::new();
        };
        for topic in added {
            routes.topics.insert(*topic);
            routes.leaving.remove(topic);
            self.subscribers.entry(*topic).or_default().insert(node);
        }
        for topic in removed {
            routes.topics.remove(topic);
            routes.leaving.insert(*topic, routes.sets + 1);
        }
        self.withdraw_from(&[node], draining);
        self.learn(node)
    }

    pub fn subscribers(&self, topic: Topic) -> impl ExactSizeIterator<Item = NodeId> + '_ {
        self.subscribers.get(&topic).map(BTreeSet::iter).unwrap_or_default().copied()
    }

    /// The tasks must get no new connections.
    pub fn withdraw(&mut self, owner: Owner, tasks: Vec<TaskId>) {
        if !tasks.is_empty() {
            self.withdraw_from(&self.subscribers(Topic::Endpoints(owner)).collect::<Vec<_>>(), tasks);
        }
    }

    /// A step that begins now contains everything with a lower number.
    pub fn serial(&self) -> u64 {
        self.serial
    }

    /// Numbers a change that has just been published.
    pub fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial - 1
    }

    /// Records a step that began at `serial`. `index` is that of its set, which is about to be sent, if it has one.
    pub fn record_step(&mut self, (node, session): (NodeId, u64), serial: u64, index: Option<u64>) -> Vec<Released> {
        let Some(routes) = self.nodes.get_mut(&node).filter(|routes| routes.session == session) else {
            return Vec::new();
        };
        routes.sets += u64::from(index.is_some());
        match routes.steps.back_mut().filter(|(sets, _)| *sets == routes.sets) {
            Some((_, last)) => last.serial = serial,
            None => routes.steps.push_back((routes.sets, Progress { serial, index: index.unwrap_or_default() })),
        }
        self.advance(node)
    }

    /// The node has applied the first `sets` sets.
    pub fn applied(&mut self, (node, session): (NodeId, u64), sets: u64, busy: Vec<TaskId>) -> Vec<Released> {
        let Some(routes) = self.nodes.get_mut(&node).filter(|routes| routes.session == session) else {
            return Vec::new();
        };
        let was_applied = std::mem::replace(&mut routes.applied_sets, sets.min(routes.sets)) > 0;
        if !was_applied && routes.applied_sets > 0 {
            self.facts.remove_about(|earlier| Fact::Routes(node, earlier));
            self.facts.insert(Fact::Routes(node, session));
        }
        let idle = std::mem::replace(&mut routes.busy, busy.clone());
        idle.iter().for_each(|task| self.facts.remove(Fact::Busy(*task, node)));
        busy.iter().for_each(|task| self.facts.insert(Fact::Busy(*task, node)));
        self.hold(&busy);
        let mut released = self.advance(node);
        released.extend(self.release(idle));
        released
    }

    /// The node is lost, was removed or has another manager: no task waits for it here any longer.
    pub fn forget(&mut self, node: NodeId) -> Vec<Released> {
        let mut released = self.learn(node);
        if let Some(routes) = self.nodes.remove(&node) {
            routes.topics.into_iter().chain(routes.leaving.into_keys()).for_each(|topic| self.unsubscribe(node, topic));
            self.facts.remove_about(|session| Fact::Routes(node, session));
            routes.busy.iter().for_each(|task| self.facts.remove(Fact::Busy(*task, node)));
            released.extend(self.settle(routes.owed));
            released.extend(self.release(routes.busy));
        }
        released
    }

    /// What the node has applied; `None` before its first set from this manager.
    pub fn progress(&self, node: NodeId) -> Option<Progress> {
        self.nodes.get(&node).map(|routes| routes.applied).filter(|applied| *applied != Progress::default())
    }

    /// Whether the node has had a session here since it was last forgotten.
    pub fn has(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// No other manager knows the routes of this ready node any longer.
    pub fn miss(&mut self, node: NodeId) {
        if !self.has(node) {
            self.unknown.insert(node);
        }
    }

    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Whether a node may route to the task. If so, the position is returned as released when the last one has stopped.
    pub fn wait(&mut self, task: TaskId, node: NodeId, handle: u32) -> bool {
        let is_routed = self.holds.contains_key(&task) || !self.unknown.is_empty();
        if is_routed {
            self.waiting.insert(task, (node, handle));
        }
        is_routed
    }

    fn withdraw_from(&mut self, nodes: &[NodeId], tasks: Vec<TaskId>) {
        if nodes.is_empty() || tasks.is_empty() {
            return;
        }
        let serial = self.next_serial();
        for node in nodes {
            self.nodes.get_mut(node).expect("subscribers have routes").owed.push_back(serial);
        }
        self.hold(&tasks);
        self.withdrawals.insert(serial, (tasks, nodes.len()));
    }

    fn hold(&mut self, tasks: &[TaskId]) {
        for task in tasks {
            *self.holds.entry(*task).or_default() += 1;
            self.facts.insert(Fact::Held(*task));
        }
    }

    /// The node's routes are known, or no longer count.
    pub fn learn(&mut self, node: NodeId) -> Vec<Released> {
        if !(self.unknown.remove(&node) && self.unknown.is_empty()) {
            return Vec::new();
        }
        self.waiting.extract_if(.., |task, _| !self.holds.contains_key(task)).map(|(_, task)| task).collect()
    }

    /// Completes the steps whose sets the node has applied.
    fn advance(&mut self, node: NodeId) -> Vec<Released> {
        let Some(routes) = self.nodes.get_mut(&node) else { return Vec::new() };
        let done = routes.steps.partition_point(|(sets, _)| *sets <= routes.applied_sets);
        for (_, step) in routes.steps.drain(..done) {
            routes.applied = Progress { serial: step.serial, index: step.index.max(routes.applied.index) };
        }
        let left: Vec<_> = routes.leaving.extract_if(.., |_, set| *set <= routes.applied_sets).collect();
        let done = routes.owed.partition_point(|serial| *serial < routes.applied.serial);
        let settled: Vec<_> = routes.owed.drain(..done).collect();
        left.into_iter().for_each(|(topic, _)| self.unsubscribe(node, topic));
        self.settle(settled)
    }

    fn unsubscribe(&mut self, node: NodeId, topic: Topic) {
        if self.subscribers.get_mut(&topic).is_some_and(|nodes| nodes.remove(&node) && nodes.is_empty()) {
            self.subscribers.remove(&topic);
        }
    }

    /// These withdrawals wait for one node less.
    fn settle(&mut self, serials: impl IntoIterator<Item = u64>) -> Vec<Released> {
        let mut tasks = Vec::new();
        for serial in serials {
            let Some((_, nodes)) = self.withdrawals.get_mut(&serial) else { continue };
            *nodes -= 1;
            if *nodes == 0 {
                tasks.extend(self.withdrawals.remove(&serial).into_iter().flat_map(|(tasks, _)| tasks));
            }
        }
        self.release(tasks)
    }

    fn release(&mut self, tasks: Vec<TaskId>) -> Vec<Released> {
        let mut released = Vec::new();
        for task in tasks {
            let Some(holds) = self.holds.get_mut(&task) else { continue };
            *holds -= 1;
            if *holds == 0 {
                self.holds.remove(&task);
                self.facts.remove(Fact::Held(task));
                released.extend(self.waiting.remove(&task));
            }
        }
        released
    }
}

#[cfg(test)]
mod tests;
