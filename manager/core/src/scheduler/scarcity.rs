//! Decides who gets scarce room: global services, then the higher priority, and then each service's first replica.
//!
//! Only specs that reserve resources, publish ports in host mode or limit their tasks on a node compete. All others are
//! placed in the order of their age.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use skep_proto::model::task::RestartCondition;
use skep_proto::model::{Service, ServiceMode};

use crate::placement::columns::{Cache, Columns, Refused};
use crate::placement::service_tasks::ROUND;
use crate::placement::{settings, succession};
use crate::store::{NodeRef, Reference, ServiceRef, SharedSpec, State, TaskRow};

/// The tasks of one spec that are placed together.
#[derive(Debug, Clone, Copy)]
pub(super) struct Turn {
    pub service: ServiceRef,
    pub version: u64,
    /// At most so many.
    pub tasks: usize,
    /// `None` outside of the contest.
    priority: Option<i32>,
}

/// How much a task needs a place. The order of the variants is the order of their turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    /// An update has stopped the task before it, to make room for it.
    IsOwed,
    IsFirst,
    IsMissing,
    /// Another task serves its slot.
    Replaces,
}

#[derive(Default)]
pub(super) struct Contest {
    turns: Vec<Turn>,
    /// Room that is kept for the tasks of global services, by service and node. These tasks may not exist yet.
    kept: BTreeSet<(ServiceRef, u32)>,
    /// The highest priority of which some tasks wait for the next round.
    postponed: Option<i32>,
}

impl Turn {
    pub fn whole((service, version): (ServiceRef, u64)) -> Self {
        Self { service, version, tasks: ROUND, priority: None }
    }
}

impl Contest {
    /// Takes the room for global services out of `columns`.
    pub fn of(state: &State, cache: &mut Cache, columns: &mut Columns) -> Self {
        let mut seen = BTreeSet::new();
        let mut specs: Vec<_> = state.unplaced_specs().collect();
        specs.retain(|&(service, version)| {
            state.spec(service, version).is_some_and(competes) && seen.insert((service, version))
        });
        if specs.is_empty() {
            return Self::default();
        }
        let kept = keep_room_for_global_services(state, cache, columns);
        let turns = if specs.len() > 1 { order(state, specs) } else { Vec::new() };
        Self { turns, kept, postponed: None }
    }

    pub fn turns(&self) -> Vec<Turn> {
        self.turns.clone()
    }

    /// The tasks of a turn's spec, in the order in which they are placed.
    pub fn waiting(state: &State, turn: Turn) -> Vec<(u32, &TaskRow)> {
        let mut rows: Vec<_> = state.unplaced_of(turn.service, turn.version).take(ROUND).collect();
        if state.spec(turn.service, turn.version).is_some_and(competes) {
            rows.sort_by_cached_key(|(handle, row)| (need_of(state, row), row.slot, *handle));
        } else {
            rows.sort_unstable_by_key(|(handle, row)| (row.slot, *handle));
        }
        rows
    }

    /// Whether the turn must wait until the tasks of a higher priority have had theirs.
    pub fn must_wait(&self, turn: Turn) -> bool {
        turn.priority.is_some_and(|own| Some(own) < self.postponed)
    }

    pub fn postpone_rest(&mut self, turn: Turn) {
        self.postponed = self.postponed.max(turn.priority);
    }

    pub fn has_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    /// Whether room was kept for this task of a global service. It is then no longer kept.
    pub fn claim(&mut self, service: ServiceRef, node: NodeRef) -> bool {
        self.kept.remove(&(service, node.handle()))
    }
}

fn competes(spec: &SharedSpec) -> bool {
    spec.reserves() || !spec.host_ports.is_empty() || spec.task.placement.max_replicas > 0
}

/// `specs` has the oldest first, and that order remains among equals.
fn order(state: &State, specs: Vec<(ServiceRef, u64)>) -> Vec<Turn> {
    let mut ranked = Vec::new();
    for (reference, version) in specs {
        let Some(service) = state.services().lookup(reference) else { continue };
        let is_global = service.spec.mode == ServiceMode::Global;
        let priority = settings::priority(service);
        let waiting = state.unplaced_of(reference, version).take(ROUND);
        let needs: Vec<_> = waiting.map(|(_, row)| need_of(state, row)).collect();
        let mut need = needs.iter().copied().min().unwrap_or(Need::IsMissing);
        let has_task = || state.rows_of_service(reference).any(|(_, row)| row.is_live() && row.occupies_node());
        if need == Need::IsMissing && !has_task() {
            need = Need::IsFirst;
        }
        let tasks = match need {
            Need::IsOwed if !is_global => needs.iter().filter(|own| **own == need).count(),
            Need::IsFirst if !is_global => 1,
            Need::IsOwed | Need::IsFirst | Need::IsMissing | Need::Replaces => ROUND,
        };
        let turn = Turn { service: reference, version, tasks, priority: Some(priority) };
        ranked.push(((!is_global, Reverse(priority), need), turn));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, turn)| turn).collect()
}

fn need_of(state: &State, task: &TaskRow) -> Need {
    if succession::is_owed_room(state, task) {
        Need::IsOwed
    } else if succession::predecessor(state, task).is_some() {
        Need::Replaces
    } else {
        Need::IsMissing
    }
}

fn keep_room_for_global_services(
    state: &State,
    cache: &mut Cache,
    columns: &mut Columns,
) -> BTreeSet<(ServiceRef, u32)> {
    let mut kept = BTreeSet::new();
    let is_global = |service: &Service| service.spec.mode == ServiceMode::Global && !service.pending_delete;
    for (reference, service) in state.services().iter().filter(|(_, service)| is_global(service)) {
        let Some(spec) = state.spec(reference, service.spec_version).filter(|spec| spec.reserves()) else { continue };
        let is_restarted = spec.task.restart.as_ref().is_none_or(|policy| policy.condition == RestartCondition::Any);
        let needs_no_room = |row: &TaskRow| row.occupies_node() || (row.is_wanted() && row.is_dead() && !is_restarted);
        for node in columns.fitting(state, cache, spec, &mut Refused::default(), None).iter() {
            if !state.rows_in_slot(reference, node).any(|(_, row)| needs_no_room(row)) {
                columns.reserve(node, spec);
                kept.insert((reference, node));
            }
        }
    }
    kept
}
