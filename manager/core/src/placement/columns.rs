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

use super::filter::{Filter, allowances, plugins, runs_platform};
use super::rank;
use crate::store::{HostPortKey, NodeRef, Reference, SharedSpec, State, Table};

/// The maximum number of cached classes of specs. Beyond it, all classes are dropped, and rebuilt when they are needed.
const MAX_CLASSES: usize = 4096;

/// One bit for each node handle.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Bits(Vec<u64>);

impl Bits {
    /// Contains only that handle.
    pub(crate) fn one(handle: u32) -> Self {
        let mut bits = Self::default();
        bits.set(handle, true);
        bits
    }

    pub(crate) fn set(&mut self, handle: u32, is: bool) {
        let word = handle as usize / 64;
        let bit = 1u64 << (handle % 64);
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        if is {
            self.0[word] |= bit;
        } else {
            self.0[word] &= !bit;
        }
    }

    pub(crate) fn has(&self, handle: u32) -> bool {
        self.0.get(handle as usize / 64).is_some_and(|word| word & (1 << (handle % 64)) != 0)
    }

    /// Removes the handles that `filter` lacks. Returns how many were removed.
    fn and(&mut self, filter: &Self) -> usize {
        let mut lost = 0;
        for (at, word) in self.0.iter_mut().enumerate() {
            let kept = *word & filter.0.get(at).copied().unwrap_or_default();
            lost += (*word ^ kept).count_ones() as usize;
            *word = kept;
        }
        lost
    }

    /// Removes the handles that do not pass. Returns how many were removed.
    pub(crate) fn retain(&mut self, mut passes: impl FnMut(u32) -> bool) -> usize {
        let refused: Vec<u32> = self.iter().filter(|handle| !passes(*handle)).collect();
        refused.iter().for_each(|handle| self.set(*handle, false));
        refused.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        (0u32..).zip(&self.0).flat_map(|(at, word)| {
            let mut left = *word;
            std::iter::from_fn(move || {
                (left != 0).then(|| {
                    let bit = left.trailing_zeros();
                    left &= left - 1;
                    at * 64 + bit
                })
            })
        })
    }
}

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
    nano_cpus: Vec<i64>,
    memory: Vec<i64>,
    classes: BTreeMap<Class, Matches>,
    preferences: BTreeMap<String, Values>,
    /// Whether the last plan saw an affinity between pods. Any task, and the labels in any document, may then decide a
    /// placement.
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
            self.nano_cpus[at] = node.map_or(0, |n| n.description.nano_cpus);
            self.memory[at] = node.map_or(0, |n| n.description.memory);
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
    /// Tasks of all services.
    pub tasks: Vec<u32>,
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
            ignores_availability: false,
        }
    }

    /// Treats a task as if it had left its node: its ports count as free, and so do the reservations of `spec`.
    pub(crate) fn without(&mut self, node: u32, task: u32, spec: Option<&SharedSpec>) {
        self.leaving = Some(task);
        let Some(spec) = spec else { return };
        let at = node as usize;
        self.nano_cpus[at] = self.nano_cpus[at].saturating_add(spec.nano_cpus);
        self.memory[at] = self.memory[at].saturating_add(spec.memory);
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
        if spec.nano_cpus > 0 || spec.memory > 0 || spec.generic().next().is_some() {
            refused.add(Filter::Resources, alive.retain(|handle| self.has_room(state, handle, spec)));
        }
        let matches = cache.matches(state, &spec.task);
        refused.add(Filter::Plugins, alive.and(&matches.has_plugins));
        refused.add(Filter::Constraints, alive.and(&matches.satisfies));
        refused.add(Filter::Platform, alive.and(&matches.runs));
        // Read the storage from the service's present record, because it can change without new tasks.
        if let Some(storage) = state.services().get(spec.service.id).and_then(|service| service.spec.storage.as_ref()) {
            let node = |handle| state.nodes().at(handle);
            if !storage.nodes.is_empty() {
                refused
                    .add(Filter::HostPaths, alive.retain(|handle| node(handle).is_some_and(|n| storage.allows(n.id))));
            }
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
        let at = handle as usize;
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
        (spec.nano_cpus == 0 || spec.nano_cpus <= self.nano_cpus[at])
            && (spec.memory == 0 || spec.memory <= self.memory[at])
            && generic()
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

    pub(crate) fn take(&mut self, handle: u32, spec: &SharedSpec) {
        let at = handle as usize;
        self.nano_cpus[at] = self.nano_cpus[at].saturating_sub(spec.nano_cpus);
        self.memory[at] = self.memory[at].saturating_sub(spec.memory);
        self.tasks[at] += 1;
        for (kind, amount) in spec.generic() {
            *self.generic.entry((handle, kind.clone())).or_default() += amount;
        }
        for &(protocol, port) in &spec.host_ports {
            self.ports.insert(HostPortKey { node: handle, protocol, port });
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bitmaps_are_sets(a in prop::collection::btree_set(0u32..300, 0..80), b in prop::collection::btree_set(0u32..300, 0..80)) {
            let bits = |set: &BTreeSet<u32>| {
                let mut bits = Bits::default();
                set.iter().for_each(|handle| bits.set(*handle, true));
                bits
            };
            let mut both = bits(&a);
            let lost = both.and(&bits(&b));
            let wanted: Vec<u32> = a.intersection(&b).copied().collect();
            prop_assert_eq!(lost, a.len() - wanted.len());
            prop_assert_eq!(both.is_empty(), wanted.is_empty());
            prop_assert!((0..300).all(|h| both.has(h) == wanted.contains(&h)));
            prop_assert_eq!(both.iter().collect::<Vec<_>>(), wanted);
        }
    }
}
