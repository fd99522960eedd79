//! Decides which tasks a service has: the desired number, with the spec in force, and a replacement for each task that
//! exits.
//!
//! [`plan`] decides for one service, in this order:
//!
//! 1. A removed service loses its tasks, and then its record.
//! 2. After a failover of its data, the stack is rebooted (`reboot`). That and any return to earlier specs is a
//!    start-up, in which tasks wait for their database and are tried again (`start_up`).
//! 3. A new spec waits for its dependencies and its pre-deploy steps (`clearance`). Meanwhile, a service that is not a
//!    job keeps the tasks of its previous spec.
//! 4. Each *slot* is judged by its tasks alone ([`slot`]); as in swarmkit, a node counts as a slot of a global service.
//! 5. The number of slots and the pace of an update are decided over all slots (`replicated`, `global`, [`job`],
//!    `update`, and `paced` for the workloads of Kubernetes). Updates and drains share one budget (`disruption`).
//!
//! [`rebalance`] is a planner of its own, because it compares all services.
//!
//! Guarantees:
//! - The desired state of a task only moves forward.
//! - A new task names the newest task of its slot. The store refuses it if the slot has got another task since, so a
//!   plan on an older state cannot fill a slot twice.
//! - Each wait is computed from the state and the present time, so a new leader continues it.

pub mod clearance;
pub mod departure;
pub mod dependency;
mod disruption;
mod global;
pub mod in_place;
pub mod irreplaceable;
pub mod job;
pub mod members;
mod occupied;
mod paced;
pub mod phases;
pub mod rebalance;
mod reboot;
mod replicated;
pub mod restart;
pub mod revision;
pub mod rollout;
pub mod slot;
pub mod start_up;
#[cfg(test)]
mod tests;
mod update;
mod update_failure;
pub mod warm_up;

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::model::service::{UpdateOrder, UpdateState};
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{Service, ServiceMode, TaskSpec, TaskState, Timestamp};
use slot::Slot;
pub(crate) use update::roll_back;
pub(crate) use update_failure::holds_data;

use crate::placement::eviction::{MustMove, must_move};
use crate::placement::filter::takes_tasks;
use crate::placement::{budget, holder, mounts};
use crate::reconcile::{Env, Plan, Planner};
use crate::store::{Change, Group, Kind, NodeRef, Reference, ServiceRef, State, TaskRow, Touched};

/// The planner. Its key is a service.
#[derive(Debug, Default)]
pub struct Orchestrator {
    /// The services that wait for another service, share its network namespace, or may wait for a disruption budget.
    /// They are planned again when any service or document changes.
    waiting: BTreeSet<u32>,
}

impl Planner for Orchestrator {
    type Key = u32;
    const NAME: &'static str = "orchestrator";

    fn keys(&self, state: &State) -> Vec<u32> {
        state.services().iter().map(|(reference, _)| reference.handle()).collect()
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<u32> {
        let services = touched.objects.iter().filter(|o| o.kind == Kind::Service).map(|o| o.handle);
        let mut keys: Vec<u32> = services.chain(touched.tasks.iter().filter_map(|t| t.service)).collect();
        if !keys.is_empty() || touched.objects.iter().any(|o| o.kind == Kind::Document) {
            keys.extend(&self.waiting);
        }
        let nodes: BTreeSet<u32> = touched.objects.iter().filter(|o| o.kind == Kind::Node).map(|o| o.handle).collect();
        if !nodes.is_empty() {
            keys.extend(services_on(state, &nodes));
        }
        let volumes = touched.objects.iter().filter(|o| o.kind == Kind::ClusterVolume);
        let records = volumes.filter_map(|o| state.volumes().at(o.handle)).filter(|record| record.epoch > 0);
        for record in records.clone().filter(|record| record.reboot.is_some()) {
            let rebooting = state.services().iter().filter(|(_, one)| reboot::concerns(record, one, state.now()));
            keys.extend(rebooting.map(|(reference, _)| reference.handle()));
        }
        let nodes = records.flat_map(|record| record.leftovers.iter().map(|left| left.node).chain([record.owner]));
        let users = nodes.flat_map(|node| state.nodes().reference(node)).flat_map(|node| state.rows_on_node(node));
        keys.extend(users.filter_map(|(_, row)| Some(row.service?.handle())));
        keys
    }

    fn plan(&mut self, state: &State, key: u32, env: &mut Env<'_>) -> Plan {
        let is_draining =
            |id| state.services().reference(id).is_some_and(|service| budget::is_draining(state, service));
        let waits = state.services().at(key).is_some_and(|service| {
            dependency::waits(state, service)
                || clearance::awaited_steps(state, service).is_some()
                || is_draining(service.id)
                || service.spec.task.shared_network().is_some()
        });
        if waits {
            self.waiting.insert(key);
        } else {
            self.waiting.remove(&key);
        }
        plan(state, key, env)
    }

    /// Reports a defect of the orchestrator as a paused update, which clients and findings show.
    fn report(&self, state: &State, key: u32, defect: &str) -> Vec<Group> {
        let message = format!("update paused: the orchestrator failed, which is a defect of skep: {defect}");
        let is_new = |service: &&Arc<Service>| service.update_status.as_ref().is_none_or(|old| old.message != message);
        let service = state.services().at(key).filter(is_new);
        service.map(|s| update::set_status(s, UpdateState::Paused, &message, state.now(), None)).into_iter().collect()
    }
}

/// Returns the services that a change of `nodes` may concern: services with tasks on these nodes, and global
/// services, which may get a task there although none is pending. A removed node needs no handling, because
/// its tasks are reported as touched.
fn services_on(state: &State, nodes: &BTreeSet<u32>) -> Vec<u32> {
    let follows_nodes = |service: &Service| matches!(service.spec.mode, ServiceMode::Global | ServiceMode::GlobalJob);
    let following = state.services().iter().filter(|(_, s)| follows_nodes(s)).map(|(reference, _)| reference.handle());
    let nodes = nodes.iter().filter_map(|handle| state.nodes().reference(state.nodes().at(*handle)?.id));
    let there = nodes.flat_map(|node| state.rows_on_node(node)).filter_map(|(_, row)| Some(row.service?.handle()));
    following.chain(there).collect()
}

/// One service to plan.
pub(crate) struct Input<'a> {
    pub state: &'a State,
    pub reference: ServiceRef,
    pub service: &'a Service,
    /// Its tasks must not start yet, because it waits for another service.
    pub waits: bool,
    /// `service` holds the previous spec, because the spec in force is held back. This value must not be written to the
    /// store, and no task must be updated to it.
    pub is_previous: bool,
    /// No task of the spec in force may start yet ([`update::awaits_old_tasks`]).
    pub recreates: bool,
    /// See [`revision::stalled_at`].
    pub stalled_at: Option<u64>,
}

/// Plans the service that has `handle`.
pub fn plan(state: &State, handle: u32, env: &mut Env<'_>) -> Plan {
    let found = state.services().at(handle).and_then(|s| Some((s, state.services().reference(s.id)?)));
    let Some((service, reference)) = found else { return Plan::default() };
    let mut input = Input::new(state, reference, service);
    let groups = members::release(&input, env.now);
    if !groups.is_empty() {
        return Plan { groups, recheck_at: None };
    }
    if service.pending_delete {
        return remove_all(&input);
    }
    if service.clearance.is_some_and(|own| own.has_completed) {
        let rows = state.rows_of_service(reference);
        let groups = rows.filter_map(|(handle, row)| remove(handle, row)).map(Group::of).collect();
        return Plan { groups, recheck_at: None };
    }
    let mut groups = reboot::plan(&input, env);
    if groups.is_empty() {
        groups = start_up::retry(&input, env);
    }
    if !groups.is_empty() {
        return Plan { groups, recheck_at: None };
    }
    let is_held = clearance::is_held(state, service);
    let mut plan = clearance::plan(&input, is_held, env);
    if !plan.groups.is_empty() {
        return plan;
    }
    let keeps_previous = is_held && service.clearance.is_some() && !service.spec.mode.is_job();
    let previous = if keeps_previous { service.previous.as_ref() } else { None };
    match previous.and_then(|previous| state.spec(reference, previous.spec_version)) {
        // A one-off that a rollback has restored must not run now.
        Some(previous) if previous.tasks == 0 && !is_always_restarted(&previous.task) => return plan,
        Some(previous) => input = Input { service: &previous.service, is_previous: true, ..input },
        None if service.clearance.is_some_and(|own| own.pre_deploy.is_some()) => return plan,
        None => {}
    }
    input.waits = (is_held && !input.is_previous)
        || input.delays_restart(env.now, &mut plan)
        || start_up::delays_tasks(state, service, env.now, &mut plan);
    input.recreates = update::awaits_old_tasks(&input);
    input.stalled_at = revision::stalled_at(&input);
    let of_tasks = match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicated::plan(&input, replicas, env),
        ServiceMode::Global => global::plan(&input, env),
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => job::plan(&input, env),
    };
    if let Some(at) = of_tasks.recheck_at {
        plan.recheck(at);
    }
    Plan { groups: of_tasks.groups, ..plan }
}

fn is_always_restarted(task: &TaskSpec) -> bool {
    task.restart.as_ref().is_none_or(|policy| policy.condition == RestartCondition::Any)
}

/// All tasks of a service, with its pre-deploy steps.
fn rows<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a TaskRow> + use<'a> {
    let own = state.services().reference(service.id);
    own.into_iter().flat_map(|own| state.rows_of_service(own)).map(|(_, row)| row)
}

/// Removes the tasks of a removed service, then its record.
fn remove_all(input: &Input<'_>) -> Plan {
    let rows: Vec<(u32, &TaskRow)> = input.state.rows_of_service(input.reference).collect();
    let groups = if rows.is_empty() {
        vec![Group::of(Change::delete(input.service))]
    } else {
        rows.into_iter().filter_map(|(handle, row)| remove(handle, row)).map(Group::of).collect()
    };
    Plan { groups, recheck_at: None }
}

/// Sets the desired state of a task to remove.
pub(crate) fn remove(handle: u32, row: &TaskRow) -> Option<Change> {
    desire(handle, row, TaskState::Remove)
}

/// Changes the desired state of a task, unless it has that state or a later one.
pub(crate) fn desire(handle: u32, row: &TaskRow, to: TaskState) -> Option<Change> {
    (row.desired < to).then(|| Change::Desire { task: row.reference(handle), if_version: row.version, to })
}

/// A task to be created.
pub(crate) struct Creation {
    slot: u32,
    node: Option<NodeRef>,
    start: Start,
    restarts: Vec<u64>,
}

/// When a new task may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// As soon as it is prepared.
    Now,
    /// Not before this time, in milliseconds.
    At(u64),
    /// When the other tasks of its slot have stopped.
    AfterOthers,
}

impl Start {
    /// Starts the task at `at`, or now if `at` is absent or has passed.
    pub(crate) fn not_before(at: Option<Timestamp>, now: Timestamp) -> Self {
        at.filter(|at| *at > now).map_or(Self::Now, |at| Self::At(at.0))
    }
}

impl Creation {
    /// In a numbered slot; the scheduler chooses the node.
    pub(crate) fn in_slot(slot: u32, start: Start, restarts: Vec<u64>) -> Self {
        Self { slot, node: None, start, restarts }
    }

    /// For a global service, on this node.
    pub(crate) fn on_node(node: NodeRef, start: Start, restarts: Vec<u64>) -> Self {
        Self { slot: 0, node: Some(node), start, restarts }
    }

    /// In the slot of another task. `None` for a task of a global service that has no node.
    fn in_place_of(row: &TaskRow, start: Start) -> Option<Self> {
        Some(match row.slot {
            0 => Self::on_node(row.node?, start, Vec::new()),
            number => Self::in_slot(number, start, Vec::new()),
        })
    }
}

impl<'a> Input<'a> {
    fn new(state: &'a State, reference: ServiceRef, service: &'a Service) -> Self {
        Self { state, reference, service, waits: false, is_previous: false, recreates: false, stalled_at: None }
    }

    fn rows(&self) -> impl Iterator<Item = (u32, &'a TaskRow)> {
        self.state.rows_of_service(self.reference).filter(|(_, row)| !row.is_step())
    }

    /// Whether tasks of a cleared spec still wait for dependencies.
    fn delays_restart(&self, now: Timestamp, plan: &mut Plan) -> bool {
        if !dependency::delays_restart(self.state, self.service, now) {
            return false;
        }
        let rows = self.state.rows_of_service(self.reference).map(|(_, row)| row);
        let since = rows.filter(|row| row.is_live() && row.desired == TaskState::Ready).map(|row| row.created_ms).min();
        let until = since.map(|since| Timestamp(since).after(dependency::RESTART_WAIT));
        if let Some(until) = until
            && until > now
        {
            plan.recheck(until);
        }
        until.is_none_or(|until| until > now)
    }

    pub(crate) fn create(&self, creation: Creation, env: &mut Env<'_>) -> Change {
        self.create_of(self.service.spec_version, creation, env)
    }

    /// Creates a replacement for the slot's tasks that serves ordinary requests. During a canary, it has the stable
    /// spec.
    pub(crate) fn create_serving(&self, slot: &Slot<'_>, creation: Creation, env: &mut Env<'_>) -> Change {
        let version = self.stable_version().unwrap_or_else(|| revision::of_replacement(self, slot, creation.slot));
        self.create_after(slot, version, creation, env)
    }

    /// Creates the next task of a slot. Failures of an earlier spec neither delay the spec in force nor count against
    /// it.
    fn create_after(&self, slot: &Slot<'_>, version: u64, mut creation: Creation, env: &mut Env<'_>) -> Change {
        if version == self.service.spec_version && slot.is_outdated(self.service) {
            creation.restarts.clear();
            if matches!(creation.start, Start::At(_)) {
                creation.start = Start::Now;
            }
        }
        self.create_of(version, creation, env)
    }

    fn stable_version(&self) -> Option<u64> {
        if self.is_previous {
            return None;
        }
        let stable = self.service.canary?.stable;
        self.state.spec(self.reference, stable).map(|_| stable)
    }

    fn create_of(&self, spec_version: u64, creation: Creation, env: &mut Env<'_>) -> Change {
        let Creation { slot, node, start, restarts } = creation;
        let (desired, start_ms) = match start {
            // Any start time in the past will do: the task then starts as soon as its dependencies are met.
            Start::Now if self.waits || self.recreates => (TaskState::Ready, env.now.0.max(1)),
            Start::Now => (TaskState::Running, 0),
            Start::At(at) => (TaskState::Ready, at),
            Start::AfterOthers => (TaskState::Ready, 0),
        };
        Change::CreateTask {
            id: env.task_id(),
            service: self.reference,
            spec_version,
            slot,
            node,
            desired,
            start_ms,
            restarts,
            after: self.state.newest_in_slot(self.reference, node.map_or(slot, Reference::handle)),
        }
    }

    /// Returns the order in which a slot's tasks are replaced. It is `wanted`, but stop-first if the old and the new
    /// task would write to one volume, have one address, or be the same member.
    ///
    /// It is also stop-first if other services share the network namespace of the old task. They move only after that
    /// task has exited, and the new task may need them to listen on its ports.
    pub(crate) fn order(&self, slot: &Slot<'_>, wanted: UpdateOrder) -> UpdateOrder {
        // A task that still waits for a node would start together with its replacement.
        let stops_first = wanted == UpdateOrder::StopFirst
            || holder::has_members(self.service)
            || slot.tasks().any(|(_, row)| !row.is_dead() && self.conflicts(row))
            || update_failure::in_network_of(self.state, self.service).next().is_some();
        if stops_first { UpdateOrder::StopFirst } else { UpdateOrder::StartFirst }
    }

    fn conflicts(&self, row: &TaskRow) -> bool {
        self.state.spec_of(row).is_some_and(|old| old.task.has_fixed_address())
            || mounts::conflicts(self.state, self.service, &self.service.spec.task, row.slot, row)
    }

    /// Starts prepared tasks of a slot that may start, and plans again when the next one is due.
    pub(crate) fn start_ready(&self, slot: &Slot<'_>, env: &Env<'_>, plan: &mut Plan) {
        if self.waits || self.recreates {
            return;
        }
        let (starts, next) = slot.start_ready(self.state, env.now);
        plan.groups.extend(starts.into_iter().map(Group::of));
        if let Some(at) = next {
            plan.recheck(at);
        }
    }
}
