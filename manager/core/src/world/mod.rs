//! A cluster in memory for tests: the real store, the leader's planners, and a clock that the test moves. Its agents
//! act at once, unless the test brings its own.
//!
//! A test changes the cluster, and calls [`World::settle`]. That runs the planners, the agents and the planners of
//! stacks in rounds, until none of them has anything left to do. [`World::react`] plans only the keys that are due, as
//! the leader does, and runs no agent.
//!
//! Guarantees:
//! - Ids come from a counter and a seeded generator, so a test takes the same course each time.
//! - Every entry is encoded and decoded before it is applied, as in the log.
//! - Planners that never settle cause a panic, and not an endless loop.
#![allow(clippy::unwrap_used, reason = "only tests use it")]

mod planners;
pub mod pods;
pub mod sample;
mod stacks;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use skep_proto::model::cluster::{JoinTokens, RootCa};
use skep_proto::model::container::Driver;
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::service::{Endpoint, EndpointSpec};
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{
    Annotations, Availability, Cluster, ClusterId, ClusterSpec, ContainerSpec, Meta, Network, NetworkId, NetworkSpec,
    Node, NodeDescription, NodeId, NodeRole, NodeSpec, NodeState, Service, ServiceId, ServiceMode, ServiceSpec, Task,
    TaskSpec, TaskState, Timestamp,
};

use self::planners::Planners;
use crate::allocator::Allocator;
use crate::stacks::StackPlanner;
use crate::store::{Change, Entry, Group, Outcome, State, Touched, snapshot};

/// Rounds after which planning counts as endless.
const MAX_ROUNDS: usize = 200;

type Follower = Box<dyn FnMut(u64, &[u8]) + Send>;

pub struct World {
    state: Arc<State>,
    pub now: Timestamp,
    /// How long the leader's grants may still be in use.
    pub lease_wait: Duration,
    /// The names of planners that the test runs itself, or not at all.
    pub paused: Vec<&'static str>,
    pub stack_planners: Vec<Arc<dyn StackPlanner>>,
    /// Every entry so far, with its index.
    pub log: Vec<(u64, Bytes)>,
    /// Whether agents bring tasks to their desired state at once.
    pub agents_run: bool,
    rng: StdRng,
    ids: u128,
    planners: Planners,
    /// What the planners have not been shown yet.
    touched: Vec<Touched>,
    stacks: stacks::Survey,
    /// The protector's copy of [`Self::lease_wait`].
    shared_lease_wait: Arc<Mutex<Duration>>,
    /// An allocator that keeps its backlog. Its plans are compared with the plans of a new leader's allocator.
    allocator: Allocator,
    follower: Option<Follower>,
}

impl Default for World {
    fn default() -> Self {
        Self::new()
    }
}

impl World {
    /// A cluster without nodes.
    pub fn new() -> Self {
        let mut world = Self::of(Arc::default(), Timestamp(1_000_000));
        let cluster = Cluster {
            id: ClusterId(1),
            meta: Meta::default(),
            spec: ClusterSpec::default(),
            root_ca: RootCa { certificates: String::new(), key: String::new() },
            join_tokens: JoinTokens::default(),
            address_pools: vec!["10.0.0.0/8".parse().unwrap()],
            subnet_size: 24,
            data_path_port: 4789,
            format: 1,
            unlock: None,
            rotation: None,
            ingress_removed: false,
            backup_targets: Vec::new(),
            state_backups: None,
            gateway: None,
            infra: None,
        };
        world.apply(Change::create(&cluster));
        world
    }

    fn of(state: Arc<State>, now: Timestamp) -> Self {
        let shared_lease_wait = Arc::default();
        Self {
            // A copy must not draw the ids of its original again.
            rng: StdRng::seed_from_u64(7 + state.index()),
            ids: u128::from(state.index()) + 1,
            state,
            now,
            lease_wait: Duration::ZERO,
            paused: Vec::new(),
            stack_planners: Vec::new(),
            log: Vec::new(),
            agents_run: true,
            planners: Planners::new(Arc::clone(&shared_lease_wait)),
            touched: Vec::new(),
            stacks: stacks::Survey::default(),
            shared_lease_wait,
            allocator: Allocator::default(),
            follower: None,
        }
    }

    /// The same cluster under a new leader, which has only the state.
    #[must_use]
    pub fn under_new_leader(&self) -> Self {
        let paused = self.paused.clone();
        let stack_planners = self.stack_planners.clone();
        Self { paused, stack_planners, agents_run: self.agents_run, ..Self::of(self.view(), self.now) }
    }

    /// Adds a manager with the current version of skep, which takes no tasks.
    #[must_use]
    pub fn with_manager(mut self) -> Self {
        self.add_node("manager", |node| {
            node.manager = Some(ManagerMembership { raft_id: 1, address: ([10, 0, 0, 1], 2377).into() });
            node.description.cluster_version = CLUSTER_VERSION;
            node.spec.availability = Availability::Drain;
        });
        self
    }

    /// `count` ready nodes, named n1, n2, …
    #[must_use]
    pub fn nodes(mut self, count: usize) -> Self {
        for n in 1..=count {
            self.add_node(&format!("n{n}"), |_| {});
        }
        self
    }

    pub fn add_node(&mut self, name: &str, change: impl FnOnce(&mut Node)) -> NodeId {
        let mut node = Node {
            id: NodeId(self.next_id()),
            meta: Meta::default(),
            spec: NodeSpec {
                annotations: Annotations::default(),
                role: NodeRole::Worker,
                availability: Availability::Active,
            },
            index: 0,
            description: NodeDescription {
                hostname: name.into(),
                nano_cpus: 4_000_000_000,
                memory: 8 << 30,
                ..NodeDescription::default()
            },
            state: NodeState::Ready,
            message: String::new(),
            address: None,
            manager: None,
        };
        change(&mut node);
        self.apply(Change::create(&node));
        node.id
    }

    pub fn add_network(&mut self, name: &str) -> NetworkId {
        self.add_network_with(name, |_| {})
    }

    pub fn add_network_with(&mut self, name: &str, change: impl FnOnce(&mut NetworkSpec)) -> NetworkId {
        let mut spec = NetworkSpec {
            annotations: Annotations { name: name.into(), ..Annotations::default() },
            driver: Driver { name: "overlay".into(), ..Driver::default() },
            ..NetworkSpec::default()
        };
        change(&mut spec);
        let id = NetworkId(self.next_id());
        let network =
            Network { id, meta: Meta::default(), spec, vni: None, subnets: Vec::new(), pending_delete: false };
        self.apply(Change::create(&network));
        id
    }

    pub fn add_service(&mut self, name: &str, mode: ServiceMode, change: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
        let container = ContainerSpec { image: "image".into(), ..ContainerSpec::default() };
        let mut spec = ServiceSpec {
            annotations: Annotations { name: name.into(), ..Annotations::default() },
            task: TaskSpec { containers: vec![container], ..TaskSpec::default() },
            mode,
            update: None,
            rollback: None,
            endpoint: Some(EndpointSpec::default()),
            order: None,
            storage: None,
        };
        change(&mut spec);
        let service = Service {
            id: ServiceId(self.next_id()),
            meta: Meta::default(),
            spec,
            spec_version: 0,
            previous: None,
            endpoint: Endpoint::default(),
            update_status: None,
            pending_delete: false,
            runs: None,
            canary: None,
            decision: None,
            clearance: None,
        };
        self.apply(Change::create(&service));
        service.id
    }

    pub fn update_service(&mut self, id: ServiceId, change: impl FnOnce(&mut Service)) {
        let mut service = (**self.view().services().get(id).unwrap()).clone();
        change(&mut service);
        self.apply(Change::update(&service));
    }

    pub fn update_cluster(&mut self, change: impl FnOnce(&mut Cluster)) {
        let mut cluster = (**self.view().cluster().unwrap()).clone();
        change(&mut cluster);
        self.apply(Change::update(&cluster));
    }

    pub fn update_node(&mut self, id: NodeId, change: impl FnOnce(&mut Node)) {
        let mut node = (**self.view().nodes().get(id).unwrap()).clone();
        change(&mut node);
        self.apply(Change::update(&node));
    }

    pub fn view(&self) -> Arc<State> {
        Arc::clone(&self.state)
    }

    pub fn tasks(&self, id: ServiceId) -> Vec<Task> {
        self.view().tasks_of_service(id)
    }

    /// Tasks that run and are not being stopped.
    pub fn running(&self, id: ServiceId) -> Vec<Task> {
        let is_running = |t: &Task| t.status.state == TaskState::Running && t.desired == TaskState::Running;
        self.tasks(id).into_iter().filter(is_running).collect()
    }

    /// Running tasks on each node, by host name.
    pub fn spread(&self, id: ServiceId) -> BTreeMap<String, usize> {
        let mut spread = BTreeMap::new();
        for task in self.running(id) {
            let node = task.node.and_then(|n| self.view().nodes().get(n).cloned()).unwrap();
            *spread.entry(node.description.hostname.clone()).or_default() += 1;
        }
        spread
    }

    fn next_id(&mut self) -> u128 {
        self.ids += 1;
        self.ids << 64
    }

    /// Applies one change, which must not be refused.
    pub fn apply(&mut self, change: Change) {
        match self.propose(vec![Group::of(change)]).as_slice() {
            [Outcome::Applied { .. }] => {}
            other => panic!("{other:?}"),
        }
    }

    pub fn propose(&mut self, groups: Vec<Group>) -> Vec<Outcome> {
        let index = self.state.index() + 1;
        let mut touched = Touched::default();
        let bytes = Entry { at_ms: self.now.0, proposer: NodeId(0), groups }.encode();
        let entry = Entry::decode(&bytes).unwrap();
        let outcomes = Arc::make_mut(&mut self.state).apply(index, &entry, &mut touched);
        if let Some(follower) = &mut self.follower {
            follower(index, &bytes);
        }
        self.log.push((index, bytes));
        self.touched.push(touched);
        outcomes
    }

    /// Passes each entry of the log to `follower`, the later ones too.
    pub fn follow(&mut self, mut follower: impl FnMut(u64, &[u8]) + Send + 'static) {
        self.log.iter().for_each(|(index, bytes)| follower(*index, bytes));
        self.follower = Some(Box::new(follower));
    }

    /// Runs planners and agents until nothing is left to do. Returns the number of rounds.
    pub fn settle(&mut self) -> usize {
        for round in 0..MAX_ROUNDS {
            let plan = self.plans();
            let mut groups = plan.groups;
            if self.agents_run {
                groups.extend(self.agent_reports());
            }
            if !groups.is_empty() {
                self.propose(groups);
            } else if !self.settle_stacks() {
                return round;
            }
        }
        panic!("planning does not settle: {:?}", self.plans());
    }

    /// Advances the time in steps, and settles after each.
    pub fn pass(&mut self, time: Duration) {
        let end = self.now.after(time);
        while self.now < end {
            self.settle();
            let next = self.plans().recheck_at.into_iter().chain(self.stacks.next()).min().unwrap_or(end);
            self.now = next.max(Timestamp(self.now.0 + 1)).min(end);
        }
        self.settle();
    }

    /// The status changes with which agents bring tasks to their desired state.
    pub fn agent_reports(&self) -> Vec<Group> {
        crate::what_if::instant_reports(&self.view(), self.now)
    }

    /// Reports that a task has terminated by itself.
    pub fn end(&mut self, task: &Task, state: TaskState, error: &str) {
        let reference = self.view().reference(task.id).unwrap();
        let report = Change::Report {
            task: reference,
            state,
            at_ms: self.now.0,
            exit: Some(1),
            message: String::new(),
            error: error.into(),
            host_ports: Vec::new(),
        };
        self.apply(report);
    }

    pub fn service(&self, id: ServiceId) -> Option<Arc<Service>> {
        self.view().services().get(id).cloned()
    }

    /// The state as a snapshot.
    pub fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        snapshot::write(&self.state, &mut bytes).unwrap();
        bytes
    }

    /// The snapshot of the state, read back.
    pub fn reopened(&self) -> Arc<State> {
        Arc::new(snapshot::read(&mut self.snapshot().as_slice()).unwrap())
    }
}

/// Ids of objects, for comparing tables.
#[cfg(test)]
pub(crate) fn ids<T: crate::store::Object>(table: &crate::store::Table<T>) -> Vec<u128> {
    table.values().map(|o| o.id().into().0).collect()
}
