//! Properties and free resources of nodes, by handle: bitmaps for what depends on the node alone, columns for what
//! tasks use.
//!
//! Filtering all nodes is one AND of bitmaps, and the number of bits that it removes is the explanation. Bitmaps are
//! kept between plans and updated where a node's record changed. Columns are decreased while a plan places tasks.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::constraint::{self, Constraint};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::placement::Toleration;
use skep_proto::model::kube::selector::Selector;
use skep_proto::model::node::Allowance;
use skep_proto::model::status::{FilterCount, MissingDriver, Reason, Rejections};
use skep_proto::model::task::Platform;
use skep_proto::model::{Availability, Node, NodeState, TaskSpec};

pub(crate) use super::bits::Bits;
use super::filter::{Filter, allowances, asks_for_pool, is_in_pool, plugins, runs_platform};
use super::rank;
use super::relations::{Placed, Relations};
use crate::store::{HostPortKey, NodeRef, Reference, SharedSpec, State, Table};

/// The maximum number of cached classes of specs. Beyond it, all classes are dropped, and rebuilt when they are needed.
const MAX_CLASSES: usize = 4096;
/// The load of a node whose processors or memory are reserved completely.
const FULL_LOAD: i64 = 1_000_000;
/// The load that each task adds, whatever it reserves.
const TASK_LOAD: i64 = FULL_LOAD / 100;

/// What a spec requires of the node alone. Specs with the same requirements share bitmaps.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    plugins: Vec<(String, String)>,
    constraints: Vec<String>,
    platforms: Vec<(String, String)>,
    allowances: Vec<Allowance>,
    pod: Option<(Vec<Selector>, Vec<Toleration>)>,
}

impl Class {
    fn of(spec: &TaskSpec) -> Self {
        let platform = |p: &Platform| (p.architecture.clone(), p.os.clone());
        Self {
            plugins: plugins(spec),
            constraints: spec.placement.constraints.clone(),
            platforms: spec.placement.platforms.iter().map(platform).collect(),
            allowances: allowances(spec),
            pod: PodDetails::of_task(spec).map(|pod| (pod.affinity.clone(), pod.tolerations.clone())),
        }
    }
}

/// The nodes that satisfy a class, and what is needed to check a node again.
#[derive(Debug, Clone)]
struct Matches {
    /// Invalid constraints are refused when a service is created. If an earlier version of skep accepted one, this is
    /// `None`, and no node matches.
    constraints: Option<Vec<Constraint>>,
    spec: TaskSpec,
    pod: Option<PodDetails>,
    has_plugins: Bits,
    satisfies: Bits,
    runs: Bits,
    /// One for each allowance of the class, in the same order.
    allows: Vec<Bits>,
}

impl Matches {
    fn new(class: &Class, spec: &TaskSpec) -> Self {
        Self {
            constraints: class.constraints.iter().map(|text| constraint::parse(text).ok()).collect(),
            spec: TaskSpec { placement: spec.placement.clone(), ..TaskSpec::default() },
            pod: class.pod.clone().map(|(affinity, tolerations)| PodDetails {
                affinity,
                tolerations,
                ..PodDetails::default()
            }),
            has_plugins: Bits::default(),
            satisfies: Bits::default(),
            runs: Bits::default(),
            allows: vec![Bits::default(); class.allowances.len()],
        }
    }

    fn update(&mut self, class: &Class, handle: u32, node: Option<&Node>) {
        let has = |node: &Node| class.plugins.iter().all(|needed| node.description.plugins.contains(needed));
        let satisfies = |node: &Node| self.constraints.as_ref().is_some_and(|all| all.iter().all(|c| c.matches(node)));
        self.has_plugins.set(handle, node.is_some_and(has));
        self.satisfies.set(
            handle,
            node.is_some_and(|node| satisfies(node) && self.pod.as_ref().is_none_or(|pod| pod.fits(node))),
        );
        self.runs.set(handle, node.is_some_and(|node| runs_platform(node, &self.spec.placement)));
        for (what, allows) in class.allowances.iter().zip(&mut self.allows) {
            allows.set(handle, node.is_some_and(|node| node.grants(*what)));
        }
    }
}

/// What is kept between plans. It can be dropped at any time.
#[derive(Debug, Default)]
pub struct Cache {
    /// The records that were read last.
    seen: Table<Node>,
    /// The node at each handle.
    known: Vec<Option<NodeRef>>,
    present: Bits,
    ready: Bits,
    has_disk_space: Bits,
    /// The nodes that belong to no pool.
    for_all: Bits,
    nano_cpus: Vec<i64>,
    memory: Vec<i64>,
    used_memory_percent: Vec<u32>,
    pub(crate) relations: Relations,
    classes: BTreeMap<Class, Matches>,
    preferences: BTreeMap<String, Values>,
    /// Whether the last plan saw an affinity between pods or services. Any task, and the labels in any document, may
    /// then decide a placement.
    pub(crate) has_affinity: bool,
}

/// The value of a preference on each node, as a small number.
#[derive(Debug, Default)]
struct Values {
    column: Vec<u32>,
    numbers: BTreeMap<String, u32>,
}

impl Values {
    fn update(&mut self, preference: &str, handle: u32, node: Option<&Node>) {
        let value = node.map_or("", |node| rank::value(preference, node));
        let known = self.numbers.get(value).copied();
        let number = known.unwrap_or_else(|| {
            let next = u32::try_from(self.numbers.len()).expect("fewer values than nodes");
            self.numbers.insert(value.to_owned(), next);
            next
        });
        let at = handle as usize;
        if self.column.len() <= at {
            self.column.resize(at + 1, 0);
        }
        self.column[at] = number;
    }
}

impl Cache {
    /// Reads every node whose record changed.
    pub(crate) fn refresh(&mut self, state: &State) {
        let handles = state.nodes().handles();
        self.known.resize(handles, None);
        self.nano_cpus.resize(handles, 0);
        self.memory.resize(handles, 0);
        self.used_memory_percent.resize(handles, 0);
        self.relations.refresh(state);
        let earlier = std::mem::replace(&mut self.seen, state.nodes().clone());
        for handle in state.nodes().changed_since(&earlier).filter(|handle| (*handle as usize) < handles) {
            let at = handle as usize;
            let node = state.nodes().at(handle).map(|node| &**node);
            self.known[at] = node.and_then(|node| state.nodes().reference(node.id));
            self.present.set(handle, node.is_some());
            let is_ready = |n: &Node| {
                n.state == NodeState::Ready && n.spec.availability == Availability::Active && !n.is_shutting_down()
            };
            self.ready.set(handle, node.is_some_and(is_ready));
            self.has_disk_space.set(handle, !node.is_some_and(Node::is_full));
            self.for_all.set(handle, !node.is_some_and(is_in_pool));
            self.nano_cpus[at] = node.map_or(0, |n| n.description.nano_cpus);
            self.memory[at] = node.map_or(0, |n| n.description.memory);
            let health = node.and_then(|n| n.description.health.as_ref());
            self.used_memory_percent[at] = health.map_or(0, |health| health.used_memory_percent);
            for (class, matches) in &mut self.classes {
                matches.update(class, handle, node);
            }
            for (preference, values) in &mut self.preferences {
                values.update(preference, handle, node);
            }
        }
    }

    pub(crate) fn node(&self, handle: u32) -> Option<NodeRef> {
        self.known.get(handle as usize).copied().flatten()
    }

    /// The columns of a spec's preferences, the outermost first.
    pub(crate) fn preferences(&mut self, state: &State, wanted: &[String]) -> Vec<&[u32]> {
        if self.preferences.len() >= MAX_CLASSES {
            self.preferences.clear();
        }
        for preference in wanted {
            self.preferences.entry(preference.clone()).or_insert_with(|| {
                let mut values = Values::default();
                state.nodes().iter().for_each(|(r, node)| values.update(preference, r.handle(), Some(node)));
                values
            });
        }
        wanted.iter().filter_map(|preference| Some(self.preferences.get(preference)?.column.as_slice())).collect()
    }

    fn matches(&mut self, state: &State, spec: &TaskSpec) -> &Matches {
        if self.classes.len() >= MAX_CLASSES {
            self.classes.clear();
        }
        let class = Class::of(spec);
        self.classes.entry(class.clone()).or_insert_with(|| {
            let mut matches = Matches::new(&class, spec);
            state.nodes().iter().for_each(|(r, node)| matches.update(&class, r.handle(), Some(node)));
            matches
        })
    }
}

/// Number of nodes that each filter refused.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Refused([usize; Filter::ALL.len()]);

impl Refused {
    pub(crate) fn add(&mut self, filter: Filter, nodes: usize) {
        self.0[filter as usize] += nodes;
    }

    pub(crate) fn rejections(&self, spec: &TaskSpec) -> Rejections {
        let driver = |(kind, name): (String, String)| MissingDriver { kind: kind.to_lowercase(), name };
        let count = |filter: Filter| {
            let drivers = if filter == Filter::Plugins { plugins(spec) } else { Vec::new() };
            FilterCount {
                filter,
                nodes: self.0[filter as usize] as u64,
                drivers: drivers.into_iter().map(driver).collect(),
            }
        };
        let mut counts: Vec<FilterCount> = Filter::ALL.into_iter().map(count).filter(|count| count.nodes > 0).collect();
        counts.sort_by_key(|count| (std::cmp::Reverse(count.nodes), count.filter));
        Rejections { counts }
    }

    pub(crate) fn explain(&self, spec: &TaskSpec) -> Reason {
        Reason::NoSuitableNode { rejections: self.rejections(spec) }
    }
}

/// Free resources of nodes, decreased while a plan places tasks.
#[derive(Debug, Clone)]
pub(crate) struct Columns {
    nano_cpus: Vec<i64>,
    memory: Vec<i64>,
    all_nano_cpus: Vec<i64>,
    all_memory: Vec<i64>,
    used_memory_percent: Vec<u32>,
    /// Recorded only while services have relations.
    placed: Option<Vec<Placed>>,
    /// Tasks of all services.
    tasks: Vec<u32>,
    /// Generic resources used by this plan, by node and kind.
    generic: BTreeMap<(u32, String), u64>,
    /// Host-mode ports used by this plan.
    ports: BTreeSet<HostPortKey>,
    /// A task whose host-mode ports count as free.
    leaving: Option<u32>,
    /// Generic resources that this task releases, by node and kind.
    left: BTreeMap<(u32, String), u64>,
    /// The task that is being placed may start on a node that is drained, paused or full.
    pub ignores_availability: bool,
    /// The task that is being placed is bound to its data, and so may start in any pool and beside any service.
    pub is_bound_to_data: bool,
}

impl Columns {
    pub(crate) fn of(state: &State, cache: &Cache) -> Self {
        let mut nano_cpus = cache.nano_cpus.clone();
        let mut memory = cache.memory.clone();
        let mut tasks = vec![0; cache.known.len()];
        for (handle, load) in state.loads() {
            let at = handle as usize;
            if at < tasks.len() {
                nano_cpus[at] = nano_cpus[at].saturating_sub(load.nano_cpus);
                memory[at] = memory[at].saturating_sub(load.memory);
                tasks[at] = load.tasks;
            }
        }
        Self {
            nano_cpus,
            memory,
            tasks,
            generic: BTreeMap::new(),
            ports: BTreeSet::new(),
            leaving: None,
            left: BTreeMap::new(),
            all_nano_cpus: cache.nano_cpus.clone(),
            all_memory: cache.memory.clone(),
            used_memory_percent: cache.used_memory_percent.clone(),
            placed: cache.relations.exist().then(Vec::new),
            ignores_availability: false,
            is_bound_to_data: false,
        }
    }

    /// Treats a task as if it had left its node: its ports count as free, and so do the reservations of `spec`.
    pub(crate) fn without(&mut self, node: u32, task: u32, spec: Option<&SharedSpec>) {
        self.leaving = Some(task);
        let Some(spec) = spec else { return };
        self.release(node, spec);
        for (kind, amount) in spec.generic() {
            self.left.insert((node, kind.clone()), *amount);
        }
    }

    /// Returns the nodes that can take a task of `spec`, without considering the service's other tasks. Each other node
    /// is counted in `refused`, at the first filter that refuses it.
    pub(crate) fn fitting(
        &self,
        state: &State,
        cache: &mut Cache,
        spec: &SharedSpec,
        refused: &mut Refused,
        within: Option<&Bits>,
    ) -> Bits {
        let mut alive = within.unwrap_or(&cache.present).clone();
        let unavailable = if self.ignores_availability {
            alive.retain(|handle| state.nodes().at(handle).is_some_and(|node| node.state == NodeState::Ready))
        } else {
            alive.and(&cache.ready)
        };
        refused.add(Filter::Ready, unavailable);
        if !self.ignores_availability {
            refused.add(Filter::Disk, alive.and(&cache.has_disk_space));
        }
        if spec.reserves() {
            refused.add(Filter::Resources, alive.retain(|handle| self.has_room(state, handle, spec)));
        }
        // Read the storage from the service's present record, because it can change without new tasks.
        let storage = state.services().get(spec.service.id).and_then(|service| service.spec.storage.as_ref());
        let has_host_paths = storage.is_some_and(|storage| !storage.nodes.is_empty());
        if !(self.is_bound_to_data || has_host_paths || cache.for_all.covers(&alive) || asks_for_pool(&spec.task)) {
            refused.add(Filter::Constraints, alive.and(&cache.for_all));
        }
        let matches = cache.matches(state, &spec.task);
        refused.add(Filter::Plugins, alive.and(&matches.has_plugins));
        refused.add(Filter::Constraints, alive.and(&matches.satisfies));
        refused.add(Filter::Platform, alive.and(&matches.runs));
        if has_host_paths && let Some(storage) = storage {
            let has_them = |handle| state.nodes().at(handle).is_some_and(|node| storage.allows(node.id));
            refused.add(Filter::HostPaths, alive.retain(has_them));
        }
        for (what, allows) in allowances(&spec.task).into_iter().zip(&matches.allows) {
            let filter = match what {
                Allowance::Privileged => Filter::Privileged,
                Allowance::Device => Filter::Device,
                Allowance::Socket => Filter::Socket,
            };
            refused.add(filter, alive.and(allows));
        }
        if !spec.host_ports.is_empty() {
            refused.add(Filter::HostPorts, alive.retain(|handle| self.has_ports(state, handle, spec)));
        }
        if let Some(placed) = &self.placed
            && !self.is_bound_to_data
        {
            cache.relations.retain(state, spec.service.id, placed, &mut alive, refused);
        }
        alive
    }

    /// The filter that refuses a node after it took a task of `spec`; `None` if it can take another one.
    pub(crate) fn refusal(&self, state: &State, handle: u32, spec: &SharedSpec) -> Option<Filter> {
        if !self.has_room(state, handle, spec) {
            Some(Filter::Resources)
        } else if !self.has_ports(state, handle, spec) {
            Some(Filter::HostPorts)
        } else {
            None
        }
    }

    fn has_room(&self, state: &State, handle: u32, spec: &SharedSpec) -> bool {
        let generic = || {
            // Most specs reserve no generic resources, and then the node is not looked up.
            let node = spec.generic().next().and_then(|_| state.nodes().at(handle));
            spec.generic().all(|(kind, amount)| {
                let total = node.and_then(|n| n.description.generic.get(kind)).copied().unwrap_or_default();
                let given = self.generic.get(&(handle, kind.clone())).copied().unwrap_or_default();
                let reference = node.and_then(|n| state.nodes().reference(n.id));
                let left = self.left.get(&(handle, kind.clone())).copied().unwrap_or_default();
                let used = reference.map_or(0, |r| state.generic_load(r, kind)).saturating_sub(left);
                used.saturating_add(given).saturating_add(*amount) <= total
            })
        };
        self.has_capacity(handle, spec) && generic()
    }

    fn has_ports(&self, state: &State, handle: u32, spec: &SharedSpec) -> bool {
        let reference = || state.nodes().at(handle).and_then(|n| state.nodes().reference(n.id));
        spec.host_ports.iter().all(|(protocol, port)| {
            !self.ports.contains(&HostPortKey { node: handle, protocol: *protocol, port: *port })
                && reference().is_none_or(|r| {
                    state.host_port_holder(r, *protocol, *port).is_none_or(|holder| Some(holder) == self.leaving)
                })
        })
    }

    /// How busy a node is: the reserved share of its processors or its memory, whichever is larger, and a hundredth for
    /// each task.
    pub(crate) fn load(&self, node: u32) -> i64 {
        self.reserved_share(node, 0, 0) + self.load_of_tasks(node)
    }

    pub(crate) fn load_with(&self, node: u32, spec: &SharedSpec) -> i64 {
        self.reserved_share(node, spec.nano_cpus, spec.memory) + self.load_of_tasks(node) + TASK_LOAD
    }

    /// Like [`Self::load_with`], but memory that containers use counts as reserved. This keeps new tasks away from a
    /// node. It moves no task away, because that task might take the memory along, and would move again.
    pub(crate) fn measured_load_with(&self, node: u32, spec: &SharedSpec) -> i64 {
        let used = i64::from(self.used_memory_percent[node as usize]) * FULL_LOAD / 100;
        self.load_with(node, spec).max(used + self.load_of_tasks(node) + TASK_LOAD)
    }

    fn load_of_tasks(&self, node: u32) -> i64 {
        i64::from(self.tasks[node as usize]) * TASK_LOAD
    }

    fn reserved_share(&self, node: u32, nano_cpus: i64, memory: i64) -> i64 {
        let at = node as usize;
        let share = |all: i64, free: i64, more: i64| {
            let reserved = all.saturating_sub(free).saturating_add(more);
            if reserved <= 0 { 0 } else { (reserved / (all / FULL_LOAD).max(1)).min(FULL_LOAD) }
        };
        let of_cpus = share(self.all_nano_cpus[at], self.nano_cpus[at], nano_cpus);
        let of_memory = share(self.all_memory[at], self.memory[at], memory);
        of_cpus.max(of_memory)
    }

    /// Whether the node has the processors and the memory for a task.
    pub(crate) fn has_capacity(&self, node: u32, spec: &SharedSpec) -> bool {
        let at = node as usize;
        (spec.nano_cpus == 0 || spec.nano_cpus <= self.nano_cpus[at])
            && (spec.memory == 0 || spec.memory <= self.memory[at])
    }

    /// Keeps the processors and the memory for a task from other tasks.
    pub(crate) fn reserve(&mut self, node: u32, spec: &SharedSpec) {
        let at = node as usize;
        self.nano_cpus[at] = self.nano_cpus[at].saturating_sub(spec.nano_cpus);
        self.memory[at] = self.memory[at].saturating_sub(spec.memory);
        self.tasks[at] += 1;
    }

    /// Undoes [`Self::reserve`], or treats a task as if it had exited.
    pub(crate) fn release(&mut self, node: u32, spec: &SharedSpec) {
        let at = node as usize;
        self.nano_cpus[at] = self.nano_cpus[at].saturating_add(spec.nano_cpus);
        self.memory[at] = self.memory[at].saturating_add(spec.memory);
        self.tasks[at] = self.tasks[at].saturating_sub(1);
    }

    pub(crate) fn take(&mut self, handle: u32, spec: &SharedSpec) {
        self.reserve(handle, spec);
        if let Some(placed) = &mut self.placed {
            placed.push(Placed { service: spec.service.id, node: handle });
        }
        for (kind, amount) in spec.generic() {
            *self.generic.entry((handle, kind.clone())).or_default() += amount;
        }
        for &(protocol, port) in &spec.host_ports {
            self.ports.insert(HostPortKey { node: handle, protocol, port });
        }
    }
}
