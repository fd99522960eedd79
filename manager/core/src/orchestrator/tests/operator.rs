//! Generated clusters under an operator's commands. The checks read only nodes, specs and tasks, and share no code with
//! the planners. `SKEP_CLUSTERS=0..10000` runs other seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use skep_proto::labels::{POOL_LABEL, REBALANCE_LABEL};
use skep_proto::model::service::{UpdateConfig, UpdateOrder};
use skep_proto::model::task::Reservations;
use skep_proto::model::{Availability, Node, NodeId, NodeState, Service, ServiceId, ServiceMode, Task, TaskState};

use crate::world::World;

const CPU: i64 = 1_000_000_000;
const COMMANDS: usize = 8;
const MAX_STEPS: usize = 3000;

struct Cluster {
    world: World,
    rng: StdRng,
    services: Vec<ServiceId>,
    /// What has been done, for the message of a failure.
    log: Vec<String>,
}

/// The sums of the squares of a service's tasks in each zone and on each node. Less is more redundancy.
type Crowding = (u64, u64);

fn seeds(usual: u64) -> Range<u64> {
    let Ok(range) = std::env::var("SKEP_CLUSTERS") else { return 0..usual };
    let (first, end) = range.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn no_command_goes_below_a_budget_or_stalls() {
    for seed in seeds(12) {
        let mut cluster = Cluster::draw(seed);
        for _ in 0..COMMANDS {
            cluster.command();
        }
    }
}

#[test]
fn no_placement_has_more_redundancy_than_a_rebalance_reaches() {
    // In the last one, a service gets room for its second replica only by the moves of the others.
    for seed in seeds(40).chain([2640]) {
        let mut cluster = Cluster::draw(seed);
        for _ in 0..cluster.rng.random_range(1..=2) {
            cluster.add_node();
        }
        cluster.settle(&[]);
        cluster.rebalance();
        cluster.settle(&cluster.floors());
        for id in cluster.services.iter().filter(|id| cluster.is_complete(**id)) {
            let reached = cluster.crowding(*id, &cluster.counts(*id));
            assert_eq!(reached, cluster.least_crowding(*id), "{}", cluster.describe());
        }
    }
}

impl Cluster {
    fn draw(seed: u64) -> Self {
        let log = vec![format!("seed {seed}")];
        let mut cluster = Self { world: World::new(), rng: StdRng::seed_from_u64(seed), services: Vec::new(), log };
        for _ in 0..cluster.rng.random_range(1..=4) {
            cluster.add_node();
        }
        for _ in 0..cluster.rng.random_range(1..=4) {
            cluster.add_service();
        }
        cluster.settle(&[]);
        cluster
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).unwrap()
    }

    fn add_node(&mut self) {
        let zone = self.one_of(&["a", "b", "c"]);
        let cpus = self.one_of(&[2, 4, 4, 8]);
        let is_in_pool = self.rng.random_ratio(1, 8);
        let name = format!("n{}", self.nodes().len() + 1);
        self.log.push(format!("add {name} in {zone} with {cpus} CPUs, pool: {is_in_pool}"));
        self.world.add_node(&name, |node| {
            node.description.nano_cpus = cpus * CPU;
            node.spec.annotations.labels.insert("zone".into(), zone.into());
            if is_in_pool {
                node.spec.annotations.labels.insert(POOL_LABEL.into(), "gpu".into());
            }
        });
    }

    fn add_service(&mut self) {
        let replicas = self.rng.random_range(1..=6);
        let nano_cpus = self.one_of(&[0, 0, CPU / 2, CPU, 3 * CPU / 2]);
        let max_replicas = self.one_of(&[0, 0, 0, 1, 2]);
        let has_zones = self.rng.random();
        let may_use_pool = self.rng.random_ratio(1, 6);
        let parallelism = self.one_of(&[1, 1, 2]);
        let usual = UpdateConfig { parallelism, ..UpdateConfig::default() };
        let update = if self.rng.random() { usual } else { UpdateConfig::of_apply(UpdateOrder::StartFirst) };
        let name = format!("s{}", self.services.len() + 1);
        self.log.push(format!(
            "{name}: {replicas} of {nano_cpus}, {max_replicas} a node, zones: {has_zones}, pool: {may_use_pool}, {:?} by {}",
            update.order, update.parallelism
        ));
        let id = self.world.add_service(&name, ServiceMode::Replicated { replicas }, |spec| {
            spec.update = Some(update);
            spec.task.resources.reservations = Some(Reservations { nano_cpus, ..Reservations::default() });
            spec.task.placement.max_replicas = max_replicas;
            if has_zones {
                spec.task.placement.preferences = vec!["node.labels.zone".into()];
            }
            if may_use_pool {
                spec.task.placement.constraints = vec![format!("node.labels.{POOL_LABEL}!=none")];
            }
        });
        self.services.push(id);
    }

    /// Gives one command, or two at once, and checks how the cluster settles.
    fn command(&mut self) {
        let floors = self.floors();
        let node = self.nodes().choose(&mut self.rng).unwrap().clone();
        let service = self.one_of(&self.services.clone());
        match self.rng.random_range(0..9) {
            0 | 1 => self.release(service),
            2 => self.set_availability(&node, Availability::Drain),
            3 => self.set_availability(&node, Availability::Active),
            4 => {
                self.release(service);
                self.set_availability(&node, Availability::Drain);
            }
            5 => {
                self.add_node();
                self.rebalance();
            }
            6 => {
                self.rebalance();
                self.release(service);
            }
            7 => {
                let replicas = self.rng.random_range(1..=6);
                self.log.push(format!("scale {} to {replicas}", self.name(service)));
                self.world.update_service(service, |own| own.spec.mode = ServiceMode::Replicated { replicas });
                return self.settle(&[]);
            }
            _ => {
                self.log.push(format!("{} fails and returns", node.description.hostname));
                for state in [NodeState::Down, NodeState::Ready] {
                    self.world.update_node(node.id, |own| own.state = state);
                    self.settle(&[]);
                }
                return;
            }
        }
        self.settle(&floors);
    }

    fn release(&mut self, service: ServiceId) {
        self.log.push(format!("release {}", self.name(service)));
        self.world.update_service(service, |own| {
            own.spec.task.force_update += 1;
            own.update_status = None;
        });
    }

    fn set_availability(&mut self, node: &Node, availability: Availability) {
        self.log.push(format!("{availability:?} {}", node.description.hostname));
        self.world.update_node(node.id, |own| own.spec.availability = availability);
    }

    fn rebalance(&mut self) {
        self.log.push("rebalance".into());
        for id in &self.services {
            self.world.update_service(*id, |own| {
                drop(own.spec.annotations.labels.insert(REBALANCE_LABEL.into(), "once".into()))
            });
        }
    }

    /// For each service, the slots that must serve at any moment of the next command.
    fn floors(&self) -> Vec<usize> {
        let floor = |id: &ServiceId| {
            let service = self.service(*id);
            let budget = usize::try_from(service.spec.update.as_ref().unwrap().parallelism).unwrap();
            self.serving(*id).saturating_sub(budget)
        };
        self.services.iter().map(floor).collect()
    }

    /// Lets nodes report in any order, until nothing happens for a minute.
    fn settle(&mut self, floors: &[usize]) {
        for _ in 0..MAX_STEPS {
            let plan = self.world.plans();
            let mut reports = self.world.agent_reports();
            if plan.groups.is_empty() && reports.is_empty() {
                match plan.recheck_at.filter(|at| *at < self.world.now.after(Duration::from_secs(60))) {
                    Some(at) => self.world.now = at,
                    None => return self.check_settled(),
                }
                continue;
            }
            reports.retain(|_| self.rng.random());
            self.world.propose(plan.groups.into_iter().chain(reports).collect());
            self.world.now = self.world.now.after(Duration::from_millis(100));
            for (id, floor) in self.services.iter().zip(floors) {
                assert!(self.serving(*id) >= *floor, "{} is below {floor}\n{}", self.name(*id), self.describe());
            }
        }
        panic!("it does not settle\n{}", self.describe());
    }

    fn check_settled(&self) {
        for id in &self.services {
            let service = self.service(*id);
            let has_room = self.nodes().iter().any(|node| self.room(&service, node) > self.counts(*id)[&node.id]);
            let running = self.world.running(*id);
            let is_misplaced = running.iter().any(|task| !self.is_active(task.node.unwrap()));
            let is_outdated =
                |task: &Task| task.spec_version != service.spec_version && self.is_active(task.node.unwrap());
            let faults = [
                ("leaves room unused", has_room && (is_misplaced || !self.is_complete(*id))),
                ("is not updated", running.iter().any(is_outdated)),
                ("exceeds the room of a node", self.nodes().iter().any(|node| self.is_overfull(&service, node))),
                ("runs a slot twice", running.len() != self.serving(*id)),
                ("is still being rebalanced", service.spec.annotations.labels.contains_key(REBALANCE_LABEL)),
                ("is in a pool", running.iter().any(|task| !admits(&self.node(task.node.unwrap()), &service))),
            ];
            for (fault, has_it) in faults {
                assert!(!has_it, "{} {fault}\n{}", self.name(*id), self.describe());
            }
        }
    }

    /// How many tasks of the service the node can hold beside those of other services.
    fn room(&self, service: &Service, node: &Node) -> u64 {
        if !self.is_active(node.id) || !admits(node, service) {
            return 0;
        }
        let cpus_of = |service: &Service| service.spec.task.resources.reservations.as_ref().unwrap().nano_cpus;
        let others = self.services.iter().filter(|other| **other != service.id);
        let used = others.map(|id| cpus_of(&self.service(*id)) * i64::try_from(self.counts(*id)[&node.id]).unwrap());
        let free = node.description.nano_cpus - used.sum::<i64>();
        let by_cpus = free.checked_div(cpus_of(service)).map_or(u64::MAX, i64::unsigned_abs);
        match service.spec.task.placement.max_replicas {
            0 => by_cpus,
            most => by_cpus.min(most),
        }
    }

    fn is_overfull(&self, service: &Service, node: &Node) -> bool {
        self.is_active(node.id) && self.counts(service.id)[&node.id] > self.room(service, node)
    }

    /// Searches all placements of the service's tasks.
    fn least_crowding(&self, id: ServiceId) -> Crowding {
        let service = self.service(id);
        let replicas = self.serving(id) as u64;
        let mut placements = vec![BTreeMap::new()];
        for node in self.nodes() {
            let room = self.room(&service, &node);
            let extend = |so_far: BTreeMap<NodeId, u64>| {
                let left = replicas - so_far.values().sum::<u64>();
                (0..=room.min(left)).map(move |count| so_far.clone().into_iter().chain([(node.id, count)]).collect())
            };
            placements = placements.into_iter().flat_map(extend).collect();
        }
        placements.retain(|placement| placement.values().sum::<u64>() == replicas);
        placements.iter().map(|placement| self.crowding(id, placement)).min().unwrap()
    }

    fn crowding(&self, id: ServiceId, placement: &BTreeMap<NodeId, u64>) -> Crowding {
        let mut zones = BTreeMap::<String, u64>::new();
        if !self.service(id).spec.task.placement.preferences.is_empty() {
            for (node, count) in placement {
                *zones.entry(self.node(*node).spec.annotations.labels["zone"].clone()).or_default() += count;
            }
        }
        (zones.values().map(|count| count * count).sum(), placement.values().map(|count| count * count).sum())
    }

    fn counts(&self, id: ServiceId) -> BTreeMap<NodeId, u64> {
        let mut counts: BTreeMap<_, _> = self.nodes().iter().map(|node| (node.id, 0)).collect();
        for task in self.world.tasks(id) {
            if task.status.state >= TaskState::Assigned && !task.status.state.is_terminal() {
                *counts.entry(task.node.unwrap()).or_default() += 1;
            }
        }
        counts
    }

    fn serving(&self, id: ServiceId) -> usize {
        self.world.running(id).iter().map(|task| task.slot).collect::<BTreeSet<_>>().len()
    }

    fn is_complete(&self, id: ServiceId) -> bool {
        self.service(id).spec.mode == ServiceMode::Replicated { replicas: self.serving(id) as u64 }
    }

    fn is_active(&self, node: NodeId) -> bool {
        let node = self.node(node);
        node.state == NodeState::Ready && node.spec.availability == Availability::Active
    }

    fn nodes(&self) -> Vec<Node> {
        self.world.view().nodes().values().map(|node| (**node).clone()).collect()
    }

    fn node(&self, id: NodeId) -> Node {
        (**self.world.view().nodes().get(id).unwrap()).clone()
    }

    fn service(&self, id: ServiceId) -> std::sync::Arc<Service> {
        self.world.service(id).unwrap()
    }

    fn name(&self, id: ServiceId) -> String {
        self.service(id).spec.annotations.name.clone()
    }

    fn describe(&self) -> String {
        let mut lines = self.log.clone();
        for task in self.services.iter().flat_map(|id| self.world.tasks(*id)) {
            let node = task.node.map(|node| self.node(node).description.hostname).unwrap_or_default();
            let Task { service_name, slot, spec_version, desired, status, meta, .. } = task;
            let times = format!("{} to {}", meta.created_at.0 / 100, meta.updated_at.0 / 100);
            lines
                .push(format!("  {service_name}.{slot} v{spec_version} {:?}/{desired:?} {node} {times}", status.state));
        }
        lines.join("\n")
    }
}

fn admits(node: &Node, service: &Service) -> bool {
    !node.spec.annotations.labels.contains_key(POOL_LABEL) || !service.spec.task.placement.constraints.is_empty()
}
