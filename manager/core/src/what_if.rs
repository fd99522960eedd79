//! Answers "what if" for a drain and for a rebalance: makes the change on a copy of the state, and runs the leader's
//! planners there until they have nothing left to do.
//!
//! On the copy, every task starts and stops at once. No data is copied, so a move of a volume only begins.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use skep_proto::labels::{FORCE_DRAIN_LABEL, LEAVE_VOLUMES_LABEL, REBALANCE_LABEL};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::planned_move::{MoveOutcome, PlannedMove};
use skep_proto::model::status::TaskPhase;
use skep_proto::model::{Availability, NodeId, NodeState, ServiceId, ServiceMode, TaskState, TaskStatus, Timestamp};

use crate::allocator::Allocator;
use crate::orchestrator::irreplaceable::why_kept;
use crate::orchestrator::rebalance::{ONCE, Rebalancer};
use crate::placement::{mounts, relations};
use crate::reconcile::{Env, Plan, Planner};
use crate::store::{Change, Group, NodeRef, Reference, ServiceRef, State, TaskRow};
use crate::view::View;
use crate::volumes::moves::Moves;
use crate::{orchestrator, scheduler};

/// A move takes about eight rounds, and those of a service follow each other.
const MAX_ROUNDS: usize = 5000;
/// The planners' waits are skipped up to this time.
const HORIZON: Duration = Duration::from_secs(24 * 3600);
/// After so many waits without a change, the planners only poll.
const MAX_IDLE_WAITS: usize = 10;

/// What would become of each task that runs on the node. It is empty for an unknown node.
pub fn drain(view: &View, node: NodeId) -> Vec<PlannedMove> {
    let state = &*view.0;
    let Some((reference, record)) = state.nodes().reference(node).zip(state.nodes().get(node)) else {
        return Vec::new();
    };
    let mut drained = (**record).clone();
    drained.spec.availability = Availability::Drain;
    drained.spec.annotations.labels.retain(|key, _| ![FORCE_DRAIN_LABEL, LEAVE_VOLUMES_LABEL].contains(&key.as_str()));
    let tasks: Vec<_> = state.rows_on_node(reference).map(|(_, row)| row).filter(|row| row.is_running()).collect();
    let services = tasks.iter().filter_map(|row| row.service).collect();
    let after = settle(state, vec![Change::update(&drained)], &services);
    let outcome = |row| match outcome_of_drain(&after, row)? {
        stays @ MoveOutcome::Stays { .. } => Some(beside_volume(&after, row, &tasks).unwrap_or(stays)),
        other => Some(other),
    };
    sorted(tasks.iter().filter_map(|row| planned(state, row, outcome(row)?)))
}

/// A task without data follows the service that it is beside, once the volume of that service has moved.
fn beside_volume(after: &State, row: &TaskRow, tasks: &[&TaskRow]) -> Option<MoveOutcome> {
    let service = after.services().lookup(row.service?).filter(|service| !service.spec.task.holds_data())?;
    let followed: Vec<_> =
        relations::followed(after, service).map(|other| after.services().reference(other.id)).collect();
    tasks.iter().filter(|other| followed.contains(&other.service)).find_map(|other| {
        let MoveOutcome::MovesWithVolume { to } = outcome_of_drain(after, other)? else { return None };
        Some(MoveOutcome::Moves { to })
    })
}

/// The moves that a rebalance of these services would make.
pub fn rebalance(view: &View, services: &[ServiceId]) -> Vec<PlannedMove> {
    let state = &*view.0;
    let request = |id: &ServiceId| {
        let mut service = (**state.services().get(*id)?).clone();
        if !service.spec.annotations.labels.contains_key(REBALANCE_LABEL) {
            service.spec.annotations.labels.insert(REBALANCE_LABEL.into(), ONCE.into());
        }
        Some(Change::update(&service))
    };
    let references: BTreeSet<_> = services.iter().filter_map(|id| state.services().reference(*id)).collect();
    let after = settle(state, services.iter().filter_map(request).collect(), &references);
    let tasks = references.iter().flat_map(|service| state.rows_of_service(*service)).map(|(_, row)| row);
    let moved = |row: &TaskRow| planned(state, row, MoveOutcome::Moves { to: name(state, next_node(&after, row)?)? });
    sorted(tasks.filter(|row| row.is_running() && row.slot > 0).filter_map(moved))
}

/// The status changes with which agents would bring all tasks to their desired states.
pub(crate) fn instant_reports(state: &State, now: Timestamp) -> Vec<Group> {
    let mut groups = Vec::new();
    for (handle, row) in state.rows() {
        let node = row.node.and_then(|n| state.nodes().lookup(n));
        if node.is_none_or(|n| n.state != NodeState::Ready)
            || row.state < TaskState::Assigned
            || row.state.is_terminal()
        {
            continue;
        }
        let to = match row.desired {
            TaskState::Ready if row.state < TaskState::Ready => TaskState::Ready,
            TaskState::Running if row.state < TaskState::Running => TaskState::Running,
            TaskState::Shutdown | TaskState::Remove => TaskState::Shutdown,
            _ => continue,
        };
        let has_details = state.spec_of(row).is_some_and(|spec| PodDetails::of_task(&spec.task).is_some());
        let pod = (has_details && to == TaskState::Running).then(|| TaskPhase::Ready.into());
        let status = TaskStatus { pod, ..TaskStatus::new(to, now) };
        groups.extend(state.report_status(row.reference(handle), &status).map(Group::of));
    }
    groups
}

/// The copy after `changes`, and after all that follows from them for `services`.
fn settle(state: &State, changes: Vec<Change>, services: &BTreeSet<ServiceRef>) -> State {
    let mut state = apply(state.clone(), changes.into_iter().map(Group::of).collect());
    let end = state.now().after(HORIZON);
    // The ids of a copy are never stored.
    let mut rng = StdRng::seed_from_u64(!state.index());
    let mut allocator = Allocator::default();
    let mut cache = scheduler::Cache::default();
    let mut rebalancer = Rebalancer::default();
    let mut mover = Moves::default();
    let mut idle_waits = 0;
    for _ in 0..MAX_ROUNDS {
        let now = state.now();
        let mut env = Env { now, rng: &mut rng };
        let mut plans: Vec<Plan> =
            services.iter().map(|own| orchestrator::plan(&state, own.handle(), &mut env)).collect();
        plans.push(allocator.plan_missing(&state));
        plans.push(scheduler::plan(&state, &mut cache, now));
        plans.push(rebalancer.plan(&state, (), &mut env));
        // Later, a move would be given up, because no node reports its progress.
        if state.now().after(HORIZON) == end {
            plans.push(mover.plan(&state, (), &mut env));
        }
        let next = plans.iter().filter_map(|plan| plan.recheck_at).min();
        let groups = plans.into_iter().flat_map(|plan| plan.groups).chain(instant_reports(&state, now));
        let index = state.index();
        state = apply(state, groups.collect());
        match next {
            _ if state.index() != index => idle_waits = 0,
            Some(at) if at < end && idle_waits < MAX_IDLE_WAITS => {
                idle_waits += 1;
                state = state.at(at, at);
            }
            Some(_) | None => break,
        }
    }
    state
}

/// Leaves out the groups that the store refuses, as the leader does.
fn apply(state: State, groups: Vec<Group>) -> State {
    groups.into_iter().fold(state, |state, group| state.after(group).unwrap_or(state))
}

fn outcome_of_drain(after: &State, task: &TaskRow) -> Option<MoveOutcome> {
    let service = after.services().lookup(task.service?)?;
    if service.spec.mode.is_job() || task.is_step() {
        return Some(MoveOutcome::Finishes);
    }
    if service.spec.mode == ServiceMode::Global {
        return Some(MoveOutcome::Stops);
    }
    if let Some(node) = next_node(after, task) {
        return Some(MoveOutcome::Moves { to: name(after, node)? });
    }
    let own = after.nodes().lookup(task.node?)?.id;
    let volumes = mounts::of_task(after, task);
    if let Some(moving) = volumes.iter().find_map(|volume| after.volume_on(&volume.name, own)?.moving.as_ref()) {
        return Some(MoveOutcome::MovesWithVolume { to: name(after, after.nodes().reference(moving.to)?)? });
    }
    if orchestrator::dependency::is_migration(after, service) {
        return Some(MoveOutcome::Finishes);
    }
    let why =
        why_kept(after, task.id).map_or_else(|| "its replacement does not start".to_owned(), |why| why.to_string());
    Some(MoveOutcome::Stays { why })
}

/// The other node on which the task's slot runs afterwards.
fn next_node(after: &State, task: &TaskRow) -> Option<NodeRef> {
    let running = after.rows_in_slot(task.service?, task.slot).filter(|(_, row)| row.is_running() && !row.is_step());
    running.filter_map(|(_, row)| row.node).find(|node| Some(*node) != task.node)
}

fn planned(state: &State, task: &TaskRow, outcome: MoveOutcome) -> Option<PlannedMove> {
    let service = state.services().lookup(task.service?)?.spec.annotations.name.clone();
    Some(PlannedMove { service, slot: task.slot, from: name(state, task.node?)?, outcome })
}

fn name(state: &State, node: NodeRef) -> Option<String> {
    Some(state.nodes().lookup(node)?.description.hostname.clone())
}

fn sorted(moves: impl Iterator<Item = PlannedMove>) -> Vec<PlannedMove> {
    let by_task: BTreeMap<_, _> = moves.map(|one| ((one.service.clone(), one.slot), one)).collect();
    by_task.into_values().collect()
}
