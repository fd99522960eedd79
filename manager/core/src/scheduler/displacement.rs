//! Makes room for a task by stopping tasks of a lower priority.
//!
//! A task with data, of a job, of a global service or under a disruption budget is never displaced. Another service
//! loses at most as many tasks as its update may stop at a time. The orchestrator replaces each displaced task, and the
//! replacement waits for room like any other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::{Service, ServiceMode, TaskState};

use super::Round;
use super::scarcity::Turn;
use crate::placement::columns::{Bits, Columns, Refused};
use crate::placement::eviction::must_move;
use crate::placement::location::{Location, Query};
use crate::placement::{filter_by_affinity, mounts, settings, succession};
use crate::pods;
use crate::store::{Change, Group, Reference, ServiceRef, SharedSpec, State, TaskRow};

/// Tasks of one spec for which room is made in one round.
const MAX_TASKS: usize = 16;

/// The tasks that may give up their room.
pub(super) struct Victims<'a> {
    /// The lowest priority of a service that reserves resources.
    lowest: i32,
    /// By node, in the order in which they are chosen. Built when a task has a higher priority than that.
    by_node: Option<BTreeMap<u32, Vec<Victim<'a>>>>,
    /// How many more tasks each service may lose.
    spare: BTreeMap<ServiceRef, u64>,
}

#[derive(Clone, Copy)]
struct Victim<'a> {
    handle: u32,
    row: &'a TaskRow,
    service: ServiceRef,
    spec: &'a SharedSpec,
    /// `None` for a task that is being stopped anyway.
    priority: Option<i32>,
}

/// A node, and the tasks that have to exit there.
struct Offer<'a> {
    node: u32,
    victims: Vec<Victim<'a>>,
}

impl<'a> Round<'a> {
    /// `waiting` are the tasks of the turn that have found no node.
    pub(super) fn make_room(&mut self, turn: Turn, waiting: &[(u32, &'a TaskRow)]) {
        let state = self.state;
        let Some((spec, service)) = state.spec(turn.service, turn.version).zip(state.services().lookup(turn.service))
        else {
            return;
        };
        if waiting.is_empty() || !spec.reserves() || !settings::displaces(service) {
            return;
        }
        let priority = settings::priority(service);
        let mut victims = self.victims.take().unwrap_or_else(|| Victims::of(state));
        if priority > victims.lowest {
            self.count_own(turn.service, turn.version);
            let mut promised = self.columns.clone();
            // The next task of an update takes the room of its own predecessor.
            let is_served =
                |row| succession::predecessor(state, row).is_some_and(|own| must_move(state, own).is_none());
            for (_, row) in waiting.iter().filter(|(_, row)| !is_served(row)).take(MAX_TASKS) {
                let query =
                    Query { state, reference: turn.service, service, spec: &spec.task, slot: row.slot, now: self.now };
                let Some(offer) = self.best_offer(&mut victims, &promised, row, spec, query) else { break };
                self.plan.groups.extend(victims.take(&offer));
                // No lower task may get the room that the first victims free.
                self.columns.reserve(offer.node, spec);
                offer.victims.iter().for_each(|victim| promised.release(offer.node, victim.spec));
                promised.reserve(offer.node, spec);
                self.own.take(offer.node);
            }
        }
        self.victims = Some(victims);
    }

    /// The offer that keeps the service's tasks apart, and displaces the lowest and the fewest tasks. `promised`
    /// is the room that is left when the earlier offers for this spec have been carried out.
    fn best_offer(
        &mut self,
        victims: &mut Victims<'a>,
        promised: &Columns,
        row: &TaskRow,
        spec: &SharedSpec,
        query: Query<'_>,
    ) -> Option<Offer<'a>> {
        let state = self.state;
        let priority = settings::priority(query.service);
        let bound_to = match self.volumes.locate(query) {
            _ if row.node.is_some() => Some(row.node.into_iter().collect()),
            Location::Required { nodes, .. } => Some(nodes),
            Location::Anywhere | Location::Preferred(_) => None,
            Location::Nowhere(_) => return None,
        };
        let is_allowed = |node: u32| bound_to.as_ref().is_none_or(|all| all.iter().any(|own| own.handle() == node));
        let mut trial = promised.clone();
        let mut offers = Vec::new();
        let spare = &mut victims.spare;
        for (node, present) in victims.by_node.get_or_insert_with(|| by_node(state, spare)) {
            if !is_allowed(*node) || !self.own.allows(*node, spec, None) {
                continue;
            }
            let mut offer = Offer { node: *node, victims: Vec::new() };
            for victim in present.iter().filter(|victim| victim.priority < Some(priority)) {
                let chosen = offer.stopped().filter(|other| other.service == victim.service).count() as u64;
                let may_stop =
                    victim.priority.is_none() || spare.get(&victim.service).is_some_and(|left| *left > chosen);
                if may_stop && !trial.has_capacity(*node, spec) {
                    trial.release(*node, victim.spec);
                    offer.victims.push(*victim);
                }
            }
            let mut fitting = trial.fitting(state, self.cache, spec, &mut Refused::default(), Some(&Bits::one(*node)));
            filter_by_affinity(self.neighbours.as_ref(), row, &mut fitting, &mut Refused::default());
            self.own.retain_even(state, spec, &mut fitting, &mut Refused::default());
            if !fitting.is_empty() {
                offers.push(offer);
            }
        }
        offers.into_iter().min_by_key(|offer| {
            let highest = offer.stopped().map(|victim| victim.priority).max();
            let own = self.own.key(state, offer.node, spec, &self.columns).own;
            (highest.is_some(), own, highest, offer.stopped().count())
        })
    }
}

impl<'a> Offer<'a> {
    /// Those that are stopped for it.
    fn stopped(&self) -> impl Iterator<Item = &Victim<'a>> {
        self.victims.iter().filter(|victim| victim.priority.is_some())
    }
}

impl<'a> Victims<'a> {
    fn of(state: &State) -> Self {
        let reserving = state.services().values().filter(|service| service.spec.task.resources.reservations.is_some());
        let lowest = reserving.map(|service| settings::priority(service)).min().unwrap_or(i32::MAX);
        Self { lowest, by_node: None, spare: BTreeMap::new() }
    }

    /// Returns the stops of the offer's victims.
    fn take(&mut self, offer: &Offer<'a>) -> Vec<Group> {
        if let Some(present) = self.by_node.as_mut().and_then(|all| all.get_mut(&offer.node)) {
            present.retain(|other| offer.victims.iter().all(|victim| victim.handle != other.handle));
        }
        let mut stops = Vec::new();
        for Victim { handle, row, service, .. } in offer.stopped() {
            self.spare.entry(*service).and_modify(|left| *left -= 1);
            let stop =
                Change::Desire { task: row.reference(*handle), if_version: row.version, to: TaskState::Shutdown };
            stops.push(Group::of(stop));
        }
        stops
    }
}

/// Also fills in `spare`.
fn by_node<'a>(state: &'a State, spare: &mut BTreeMap<ServiceRef, u64>) -> BTreeMap<u32, Vec<Victim<'a>>> {
    let mut all = BTreeMap::<u32, Vec<Victim<'a>>>::new();
    for (reference, service) in state.services().iter() {
        if service.spec.task.resources.reservations.is_none() {
            continue;
        }
        let rows = state.rows_of_service(reference).filter(|(_, row)| row.occupies_node() && !row.is_step());
        let mut serving = BTreeSet::new();
        for (handle, row) in rows {
            let Some((node, spec)) = row.node.zip(state.spec_of(row)) else { continue };
            let priority = match row.is_wanted() {
                true if row.is_running() && must_move(state, row).is_none() => Some(settings::priority(service)),
                true => continue,
                false => None,
            };
            if priority.is_some() && state.is_ready(handle) {
                serving.insert(row.slot);
            }
            all.entry(node.handle()).or_default().push(Victim { handle, row, service: reference, spec, priority });
        }
        spare.insert(reference, spare_tasks(state, service, serving.len() as u64));
    }
    for victims in all.values_mut() {
        victims.sort_by_key(|victim| (victim.priority, Reverse((victim.spec.memory, victim.spec.nano_cpus))));
    }
    all
}

fn spare_tasks(state: &State, service: &Service, serving: u64) -> u64 {
    let ServiceMode::Replicated { replicas } = service.spec.mode else { return 0 };
    let task = &service.spec.task;
    let namespace = service.spec.annotations.labels.get(STACK_LABEL).and_then(|stack| pods::namespace(state, stack));
    let is_updating = service.update_status.as_ref().is_some_and(|status| status.completed_at.is_none());
    if task.holds_data()
        || mounts::is_bound(task, service)
        || is_updating
        || namespace.is_some_and(|namespace| !namespace.budgets.is_empty())
    {
        return 0;
    }
    let missing = replicas.saturating_sub(serving);
    service.spec.update.clone().unwrap_or_default().width().saturating_sub(missing)
}
