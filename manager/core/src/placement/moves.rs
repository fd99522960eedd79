//! Finds running tasks whose move to another node would improve the [score](super::rank).
//!
//! Each move makes a service's tasks less crowded, or leaves that as it is and makes the load more even. So moves come
//! to an end. Their targets are the nodes that the scheduler will choose for the new tasks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::{Service, Timestamp};

use super::affinity::{Candidate, Neighbours};
use super::columns::{Cache, Columns, Refused};
use super::eviction::must_move;
use super::filter::takes_tasks;
use super::rank::{self, Choice, Domain};
use super::service_tasks::ServiceTasks;
use crate::store::{Reference, ServiceRef, SharedSpec, State, TaskRow};

/// A service whose tasks all run with the spec in force, and can run on other nodes.
#[derive(Clone, Copy)]
pub(crate) struct Movable<'a> {
    pub reference: ServiceRef,
    pub service: &'a Service,
    pub spec: &'a SharedSpec,
    /// Its tasks also move for the load of the nodes.
    pub evens_load: bool,
}

pub(crate) struct Move<'a> {
    pub of: Movable<'a>,
    pub task: &'a TaskRow,
    pub to: u32,
}

pub(crate) struct Search<'a> {
    state: &'a State,
    now: Timestamp,
    cache: Cache,
    /// As the scheduler will see them: with the new tasks of the moves so far, and with the old ones.
    columns: Columns,
    /// When these moves are over.
    afterwards: Columns,
    neighbours: Option<Neighbours<'a>>,
    own: ServiceTasks,
}

/// The best place for a task, beside its present one.
struct Alternative {
    choice: Choice,
    present_crowding: Vec<u32>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(state: &'a State, now: Timestamp) -> Self {
        let mut cache = Cache::default();
        cache.refresh(state);
        let columns = Columns::of(state, &cache);
        let neighbours = Neighbours::of(state);
        Self { state, now, cache, afterwards: columns.clone(), columns, neighbours, own: ServiceTasks::default() }
    }

    /// The next moves, at most one for each service. Redundancy comes first, so no task moves for the load before all
    /// services are spread.
    pub(crate) fn moves(mut self, services: &[Movable<'a>]) -> Vec<Move<'a>> {
        let mut moves = Vec::new();
        for service in services {
            if let Some(found) = self.for_redundancy(*service) {
                self.expect(&found);
                moves.push(found);
            }
        }
        if moves.is_empty() { self.for_load(services) } else { moves }
    }

    /// The move of the most crowded task that has a less crowded place.
    pub(crate) fn for_redundancy(&mut self, of: Movable<'a>) -> Option<Move<'a>> {
        let state = self.state;
        self.own.count(state, &self.cache, of.reference, of.service.spec_version, self.now);
        let present = self.own.by_node();
        let preferences = self.cache.preferences(state, &of.spec.task.placement.preferences);
        // Tasks with the same domains and the same crowding have the same alternatives.
        let mut kinds = BTreeMap::new();
        for (node, task) in running(state, of) {
            let domains: Vec<_> = preferences.iter().map(|values| values[node as usize]).collect();
            let crowding = rank::crowding(node, &preferences, &present);
            let rank = (self.afterwards.load(node), task.slot);
            let known = kinds.entry((Reverse(crowding), domains)).or_insert((rank, task));
            if rank > known.0 {
                *known = (rank, task);
            }
        }
        // A crowding of 1 is the task itself.
        kinds.retain(|(Reverse(crowding), _), _| crowding.iter().any(|count| *count > 1));
        kinds.into_values().find_map(|(_, task)| {
            let Alternative { choice, present_crowding } = self.alternative(of, task)?;
            (choice.crowding() < present_crowding).then_some(Move { of, task, to: choice.key.node })
        })
    }

    /// Always moves a task from the busiest node that can give one up.
    fn for_load(mut self, services: &[Movable<'a>]) -> Vec<Move<'a>> {
        let mut by_node = BTreeMap::<u32, Vec<_>>::new();
        for of in services.iter().filter(|of| of.evens_load) {
            running(self.state, *of).for_each(|(node, task)| by_node.entry(node).or_default().push((*of, task)));
        }
        // A large task evens out more than a small one, so it comes last, and is tried first.
        by_node.values_mut().for_each(|tasks| tasks.sort_by_key(|(of, _)| (of.spec.memory, of.spec.nano_cpus)));
        let open = self.state.nodes().iter().filter(|(_, node)| takes_tasks(node));
        let open: Vec<_> = open.map(|(node, _)| node.handle()).collect();
        let mut moved = BTreeSet::new();
        let mut moves = Vec::new();
        while let Some(node) = by_node.keys().copied().max_by_key(|node| self.afterwards.load(*node)) {
            let mut tasks = by_node.remove(&node).unwrap_or_default();
            let load = self.afterwards.load(node);
            let idlest = open.iter().copied().min_by_key(|other| self.columns.load(*other)).unwrap_or(node);
            while let Some((of, task)) = tasks.pop() {
                let may_gain = self.columns.load_with(idlest, of.spec) < load;
                if may_gain
                    && !moved.contains(&of.reference)
                    && let Some(found) = self.for_less_load(of, task, load)
                {
                    self.expect(&found);
                    moved.insert(of.reference);
                    moves.push(found);
                    by_node.insert(node, tasks);
                    break;
                }
            }
        }
        moves
    }

    fn for_less_load(&mut self, of: Movable<'a>, task: &'a TaskRow, present_load: i64) -> Option<Move<'a>> {
        self.own.count(self.state, &self.cache, of.reference, of.service.spec_version, self.now);
        let Alternative { choice, present_crowding } = self.alternative(of, task)?;
        let is_better = choice.crowding() <= present_crowding && choice.key.load < present_load;
        is_better.then_some(Move { of, task, to: choice.key.node })
    }

    /// `None` if the scheduler would choose the same node, or one that suits the task less.
    fn alternative(&mut self, of: Movable<'a>, task: &TaskRow) -> Option<Alternative> {
        let state = self.state;
        let node = task.node?.handle();
        let mut fitting = self.columns.fitting(state, &mut self.cache, of.spec, &mut Refused::default(), None);
        if let Some(neighbours) = &self.neighbours {
            let candidate = Candidate::of_spec(of.reference, of.service.spec_version);
            neighbours.retain(candidate, &[], &mut fitting, &mut Refused::default());
        }
        self.own.leave(node);
        self.own.retain_even(state, of.spec, &mut fitting, &mut Refused::default());
        let present = self.own.by_node();
        let allowed = fitting.iter().filter(|other| self.own.allows(*other, of.spec, None));
        let keys = allowed.map(|other| self.own.key(state, other, of.spec, &self.columns)).collect();
        let here = self.own.key(state, node, of.spec, &self.columns);
        self.own.stay(node);
        let preferences = self.cache.preferences(state, &of.spec.task.placement.preferences);
        let choice = Domain::of(keys, &preferences, &present).best()?;
        let loses_cluster_api = choice.key.lacks_cluster_api && !here.lacks_cluster_api;
        let leaves_followers = !here.lacks_followers && here.own == 0;
        let is_suitable =
            choice.key.node != node && choice.key.failures == 0 && !loses_cluster_api && !leaves_followers;
        is_suitable.then(|| Alternative { choice, present_crowding: rank::crowding(node, &preferences, &present) })
    }

    fn expect(&mut self, Move { of, task, to }: &Move<'_>) {
        self.columns.take(*to, of.spec);
        self.afterwards.reserve(*to, of.spec);
        if let Some(from) = task.node {
            self.afterwards.release(from.handle(), of.spec);
        }
    }
}

/// The tasks of a service with the handles of their nodes.
fn running<'a>(state: &'a State, of: Movable<'_>) -> impl Iterator<Item = (u32, &'a TaskRow)> + use<'a> {
    let rows = state.rows_of_service(of.reference).map(|(_, row)| row);
    let staying = rows.filter(|row| row.is_running() && !row.is_step() && must_move(state, row).is_none());
    staying.filter_map(|row| Some((row.node?.handle(), row)))
}
