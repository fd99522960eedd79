//! Moves running tasks to the nodes that would get them today, such as a node that has joined or come back.
//!
//! This happens only if the operator requests it, with the service's label [`REBALANCE_LABEL`]. All such services are
//! planned together, in rounds. A round moves at most one task of each service, and only of one whose slots all serve,
//! so it stays within the service's budget. The next round begins when these moves are over.
//!
//! A move is a replacement in the same slot. The new task runs before the old one is stopped, unless the two cannot run
//! at the same time, or the service has one replica and its updates stop first.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::labels::REBALANCE_LABEL;
use skep_proto::model::service::{UpdateOrder, UpdateState};
use skep_proto::model::{NodeId, Service, ServiceId, ServiceMode, Timestamp};

use super::slot::Slot;
use super::{Creation, Input, Start, clearance, disruption, in_place, is_always_restarted, must_move, update_failure};
use crate::placement::moves::{Movable, Move, Search};
use crate::placement::succession::{is_refused, predecessor};
use crate::placement::{distance, holder, mounts, rank, settings};
use crate::reconcile::{Env, Plan, Planner};
use crate::store::{Change, Group, Kind, Reference, ServiceRef, State, TaskRow, Touched};

/// A value of the label: spread the service's tasks whenever that is needed.
pub const AUTO: &str = "auto";
/// A value of the label: spread them once, and even out the load of the nodes. The label is then removed.
pub const ONCE: &str = "once";
/// Shortest time between two moves of a service, so that the tasks of a large one do not all restart at once. A client
/// also gets this time to name further services.
const PAUSE: Duration = Duration::from_secs(1);
/// After this time, a service that is still changing no longer holds up the moves of the others.
const PATIENCE: Duration = Duration::from_secs(60);

/// The planner. It has one key, because the moves of all services compete for the same nodes.
#[derive(Debug, Default)]
pub struct Rebalancer {
    /// The handles of the services that had the label at the last plan.
    requested: BTreeSet<u32>,
}

/// A service whose replicas all run on one node or in one domain, although another one could take a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Together {
    pub service: ServiceId,
    /// The node of a replica.
    pub node: NodeId,
    /// The value that they share of the service's first spread preference. `None` if they share their node.
    pub domain: Option<String>,
    pub free: NodeId,
    pub since: Timestamp,
}

/// How far a service is from its next move.
enum Readiness<'a> {
    /// It may move from this time on.
    At(Timestamp, Movable<'a>),
    /// Tasks have been starting or stopping since that time.
    Changing(Timestamp),
    /// Its tasks cannot move, or some of them wait for something else.
    Never,
}

impl Planner for Rebalancer {
    type Key = ();
    const NAME: &'static str = "rebalancer";

    fn keys(&self, _: &State) -> Vec<()> {
        vec![()]
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<()> {
        let has_label = |handle| state.services().at(handle).is_some_and(|service| request_of(service).is_some());
        let is_due = touched.objects.iter().any(|object| match object.kind {
            Kind::Service => has_label(object.handle),
            kind => kind == Kind::Node && !self.requested.is_empty(),
        }) || touched
            .tasks
            .iter()
            .any(|task| task.service.is_some_and(|service| self.requested.contains(&service)));
        if is_due { vec![()] } else { Vec::new() }
    }

    fn plan(&mut self, state: &State, (): (), env: &mut Env<'_>) -> Plan {
        let requested: Vec<_> = state.services().iter().filter(|(_, service)| request_of(service).is_some()).collect();
        self.requested = requested.iter().map(|(reference, _)| reference.handle()).collect();
        let mut plan = Plan::default();
        let mut due = Vec::new();
        let mut finished = Vec::new();
        let mut is_round_over = true;
        for (reference, service) in requested {
            match readiness(state, reference, service) {
                Readiness::At(at, movable) if at <= env.now => due.push(movable),
                Readiness::At(at, _) => {
                    is_round_over &= at > env.now.after(PAUSE);
                    plan.recheck(at);
                }
                Readiness::Changing(since) if env.now < since.after(PATIENCE) => {
                    is_round_over = false;
                    plan.recheck(since.after(PATIENCE));
                }
                Readiness::Changing(_) => {}
                Readiness::Never => finished.push(&**service),
            }
        }
        if !is_round_over {
            return plan;
        }
        let moves = if due.is_empty() { Vec::new() } else { Search::new(state, env.now).moves(&due) };
        plan.groups.extend(moves.iter().filter_map(|found| begin(state, found, env)));
        // A service that lacks room now may get it from these moves, so no request ends yet.
        if !plan.groups.is_empty() {
            return plan;
        }
        if moves.is_empty() {
            finished.extend(due.iter().map(|movable| movable.service));
        }
        finished.retain(|service| is_requested_once(service));
        plan.groups.extend(finished.into_iter().map(|service| Group::of(Change::update(&without_label(service)))));
        plan
    }
}

pub(super) fn is_requested_once(service: &Service) -> bool {
    request_of(service) == Some(ONCE)
}

/// The services that the loss of one node or one domain would stop without need.
pub fn together(state: &State) -> Vec<Together> {
    let mut search = None;
    let mut all = Vec::new();
    for (reference, service) in state.services().iter() {
        if !matches!(service.spec.mode, ServiceMode::Replicated { replicas: 2.. }) {
            continue;
        }
        let running = state.rows_of_service(reference).filter(|(_, row)| row.is_running());
        let mut nodes = running.filter_map(|(_, row)| state.nodes().lookup(row.node?));
        let Some(first) = nodes.next() else { continue };
        let preference = service.spec.task.placement.preferences.first();
        let domain_of = |node| preference.map(|preference| rank::value(preference, node));
        let mut is_one_node = true;
        let is_one_place = nodes.all(|other| {
            is_one_node &= other.id == first.id;
            other.id == first.id || (preference.is_some() && domain_of(other) == domain_of(first))
        });
        if is_one_place
            && let Readiness::At(since, movable) = readiness(state, reference, service)
            && let Some(found) = search.get_or_insert_with(|| Search::new(state, state.now())).for_redundancy(movable)
            && let Some(free) = state.nodes().at(found.to)
            && (is_one_node || domain_of(free) != domain_of(first))
        {
            let domain = if is_one_node { None } else { domain_of(first).map(str::to_owned) };
            all.push(Together { service: service.id, node: first.id, domain, free: free.id, since });
        }
    }
    all
}

fn request_of(service: &Service) -> Option<&str> {
    service.spec.annotations.labels.get(REBALANCE_LABEL).map(String::as_str).filter(|how| [AUTO, ONCE].contains(how))
}

fn readiness<'a>(state: &'a State, reference: ServiceRef, service: &'a Service) -> Readiness<'a> {
    let ServiceMode::Replicated { replicas } = service.spec.mode else { return Readiness::Never };
    let Some(spec) = state.spec(reference, service.spec_version) else { return Readiness::Never };
    if !can_move(state, service) {
        return Readiness::Never;
    }
    // The stop of a task on a lost node is never reported.
    let is_present = |row: &TaskRow| !row.is_dead() && (row.is_wanted() || !holder::is_lost(state, row));
    let rows: Vec<_> = state.rows_of_service(reference).filter(|(_, row)| is_present(row)).collect();
    if (rows.len() as u64) < replicas || rows.iter().any(|(handle, row)| is_stuck(state, *handle, row)) {
        return Readiness::Never;
    }
    let changed_at = rows.iter().map(|(_, row)| Timestamp(row.updated_ms)).max().unwrap_or_default();
    let is_settled = |(handle, row): &(u32, &TaskRow)| {
        row.spec_version == service.spec_version && disruption::serves(state, *handle, row)
    };
    if rows.len() as u64 > replicas || !rows.iter().all(is_settled) {
        return Readiness::Changing(changed_at);
    }
    let delay = service.spec.update.as_ref().map_or(Duration::ZERO, |update| update.delay);
    let at = changed_at.after(delay.max(PAUSE)).max(service.meta.updated_at.after(PAUSE));
    // Another node may lack a path that the task mounts, and a pod may prefer its present neighbours.
    let evens_load = is_requested_once(service)
        && !service.spec.mounts().any(|mount| mount.host_path().is_some())
        && !settings::packs(service)
        && !distance::concerns(service);
    Readiness::At(at, Movable { reference, service, spec, evens_load })
}

/// Whether the task waits for something that a rebalance cannot wait for.
fn is_stuck(state: &State, handle: u32, row: &TaskRow) -> bool {
    let is_failing = in_place::is_unready(state, handle) && in_place::has_failed(state, handle, row);
    let lacks_node = is_refused(state, row) && predecessor(state, row).is_none();
    row.is_wanted()
        && (is_failing || lacks_node || in_place::is_stopped(state, handle) || must_move(state, row).is_some())
}

fn can_move(state: &State, service: &Service) -> bool {
    let task = &service.spec.task;
    let may_be_one_off = service.spec.mode == (ServiceMode::Replicated { replicas: 1 }) && !is_always_restarted(task);
    let shares_network =
        task.shared_network().is_some() || update_failure::in_network_of(state, service).next().is_some();
    let has_data = mounts::is_bound(task, service) || (task.holds_data() && service.spec.storage.is_some());
    let update = service.update_status.as_ref().map(|status| status.state);
    !(service.pending_delete
        || matches!(update, Some(UpdateState::Paused | UpdateState::RollbackPaused))
        || has_data
        || may_be_one_off
        || shares_network
        || holder::has_members(service)
        || service.canary.is_some()
        || clearance::is_held(state, service))
}

fn begin(state: &State, Move { of, task, .. }: &Move<'_>, env: &mut Env<'_>) -> Option<Group> {
    let input = Input::new(state, of.reference, of.service);
    let mut slot = Slot::default();
    state.rows_in_slot(of.reference, task.slot).for_each(|(handle, row)| slot.push(handle, row));
    let wanted = match of.service.spec.mode {
        ServiceMode::Replicated { replicas: 1 } => of.service.spec.update.clone().unwrap_or_default().order,
        _ => UpdateOrder::StartFirst,
    };
    let start = match input.order(&slot, wanted) {
        UpdateOrder::StartFirst => Start::Now,
        UpdateOrder::StopFirst if is_requested_once(of.service) => Start::AfterOthers,
        // Nobody has asked for an interruption now.
        UpdateOrder::StopFirst => return None,
    };
    Some(Group::of(input.create(Creation::in_slot(task.slot, start, Vec::new()), env)))
}

fn without_label(service: &Service) -> Service {
    let mut changed = service.clone();
    changed.spec.annotations.labels.remove(REBALANCE_LABEL);
    changed
}
