//! Assigns a node to each task.
//!
//! Tasks of one spec are placed as a batch. The filters of [`crate::placement`] select the nodes that can take a task,
//! and a heap distributes the tasks evenly over them. If no node fits, the numbers of nodes that each filter
//! refused explain why. A `window` limits the rate to what the nodes accept. Specs that compete for room take their
//! turns in the order of `scarcity`, and one with a higher priority makes room by `displacement`.
//!
//! Guarantees:
//! - The store checks the node's state, its resources and its host ports again when it applies an assignment, so a plan
//!   on an older state cannot overbook a node.
//! - A quarter of the window goes to the newest specs, so a replacement does not wait for a whole burst of tasks.
//! - A panic while one spec is placed becomes the explanation of that spec, and does not stop the others.

mod displacement;
mod scarcity;
#[cfg(test)]
mod tests;
mod window;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::model::kube::placement::labels;
use skep_proto::model::status::Reason;
use skep_proto::model::{NodeState, TaskState, Timestamp};

use self::displacement::Victims;
use self::scarcity::{Contest, Turn};
use self::window::{Room, Window};

use crate::placement::affinity::{Candidate, Neighbours};
use crate::placement::columns::{Bits, Columns, Refused};
use crate::placement::distance::{self, Avoided, Distance, Pod};
use crate::placement::filter::Filter;
use crate::placement::holder::{self, Holders};
use crate::placement::location::{self, Location, Locator, Query};
use crate::placement::rank::{Domain, Key};
use crate::placement::service_tasks::{ROUND, ServiceTasks};
use crate::placement::writers::RemovedWriters;
use crate::placement::{eviction, filter_by_affinity, mounts, settings, succession};
use crate::reconcile::{Env, Plan, Planner, isolate};
use crate::store::{
    Change, ExplainedSpec, Group, Kind, NodeRef, Reference, ServiceRef, SharedSpec, State, TaskRow, Touched,
};
use crate::volumes::moves;

pub use crate::placement::columns::Cache;

/// How often a full window is checked.
const WINDOW_POLL: Duration = Duration::from_millis(20);
/// How often a node that has used up its share of the window is checked.
const NODE_POLL: Duration = Duration::from_millis(100);
/// How often a waiting task checks for the task whose network namespace it shares.
const OWNER_POLL: Duration = Duration::from_millis(500);

/// The planner. It has one key, because all placements compete for the same resources.
#[derive(Debug, Default)]
pub struct Scheduler {
    cache: Cache,
    window: Window,
}

impl Planner for Scheduler {
    type Key = ();
    const NAME: &'static str = "scheduler";

    fn keys(&self, _: &State) -> Vec<()> {
        vec![()]
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<()> {
        let is_needed = state.unplaced().next().is_some() || state.explanations().next().is_some();
        // Only a task that is pending, or that releases resources, changes what can be placed.
        let matters = |handle| state.row_at(handle).is_none_or(|row| row.state == TaskState::Pending || !row.is_live());
        let is_due = self.cache.has_affinity
            || touched.objects.iter().any(|o| matches!(o.kind, Kind::Node | Kind::Service | Kind::ClusterVolume))
            || touched.tasks.iter().any(|task| matters(task.handle));
        if is_needed && is_due { vec![()] } else { Vec::new() }
    }

    fn plan(&mut self, state: &State, (): (), env: &mut Env<'_>) -> Plan {
        let plan = plan_within(&self.window.room(state, env.now), state, &mut self.cache, env.now);
        self.window.record(&plan.groups, env.now);
        plan
    }
}

/// Places tasks, and explains why the others wait.
pub fn plan(state: &State, cache: &mut Cache, now: Timestamp) -> Plan {
    plan_within(&Room::unlimited(), state, cache, now)
}

/// Like [`plan`], but places only about as many tasks as `room` allows. The tasks of the last spec may exceed it.
fn plan_within(room: &Room, state: &State, cache: &mut Cache, now: Timestamp) -> Plan {
    if room.tasks == 0 {
        return Plan { groups: Vec::new(), recheck_at: Some(now.after(WINDOW_POLL)) };
    }
    let mut plan = Plan::default();
    delete_explanations(state, &mut plan);
    if state.unplaced().next().is_none() {
        return plan;
    }
    cache.refresh(state);
    let neighbours = Neighbours::of(state);
    cache.has_affinity = neighbours.is_some() || cache.relations.exist();
    let mut columns = Columns::of(state, cache);
    let contest = Contest::of(state, cache, &mut columns);
    let turns = contest.turns();
    let mut round = Round {
        neighbours,
        contest,
        victims: None,
        distance: None,
        state,
        now,
        columns,
        own: ServiceTasks::default(),
        placed: BTreeMap::new(),
        volumes: Locator::default(),
        removed: OnceCell::new(),
        tried: BTreeSet::new(),
        room,
        cache,
        plan,
    };
    // A share goes to the newest tasks, so that a replacement does not wait for a whole burst.
    let oldest_first = turns.into_iter().chain(state.unplaced_specs().map(Turn::whole));
    let has_tried_all = round.place_until(room.tasks - room.tasks / 4, oldest_first)
        || round.place_until(room.tasks / 4, state.newest_unplaced_specs().map(Turn::whole));
    if !has_tried_all || round.contest.has_postponed() || window::assigned(&round.plan.groups).count() >= ROUND {
        round.plan.recheck(now.after(WINDOW_POLL));
    }
    round.plan
}

/// Deletes explanations of specs without waiting tasks.
fn delete_explanations(state: &State, plan: &mut Plan) {
    for ExplainedSpec { service_handle, spec_version, .. } in state.explanations() {
        let service = state.services().at(service_handle).and_then(|s| state.services().reference(s.id));
        if let Some(service) = service.filter(|s| state.unplaced_of(*s, spec_version).next().is_none()) {
            plan.groups.extend(state.explain_spec(service, spec_version, None).map(Group::of));
        }
    }
}

/// The state of one planning round.
struct Round<'a> {
    state: &'a State,
    now: Timestamp,
    cache: &'a mut Cache,
    columns: Columns,
    own: ServiceTasks,
    /// The nodes that this round has given tasks of each service.
    placed: BTreeMap<ServiceRef, Vec<u32>>,
    volumes: Locator,
    removed: OnceCell<RemovedWriters<'a>>,
    /// The specs that have had their turn.
    tried: BTreeSet<(ServiceRef, u64)>,
    room: &'a Room,
    contest: Contest,
    /// Built when the first task finds no room.
    victims: Option<Victims<'a>>,
    neighbours: Option<Neighbours<'a>>,
    /// Built when the first pod is placed.
    distance: Option<Distance<'a>>,
    plan: Plan,
}

impl<'a> Round<'a> {
    /// Places the tasks of one spec after the other, until `count` are placed. Returns whether no spec is left.
    fn place_until(&mut self, count: usize, turns: impl Iterator<Item = Turn>) -> bool {
        let mut placed = 0;
        for turn in turns {
            let Turn { service, version, .. } = turn;
            if placed >= count {
                return false;
            }
            if !self.tried.insert((service, version)) || self.contest.must_wait(turn) {
                continue;
            }
            let before = self.plan.groups.len();
            // One spec that cannot be placed because of a defect must not stop the others.
            if let Err(defect) = isolate(|| self.take_turn(turn)) {
                let reason = Reason::other(format!("the scheduler failed, which is a defect of skep: {defect}"));
                self.plan.groups.extend(self.state.explain_spec(service, version, Some(&reason)).map(Group::of));
            }
            // Tasks whose node has used up its share of the window wait for that node. On other nodes they would be
            // spread unevenly.
            if self.plan.groups.extract_if(before.., |group| !self.room.admits(group)).count() > 0 {
                self.plan.recheck(self.now.after(NODE_POLL));
            }
            placed += window::assigned(&self.plan.groups[before..]).count();
        }
        true
    }

    fn take_turn(&mut self, turn: Turn) {
        let mut rows = Contest::waiting(self.state, turn);
        let has_more = rows.len() > turn.tasks;
        rows.truncate(turn.tasks);
        let before = self.plan.groups.len();
        self.place(turn.service, turn.version, rows.clone());
        let assigned: BTreeSet<_> = window::assigned(&self.plan.groups[before..]).map(Reference::handle).collect();
        let nodes = self.plan.groups[before..].iter().flat_map(|group| &group.changes).filter_map(assigned_node);
        self.placed.entry(turn.service).or_default().extend(nodes.map(Reference::handle));
        if has_more && !assigned.is_empty() {
            self.contest.postpone_rest(turn);
        }
        rows.retain(|(handle, _)| !assigned.contains(handle));
        self.make_room(turn, &rows);
    }

    fn place(&mut self, service: ServiceRef, version: u64, rows: Vec<(u32, &TaskRow)>) {
        let state = self.state;
        let Some((spec, record)) = state.spec(service, version).zip(state.services().lookup(service)) else { return };
        let query = Query { state, reference: service, service: record, spec: &spec.task, slot: 0, now: self.now };
        if spec.task.written().next().is_some() {
            // Wait for the tasks of removed services that write to this storage; their exit triggers another plan. No
            // reason is stored, because clients would interpret it as a lack of nodes.
            let removed = self.removed.get_or_init(|| RemovedWriters::of(state));
            if record.pending_delete || removed.hold_back(record, &spec.task) {
                return;
            }
        }
        let (bound, mut unbound): (Vec<_>, Vec<_>) = rows.into_iter().partition(|(_, row)| row.node.is_some());
        let mut counted = false;
        for (handle, row) in bound {
            if !std::mem::replace(&mut counted, true) {
                self.count_own(service, version);
            }
            self.place_bound(handle, row, spec, query);
        }
        if let Some(holders) = Holders::of(state, record) {
            unbound.retain(|(handle, row)| !self.awaits_holder(&holders, *handle, row, query));
        }
        if unbound.is_empty() {
            return;
        }
        let has_volume = mounts::is_bound(&spec.task, record);
        let concerns = |all: &Neighbours<'_>| unbound.iter().any(|(_, row)| all.concerns(Candidate::of(service, row)));
        let avoids_others =
            distance::concerns(record) && self.distance.get_or_insert_with(|| Distance::of(state)).has_others(service);
        // The place of a task that stops first is free only for its own successor.
        let inherits_place =
            spec.task.placement.max_replicas > 0 && unbound.iter().any(|(_, row)| vacated_for(state, row).is_some());
        let has_strict_zones = settings::max_skew(record).is_some();
        let has_affinity = self.neighbours.as_ref().is_some_and(concerns);
        if has_volume || avoids_others || inherits_place || has_strict_zones || has_affinity {
            if !counted {
                self.count_own(service, version);
            }
            for (handle, row) in unbound {
                let mut refused = Refused::default();
                if has_volume {
                    self.place_with_volume(handle, row, spec, Query { slot: row.slot, ..query });
                } else if self.place_within(None, handle, row, spec, &mut refused).is_none() {
                    self.explain_task(handle, row, Some(refused.explain(&spec.task)));
                }
            }
            return;
        }
        let mut refused = Refused::default();
        let fitting = self.columns.fitting(state, self.cache, spec, &mut refused, None);
        let mut placed = 0;
        // If no node fits, the service's other tasks need not be counted.
        if !fitting.is_empty() {
            if !counted {
                self.count_own(service, version);
            }
            placed = self.place_on(&fitting, &unbound, spec, None, &mut refused);
        }
        // Delete the explanations of single tasks, which remain if the service was bound to its volumes until now.
        unbound[placed..].iter().for_each(|(handle, row)| self.explain_task(*handle, row, None));
        let reason = (placed < unbound.len()).then(|| refused.explain(&spec.task));
        self.plan.groups.extend(state.explain_spec(service, version, reason.as_ref()).map(Group::of));
    }

    /// Counts the tasks of a service, with those of its other specs that this round has placed.
    fn count_own(&mut self, service: ServiceRef, version: u64) {
        self.own.count(self.state, self.cache, service, version, self.now);
        self.placed.get(&service).into_iter().flatten().for_each(|node| self.own.take(*node));
    }

    /// Whether a member's task waits for an earlier task to exit. That exit triggers another plan.
    fn awaits_holder(&mut self, holders: &Holders<'_>, handle: u32, row: &TaskRow, query: Query<'_>) -> bool {
        let Some(holder) = holders.awaited_by(row) else { return false };
        let reason = holder::explain(self.state, holder);
        // If the task also lacks its volume, report that instead, because it is the more useful explanation.
        let lacks_volume = match self.volumes.locate(Query { slot: row.slot, ..query }) {
            Location::Nowhere(_) => true,
            Location::Required { nodes, .. } => reason.is_some() && nodes.iter().all(|node| Some(*node) == holder.node),
            Location::Anywhere | Location::Preferred(_) => false,
        };
        if !lacks_volume {
            self.explain_task(handle, row, reason);
        }
        !lacks_volume
    }

    /// Assigns the tasks to the fitting nodes, the best node first. Returns the number of placed tasks.
    fn place_on(
        &mut self,
        fitting: &Bits,
        tasks: &[(u32, &TaskRow)],
        spec: &SharedSpec,
        avoided: Option<&Avoided>,
        refused: &mut Refused,
    ) -> usize {
        let state = self.state;
        let columns = &mut self.columns;
        let own = &mut self.own;
        let vacated = match tasks {
            [(_, row)] if spec.task.placement.max_replicas > 0 => vacated_for(state, row),
            _ => None,
        };
        let (allowed, full): (Vec<u32>, Vec<u32>) = fitting.iter().partition(|node| own.allows(*node, spec, vacated));
        refused.add(Filter::MaxReplicas, full.len());
        let weight = |node| avoided.and_then(|all| Some(all.weight(&labels(state.nodes().at(node)?)))).unwrap_or(0);
        let keys = allowed.into_iter().map(|node| Key { avoided: weight(node), ..own.key(state, node, spec, columns) });
        let preferences = self.cache.preferences(state, &spec.task.placement.preferences);
        let present = if preferences.is_empty() { Vec::new() } else { own.by_node() };
        let mut nodes = Domain::of(keys.collect(), &preferences, &present);
        let mut placed = 0;
        for (handle, row) in tasks {
            let node = nodes.place(&mut |key| {
                columns.take(key.node, spec);
                own.take(key.node);
                let filter = columns.refusal(state, key.node, spec);
                let filter = filter.or_else(|| (!own.allows(key.node, spec, None)).then_some(Filter::MaxReplicas));
                if let Some(filter) = filter {
                    refused.add(filter, 1);
                    return None;
                }
                Some(Key { avoided: key.avoided, ..own.key(state, key.node, spec, columns) })
            });
            let Some(node) = node.and_then(|node| self.cache.node(node)) else { break };
            self.plan.groups.push(assign(*handle, row, node, self.neighbours.as_mut()));
            if let (Some(distance), Some(service), Some(node)) =
                (&mut self.distance, row.service, state.nodes().lookup(node))
            {
                distance.add(Pod { service, slot: row.slot }, node.id);
            }
            placed += 1;
        }
        placed
    }

    /// Places a task with a volume on the node that has the volume. If no node has it yet, any node will do.
    fn place_with_volume(&mut self, handle: u32, row: &TaskRow, spec: &SharedSpec, query: Query<'_>) {
        let state = self.state;
        let (nodes, required) = match self.volumes.locate(query) {
            Location::Nowhere(reason) => return self.explain_task(handle, row, Some(reason)),
            Location::Anywhere => (Vec::new(), None),
            Location::Preferred(nodes) => (nodes, None),
            Location::Required { volume, nodes } => (nodes, Some(volume)),
        };
        if let Some(owner) = spec.task.shared_network() {
            return self.place_beside(owner, required.map(|_| nodes), handle, row, spec, query);
        }
        // Wait while a stopping task still writes to the volume. Its exit triggers another plan.
        if nodes.iter().any(|node| has_stopping_writer(query, *node)) {
            return self.explain_task(handle, row, None);
        }
        let mut within = Bits::default();
        nodes.iter().for_each(|node| within.set(node.handle(), true));
        let mut refused = Refused::default();
        self.columns.ignores_availability = required.is_some() && returns(query, handle, row, &nodes);
        self.columns.is_bound_to_data = required.is_some();
        let mut placed = self.place_within(Some(&within), handle, row, spec, &mut refused);
        self.columns.is_bound_to_data = false;
        self.columns.ignores_availability = false;
        if placed.is_none() && required.is_none() {
            refused = Refused::default();
            placed = self.place_within(None, handle, row, spec, &mut refused);
        }
        match (placed, required) {
            (Some(node), _) => self.volumes.record_placement(query, node),
            (None, None) => self.explain_task(handle, row, Some(refused.explain(&spec.task))),
            (None, Some(volume)) => {
                let reason = location::explain(state, &volume, &nodes, refused.rejections(&spec.task), moves::is_due);
                self.explain_task(handle, row, Some(reason));
            }
        }
    }

    /// Places a task on a node of the service whose network namespace it joins. `data` are the nodes of its volumes.
    fn place_beside(
        &mut self,
        owner: &str,
        data: Option<Vec<NodeRef>>,
        handle: u32,
        row: &TaskRow,
        spec: &SharedSpec,
        query: Query<'_>,
    ) {
        let mut within = Bits::default();
        let nodes = location::of_network(self.state, owner).into_iter();
        let nodes = nodes.filter(|node| data.as_ref().is_none_or(|data| data.contains(node)));
        nodes.filter(|node| !has_stopping_writer(query, *node)).for_each(|node| within.set(node.handle(), true));
        let mut refused = Refused::default();
        if let Some(node) = self.place_within(Some(&within), handle, row, spec, &mut refused) {
            return self.volumes.record_placement(query, node);
        }
        let waits = || Reason::other(format!("waits for a task of {owner}, whose network it shares"));
        self.explain_task(handle, row, Some(if within.is_empty() { waits() } else { refused.explain(&spec.task) }));
        // Poll, because the placement of the owner's task triggers no plan.
        self.plan.recheck(self.now.after(OWNER_POLL));
    }

    /// Records why one task waits. `None` deletes the explanation.
    fn explain_task(&mut self, handle: u32, row: &TaskRow, reason: Option<Reason>) {
        self.plan.groups.extend(self.state.explain_task(handle, row, reason.as_ref()).map(Group::of));
    }

    /// Assigns one task to the best of `nodes`, or to the best of all nodes if `nodes` is `None`.
    fn place_within(
        &mut self,
        nodes: Option<&Bits>,
        handle: u32,
        row: &TaskRow,
        spec: &SharedSpec,
        refused: &mut Refused,
    ) -> Option<NodeRef> {
        let mut fitting = self.columns.fitting(self.state, self.cache, spec, refused, nodes);
        filter_by_affinity(self.neighbours.as_ref(), row, &mut fitting, refused);
        // A task that is bound to its data has no other zone.
        if !self.columns.is_bound_to_data {
            self.own.retain_even(self.state, spec, &mut fitting, refused);
        }
        let before = self.plan.groups.len();
        let distance = self.distance.as_ref().zip(row.service).filter(|(all, service)| all.has_others(*service));
        let avoided = distance.map(|(all, service)| all.avoided_by(Pod { service, slot: row.slot }));
        self.place_on(&fitting, &[(handle, row)], spec, avoided.as_ref(), refused);
        self.plan.groups[before..].iter().flat_map(|group| &group.changes).find_map(assigned_node)
    }

    /// Places a task that has its node already, because its service is global. It only has to fit there.
    fn place_bound(&mut self, handle: u32, row: &TaskRow, spec: &SharedSpec, query: Query<'_>) {
        let Some(node) = row.node.filter(|node| self.state.nodes().lookup(*node).is_some()) else { return };
        if has_stopping_writer(query, node) {
            return;
        }
        if self.contest.claim(query.reference, node) {
            self.columns.release(node.handle(), spec);
        }
        let only = Bits::one(node.handle());
        let mut refused = Refused::default();
        let mut fits = self.columns.fitting(self.state, self.cache, spec, &mut refused, Some(&only));
        filter_by_affinity(self.neighbours.as_ref(), row, &mut fits, &mut refused);
        if !self.own.allows(node.handle(), spec, vacated_for(self.state, row)) {
            refused.add(Filter::MaxReplicas, 1);
            fits = Bits::default();
        }
        if fits.has(node.handle()) {
            self.columns.take(node.handle(), spec);
            self.own.take(node.handle());
            self.plan.groups.push(assign(handle, row, node, self.neighbours.as_mut()));
            return;
        }
        self.explain_task(handle, row, Some(refused.explain(&spec.task)));
    }
}

/// The node of the task that stops before this one starts.
fn vacated_for(state: &State, row: &TaskRow) -> Option<u32> {
    if row.desired != TaskState::Ready {
        return None;
    }
    Some(succession::predecessor(state, row)?.node?.handle())
}

/// Whether the task must wait until another task on `node` has stopped writing. If the node is down, the task waits
/// anyway.
fn has_stopping_writer(query: Query<'_>, node: NodeRef) -> bool {
    let Query { state, service, spec, slot, .. } = query;
    state.nodes().lookup(node).is_some_and(|node| node.state == NodeState::Ready)
        && mounts::has_stopping_writer(state, service, spec, slot, node)
}

/// Whether the task replaces one that was stopped for a move of its volume, which then failed.
fn returns(query: Query<'_>, handle: u32, row: &TaskRow, nodes: &[NodeRef]) -> bool {
    let state = query.state;
    let mut others = state.rows_in_slot(query.reference, query.slot).filter(|(other, _)| *other != handle);
    nodes.iter().all(|node| state.nodes().lookup(*node).is_some_and(|node| eviction::may_return(state, row, node)))
        && others.all(|(_, other)| !other.is_live())
}

fn assigned_node(change: &Change) -> Option<NodeRef> {
    match change {
        Change::Assign { node, .. } => Some(*node),
        _ => None,
    }
}

fn assign(handle: u32, row: &TaskRow, node: NodeRef, neighbours: Option<&mut Neighbours<'_>>) -> Group {
    if let Some((neighbours, service)) = neighbours.zip(row.service) {
        neighbours.add(Candidate::of(service, row), node.handle());
    }
    Group::of(Change::Assign { task: row.reference(handle), if_version: row.version, node })
}
