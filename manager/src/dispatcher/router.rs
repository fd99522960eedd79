//! Publishes each directory, and marks its changes on the sessions that they concern.
//!
//! One lock covers publishing and the beginning of a session's step. So a step has exactly the marks of its directory,
//! and its subscriptions are in force for the next one.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use skep_core::assignments::TaskFacts;
use skep_proto::model::{NodeId, NodeState, TaskId, Timestamp};

use super::changes::{Changes, Touched};
use super::directory::{Directory, Key, Update};
use super::nodes::keys::{self, Keys};
use super::nodes::liveness::shortest_heartbeat;
use super::nodes::routing::{Released, Routing, Topic};
use super::session::assignments::AssignmentSet;
use super::session::derive;
use super::session::dirty::{Backlog, Delay, DirtyCell, DirtyKeys};
use super::session::subscriptions::SubscriptionChanges;
use super::sharing::facts::{Difference, Fact, Facts};
use super::sharing::others::Others;
use crate::store::State;

/// A node, and the number of its session.
pub type SessionId = (NodeId, u64);

pub struct ChangeRouter {
    directory: Arc<Directory>,
    cells: HashMap<NodeId, Arc<DirtyCell>>,
    backlog: Backlog,
    pub routing: Routing,
    pub keys: Keys,
    pub others: Others,
    /// The facts about sessions, readiness and keys.
    pub facts: Facts,
}

/// What a session compares with what it has sent.
pub struct SessionStep {
    pub directory: Arc<Directory>,
    pub dirty: DirtyKeys,
    pub subscriptions: SubscriptionChanges,
    /// See [`Routing::serial`].
    pub serial: u64,
}

impl ChangeRouter {
    pub fn new(directory: Directory, update: Update) -> Self {
        let nodes = directory.view.nodes().values();
        let routing = Routing::new(nodes.filter(|node| node.state == NodeState::Ready).map(|n| n.id).collect());
        let mut router = Self {
            directory: Arc::new(directory),
            cells: HashMap::new(),
            backlog: Backlog::default(),
            routing,
            keys: Keys::default(),
            others: Others::default(),
            facts: Facts::default(),
        };
        update.next_keys.into_iter().for_each(|(subject, next)| router.announce(subject, next));
        router
    }

    pub fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.directory)
    }

    pub fn sessions(&self) -> usize {
        self.cells.len()
    }

    /// All facts that are reported to other managers.
    pub fn facts(&self) -> [Facts; 2] {
        [self.facts.clone(), self.routing.facts().clone()]
    }

    /// Adds a session; it replaces an older one of the node.
    pub fn insert(&mut self, (node, session): SessionId) -> Arc<DirtyCell> {
        let cell = Arc::new(DirtyCell::new(&self.backlog));
        cell.mark(Delay::Urgent, |dirty| dirty.all = true);
        self.routing.begin(node, session);
        self.cells.insert(node, Arc::clone(&cell));
        cell
    }

    /// Removes a session, unless a newer one has replaced it.
    pub fn remove(&mut self, node: NodeId, cell: &Arc<DirtyCell>) {
        if self.cells.get(&node).is_some_and(|current| Arc::ptr_eq(current, cell)) {
            self.cells.remove(&node);
        }
    }

    pub fn begin_step(&mut self, session: SessionId, cell: &DirtyCell, assignments: &mut AssignmentSet) -> SessionStep {
        let directory = self.directory();
        let dirty = cell.take();
        let subscriptions = assignments.update_subscriptions(&directory, &dirty);
        let draining = if dirty.all {
            let resumed = subscriptions.added.iter().filter_map(|topic| topic.owner());
            resumed.flat_map(|owner| directory.draining(owner)).collect()
        } else {
            Vec::new()
        };
        let released = self.routing.subscribe(session, &subscriptions.added, &subscriptions.removed, draining);
        self.wake(released);
        SessionStep { directory, dirty, subscriptions, serial: self.routing.serial() }
    }

    /// See [`Routing::record_step`].
    pub fn record_step(&mut self, session: SessionId, serial: u64, index: Option<u64>) {
        let released = self.routing.record_step(session, serial, index);
        self.progressed(session.0, released);
    }

    /// See [`Routing::applied`].
    pub fn applied(&mut self, session: SessionId, sets: u64, busy: Vec<TaskId>) {
        let released = self.routing.applied(session, sets, busy);
        self.progressed(session.0, released);
    }

    /// Stops waiting for the node to withdraw its routes.
    pub fn forget(&mut self, node: NodeId) {
        let released = self.routing.forget(node);
        self.wake(released);
    }

    /// The node has another manager, which delivers the keys that it lacks.
    pub fn hand_over(&mut self, node: NodeId) {
        self.keys.subjects().for_each(|subject| self.facts.remove(Fact::Lacks(subject, node)));
    }

    /// The facts of another manager have changed.
    pub fn others_changed(&mut self, difference: &Difference) {
        for fact in difference.removed.iter().chain(&difference.added) {
            let Fact::Routes(node, _) = *fact else { continue };
            if self.others.has_routes(node) {
                let released = self.routing.learn(node);
                self.wake(released);
            } else if self.directory.view.nodes().get(node).is_some_and(|node| node.state == NodeState::Ready) {
                self.routing.miss(node);
            }
        }
        let released = self.others.take_released();
        self.wake(released);
        if !difference.is_empty() {
            self.check_keys();
        }
    }

    /// Whether a node of any manager may route to the task. If so, its position is marked when the last one has stopped.
    pub fn wait(&mut self, task: TaskId, node: NodeId, handle: u32) -> bool {
        let index = self.directory.view.row_at(handle).map_or(0, |row| row.version);
        self.routing.wait(task, node, handle) || self.others.wait(task, index, (node, handle))
    }

    /// Whether a gateway has reported requests on the task.
    pub fn is_busy(&self, task: TaskId) -> bool {
        self.routing.facts().is_busy(task) || self.others.is_busy(task)
    }

    /// See [`Keys::is_known`], for the nodes of all managers.
    pub fn is_key_known(&mut self, subject: NodeId, key: Key, now: Timestamp, down_counts: Duration) -> bool {
        let view = &*self.directory.view;
        if !self.others.have_delivered(subject, key, |node| keys::counts(view, node, now, down_counts)) {
            return false;
        }
        self.keys.applied_elsewhere(subject, |node, key| self.others.has_key(node, subject, key));
        self.keys.is_known(subject, &key, view, now, down_counts)
    }

    /// Has the nodes that change their key check whether the next one is known.
    pub fn check_keys(&self) {
        self.keys.subjects().for_each(|subject| self.mark_node(subject));
    }

    /// `changes` have led to `directory`, with the result `update`.
    pub fn publish(&mut self, directory: Directory, changes: &Changes, update: Update) {
        let before = std::mem::replace(&mut self.directory, Arc::new(directory));
        match changes {
            Changes::All => self.mark_all(Delay::Urgent, |dirty| dirty.all = true),
            Changes::Some(touched) => {
                self.mark_tasks(&before.view, touched);
                self.mark_objects(touched, &update);
            }
        }
        if shortest_heartbeat(before.view.nodes().len()) != shortest_heartbeat(self.directory.view.nodes().len()) {
            self.mark_all(Delay::Urgent, |dirty| dirty.cluster = true);
        }
        for (owner, withdrawn) in update.endpoints {
            self.mark_topic(Topic::Endpoints(owner), !withdrawn.is_empty(), |dirty| dirty.endpoints.extend([owner]));
            self.routing.withdraw(owner, withdrawn);
        }
        update.next_keys.into_iter().for_each(|(subject, next)| self.announce(subject, next));
    }

    fn mark_tasks(&self, before: &State, touched: &Touched) {
        for task in &touched.tasks {
            self.wake(task.old_node.filter(|node| task.new_node != Some(*node)).map(|node| (node, task.handle)));
            let Some(cell) = task.new_node.and_then(|node| self.cells.get(&node)) else { continue };
            let versions = TaskFacts::at(before, task.handle).zip(TaskFacts::at(&self.directory.view, task.handle));
            let is_echo = versions.is_some_and(|(old, new)| derive::is_echo(&old, &new));
            cell.mark(if is_echo { Delay::among(1) } else { Delay::Orders }, |dirty| dirty.own.extend([task.handle]));
        }
    }

    fn mark_objects(&self, touched: &Touched, update: &Update) {
        let view = &self.directory.view;
        let everybody = Delay::among(self.directory.peers.all.len());
        for &id in &touched.services {
            self.mark_topic(Topic::of_service(id), false, |dirty| dirty.services.extend([id]));
        }
        for (network, services) in &update.services_by_network {
            self.mark_topic(Topic::Network(*network), false, |dirty| dirty.services.extend(services));
        }
        if !touched.services.is_empty() {
            self.mark_topic(Topic::Services, false, |dirty| dirty.services.extend(&touched.services));
        }
        let mut common_networks = Vec::new();
        for &id in &touched.networks {
            self.mark_topic(Topic::Network(id), false, |dirty| dirty.networks.extend([id]));
            // A removed network may have been the routing mesh.
            if view.networks().get(id).is_none_or(|network| network.spec.ingress) {
                common_networks.push(id);
            }
        }
        if !touched.nodes.is_empty() {
            touched.nodes.iter().for_each(|node| self.mark_node(*node));
            for cell in self.routing.subscribers(Topic::Nodes).filter_map(|node| self.cells.get(&node)) {
                cell.mark(everybody, |dirty| dirty.nodes.extend(&touched.nodes));
            }
            // They may have been waiting for a node that has left.
            self.check_keys();
        }
        if !(update.common_services.is_empty() && update.common_nodes.is_empty() && common_networks.is_empty()) {
            self.mark_all(everybody, |dirty| {
                dirty.services.extend(&update.common_services);
                dirty.nodes.extend(&update.common_nodes);
                dirty.networks.extend(&common_networks);
            });
        }
        if touched.cluster || touched.volumes || touched.pod_documents || !touched.gateway_documents.is_empty() {
            self.mark_all(Delay::Urgent, |dirty| {
                dirty.cluster |= touched.cluster;
                dirty.volumes |= touched.volumes;
                dirty.pod_documents |= touched.pod_documents;
                dirty.gateway_documents.extend(&touched.gateway_documents);
            });
        }
    }

    /// The next key of `subject` waits for its peers, and for the nodes whose peers are unknown.
    fn announce(&mut self, subject: NodeId, next: Option<Key>) {
        self.facts.remove_about(|key| Fact::Announced(subject, key));
        self.facts.remove_about(|node| Fact::Lacks(subject, node));
        let Some(key) = next else { return self.keys.end(subject) };
        let Directory { view, peers, .. } = &*self.directory;
        let is_anchor = peers.anchors.contains_key(&subject);
        let nodes = view.nodes().values().map(|node| node.id);
        let mut missing: BTreeSet<NodeId> =
            nodes.filter(|id| is_anchor || self.routing.progress(*id).is_none()).collect();
        let topics = TaskFacts::on_node(view, subject).into_iter().map(|task| Topic::Endpoints(task.service));
        missing.extend(topics.chain([Topic::Nodes]).flat_map(|topic| self.routing.subscribers(topic)));
        let delay = Delay::among(missing.len());
        missing.iter().filter_map(|node| self.cells.get(node)).for_each(|cell| cell.mark(delay, |_| ()));
        self.facts.insert(Fact::Announced(subject, key));
        let own = missing.iter().filter(|node| **node != subject && self.routing.has(**node));
        own.for_each(|node| self.facts.insert(Fact::Lacks(subject, *node)));
        self.keys.announce(subject, key, self.routing.next_serial(), missing);
    }

    fn progressed(&mut self, node: NodeId, released: Vec<Released>) {
        self.wake(released);
        let serial = self.routing.progress(node).unwrap_or_default().serial;
        for subject in self.keys.applied(node, serial) {
            self.facts.remove(Fact::Lacks(subject, node));
            self.mark_node(subject);
        }
    }

    /// Marks tasks on the sessions of their nodes.
    fn wake(&self, tasks: impl IntoIterator<Item = Released>) {
        for (node, handle) in tasks {
            self.cells.get(&node).inspect(|cell| cell.mark(Delay::Orders, |dirty| dirty.own.extend([handle])));
        }
    }

    /// Marks a node's own record on its session.
    fn mark_node(&self, node: NodeId) {
        self.cells.get(&node).inspect(|cell| cell.mark(Delay::Urgent, |dirty| dirty.nodes.extend([node])));
    }

    fn mark_topic(&self, topic: Topic, is_urgent: bool, mark: impl Fn(&mut DirtyKeys)) {
        let nodes = self.routing.subscribers(topic);
        let delay = if is_urgent { Delay::Urgent } else { Delay::among(nodes.len()) };
        nodes.filter_map(|node| self.cells.get(&node)).for_each(|cell| cell.mark(delay, &mark));
    }

    fn mark_all(&self, delay: Delay, mark: impl Fn(&mut DirtyKeys)) {
        self.cells.values().for_each(|cell| cell.mark(delay, &mark));
    }
}
