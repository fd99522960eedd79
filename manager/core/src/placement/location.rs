//! Finds where a task must run to reach its data.
//!
//! The record of a volume decides. Without a record, the reports of the nodes decide. A new volume that no node has
//! reported yet is assumed to be where its task was placed. After a restore of the managers, no volume counts as new
//! until the nodes have reported.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::labels::RESTORE_FROM_LABEL;
use skep_proto::model::service_storage::ServiceStorage;
use skep_proto::model::status::{NodeNames, Reason, Rejections, VolumeProblem};
use skep_proto::model::{ClusterVolume, Node, NodeState, Service, ServiceMode, TaskSpec, TaskState, Timestamp};

use super::eviction;
use super::filter::satisfies_placement;
use super::mounts::{self, TaskVolume};
use crate::store::{NodeRef, ServiceRef, State, TaskRow};

/// A node reports a new volume within this time.
pub(crate) const REPORTED_WITHIN: Duration = Duration::from_secs(10);
/// The maximum number of nodes that an explanation names.
const NAMED: usize = 10;

/// The nodes that can run a task with its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Anywhere,
    /// These nodes have data that the task may use, but it can do without.
    Preferred(Vec<NodeRef>),
    /// The task waits for one of these nodes.
    Required {
        volume: TaskVolume,
        nodes: Vec<NodeRef>,
    },
    /// The task waits for an operator, with this explanation.
    Nowhere(Reason),
}

/// The task of a slot, whether or not it exists yet.
#[derive(Clone, Copy)]
pub struct Query<'a> {
    pub state: &'a State,
    pub reference: ServiceRef,
    /// The present record of the service.
    pub service: &'a Service,
    pub spec: &'a TaskSpec,
    pub slot: u32,
    pub now: Timestamp,
}

/// Finds the locations of volumes in one version of the state.
#[derive(Debug, Default)]
pub struct Locator {
    /// The nodes that report each volume that was asked for.
    reported: BTreeMap<String, Vec<NodeRef>>,
    /// The nodes of the tasks with each pinned volume.
    placed: Option<BTreeMap<String, NodeRef>>,
}

/// Explains why a task waits for the nodes with its volume. `rejections` say why they cannot take it, and
/// `is_due` whether a move of the volume is about to begin.
pub fn explain(
    state: &State,
    volume: &TaskVolume,
    nodes: &[NodeRef],
    rejections: Rejections,
    is_due: fn(&State, &ClusterVolume) -> bool,
) -> Reason {
    let record = match nodes {
        [only] => state.nodes().lookup(*only).and_then(|node| state.volume_on(&volume.name, node.id)),
        _ => None,
    };
    let failure = record.map(|record| (record, record.failure.as_ref().filter(|failure| !failure.requested)));
    let (nodes, move_failure) = match failure {
        Some((record, _)) if record.is_busy() || is_due(state, record) => return moving(state, record),
        Some((record, Some(failure))) => (NodeNames::one(&record.owner_name), Some(failure.reason.clone())),
        Some((_, None)) | None => (names(state, nodes), None),
    };
    waiting(volume, VolumeProblem::NodesUnsuitable { nodes, rejections, move_failure })
}

fn moving(state: &State, record: &ClusterVolume) -> Reason {
    let volume = record.name().to_owned();
    let owner = record.owner_name.clone();
    if let Some(recovery) = &record.recovery {
        return Reason::VolumeRecovering { volume, is_failover: recovery.origin.is_none() };
    }
    if state.nodes().get(record.owner).is_some_and(|node| node.state == NodeState::Down) {
        return Reason::VolumeMoveInterrupted { volume, node: owner };
    }
    let target = record.moving.as_ref().and_then(|moving| state.nodes().get(moving.to));
    Reason::VolumeMoving { volume, from: owner, to: target.map(|node| node.description.hostname.clone()) }
}

fn waiting(volume: &TaskVolume, problem: VolumeProblem) -> Reason {
    Reason::VolumeUnavailable { volume: volume.name.clone(), problem: Box::new(problem), is_pinned: volume.is_pinned }
}

fn names(state: &State, nodes: &[NodeRef]) -> NodeNames {
    let known = nodes.iter().filter_map(|node| state.nodes().lookup(*node));
    let names = known.map(|node| node.description.hostname.clone()).take(NAMED).collect();
    NodeNames { names, has_more: nodes.len() > NAMED }
}

impl Locator {
    /// Where all volumes of the task are.
    pub fn locate(&mut self, query: Query<'_>) -> Location {
        let volumes = mounts::of_slot(query.spec, query.service, query.slot);
        let binding = volumes.into_iter().filter(|volume| volume.binds(query.service));
        binding.fold(Location::Anywhere, |all, volume| both(query.state, all, self.locate_volume(query, volume)))
    }

    /// Notes that a task was placed on `node`. Its pinned volumes that do not exist yet count as being on that node
    /// from now on.
    pub fn record_placement(&mut self, query: Query<'_>, node: NodeRef) {
        for volume in mounts::of_slot(query.spec, query.service, query.slot) {
            if volume.is_pinned {
                self.placed(query.state).entry(volume.name).or_insert(node);
            }
        }
    }

    fn locate_volume(&mut self, query: Query<'_>, volume: TaskVolume) -> Location {
        let Query { state, service, slot, .. } = query;
        let records = state.volumes_named(&volume.name);
        let name = &service.spec.annotations.name;
        let own = records.iter().find(|r| r.users.iter().any(|user| user.slot == slot && user.service == *name));
        let mut candidates = records.iter().filter(|record| own.is_none_or(|own| own.id == record.id));
        let is_awaited = |record: &ClusterVolume| record.recovery.is_some() && owner(state, record).is_err();
        if let Some(record) = candidates.find(|record| eviction::is_stopping(record) || is_awaited(record)) {
            return Location::Nowhere(moving(state, record));
        }
        match (own, records.is_empty()) {
            (Some(own), _) if volume.is_given_up(state, service, own) => Location::Anywhere,
            (Some(own), _) => match owner(state, own) {
                Ok(node) => Location::Required { volume, nodes: vec![node] },
                Err(why) => Location::Nowhere(waiting(&volume, why)),
            },
            (None, false) => among_records(query, volume, &records),
            (None, true) => self.among_reports(query, volume),
        }
    }

    fn among_reports(&mut self, query: Query<'_>, volume: TaskVolume) -> Location {
        let Query { state, now, .. } = query;
        let reported = self.reported.entry(volume.name.clone()).or_insert_with(|| {
            let nodes = state.nodes().iter().filter(|(_, node)| node.description.has_volume(&volume.name));
            nodes.map(|(reference, _)| reference).collect()
        });
        let last = last_of_slot(query);
        if let Some((_, node)) = last.filter(|(_, node)| reported.contains(node)) {
            return Location::Required { volume, nodes: vec![node] };
        }
        if !reported.is_empty() {
            return among(query, volume, reported.clone());
        }
        if volume.labels.contains_key(RESTORE_FROM_LABEL) || state.awaits_nodes() {
            return Location::Nowhere(Reason::VolumeRecovering { volume: volume.name, is_failover: false });
        }
        if volume.is_pinned
            && let Some(node) = self.placed(state).get(&volume.name).copied()
        {
            return Location::Required { volume, nodes: vec![node] };
        }
        match last {
            Some((before, node)) if now.since(Timestamp(before.created_ms)) < REPORTED_WITHIN => {
                Location::Preferred(vec![node])
            }
            Some(_) | None => home(query, &volume).map_or(Location::Anywhere, |home| Location::Preferred(vec![home])),
        }
    }

    fn placed(&mut self, state: &State) -> &mut BTreeMap<String, NodeRef> {
        self.placed.get_or_insert_with(|| {
            let services = state.services().iter().filter(|(_, service)| mounts::needs_any(service));
            let rows = services.flat_map(|(service, _)| state.rows_of_service(service));
            let mut placed = BTreeMap::new();
            for (_, row) in rows.filter(|(_, row)| row.occupies_node()) {
                for volume in mounts::of_task(state, row).into_iter().filter(|volume| volume.is_pinned) {
                    placed.extend(row.node.map(|node| (volume.name, node)));
                }
            }
            placed
        })
    }
}

/// Returns the node on which the apply has found room for all users of a new volume.
fn home(query: Query<'_>, volume: &TaskVolume) -> Option<NodeRef> {
    if !volume.is_pinned {
        return None;
    }
    // Further replicas that each have their own volume are not part of the group, and are spread over the nodes.
    let is_of_group = |storage: &&ServiceStorage| query.slot == 1 || storage.volumes.contains(&volume.name);
    let home = mounts::storage(query.service).filter(is_of_group)?.home?;
    query.state.nodes().reference(home)
}

/// The nodes on which a task can join the network namespace of a task of that service.
pub fn of_network(state: &State, service: &str) -> Vec<NodeRef> {
    let service = state.services().named(service).and_then(|service| state.services().reference(service.id));
    let rows = service.into_iter().flat_map(|service| state.rows_of_service(service)).map(|(_, row)| row);
    rows.filter(|row| row.is_live() && row.occupies_node() && !row.is_step()).filter_map(|row| row.node).collect()
}

/// The node of a record, or why it does not have the data.
pub(crate) fn owner(state: &State, record: &ClusterVolume) -> Result<NodeRef, VolumeProblem> {
    let name = || record.owner_name.clone();
    let found = state.nodes().reference(record.owner).zip(state.nodes().get(record.owner));
    let (reference, node) = found.ok_or_else(|| VolumeProblem::NodeRemoved { node: name() })?;
    if node.state == NodeState::Ready && !record.may_be_empty && node.description.lacks_volume(record.name()) {
        return Err(match &record.recovery_failure {
            Some(failure) => VolumeProblem::RecoveryFailed { node: name(), detail: failure.reason.clone() },
            None => VolumeProblem::Lost { node: name() },
        });
    }
    Ok(reference)
}

/// Locates a volume that other slots or services have used, for a slot that has no record of its own.
fn among_records(query: Query<'_>, volume: TaskVolume, records: &[Arc<ClusterVolume>]) -> Location {
    let owners: Vec<Result<NodeRef, VolumeProblem>> = records.iter().map(|record| owner(query.state, record)).collect();
    let nodes: Vec<NodeRef> = owners.iter().flatten().copied().collect();
    match owners.into_iter().find_map(Result::err) {
        // The copy that is gone may be the one that this task needs.
        Some(why) if volume.is_pinned || in_use(query, &nodes).is_empty() => Location::Nowhere(waiting(&volume, why)),
        Some(_) | None => among(query, volume, nodes),
    }
}

/// Chooses among copies of which none is known to be this slot's.
fn among(query: Query<'_>, volume: TaskVolume, mut nodes: Vec<NodeRef>) -> Location {
    let Query { state, service, spec, .. } = query;
    let in_use = if volume.is_pinned { Vec::new() } else { in_use(query, &nodes) };
    if !in_use.is_empty() {
        // Another replica has the service's data, so this one may start without any.
        nodes.retain(|node| !in_use.contains(node));
        return Location::Preferred(nodes);
    }
    let those = |nodes: &[NodeRef], holds: &dyn Fn(&Node) -> bool| -> Vec<NodeRef> {
        nodes.iter().copied().filter(|node| state.nodes().lookup(*node).is_some_and(|node| holds(node))).collect()
    };
    // Whether a node is available does not count: the current copy may be on one that is down.
    let allowed = those(&nodes, &|node| satisfies_placement(node, &spec.placement));
    let with_data = those(&allowed, &|node| !node.description.is_volume_empty(&volume.name));
    let copies = match service.spec.mode {
        ServiceMode::Replicated { replicas: tasks } | ServiceMode::ReplicatedJob { max_concurrent: tasks, .. }
            if !volume.is_pinned =>
        {
            usize::try_from(tasks).unwrap_or(usize::MAX).max(1)
        }
        _ => 1,
    };
    if with_data.len() > copies && volume.is_written {
        let why = VolumeProblem::Ambiguous { nodes: names(state, &with_data) };
        return Location::Nowhere(waiting(&volume, why));
    }
    if copies == 1 && !with_data.is_empty() {
        nodes = with_data;
    }
    if volume.is_pinned {
        nodes.truncate(1);
    }
    Location::Required { volume, nodes }
}

/// Returns the nodes among `nodes` on which other slots of the service have a task.
fn in_use(query: Query<'_>, nodes: &[NodeRef]) -> Vec<NodeRef> {
    let rows = query.state.rows_of_service(query.reference);
    let others = rows.filter(|(_, other)| other.slot != query.slot && other.occupies_node());
    let used: std::collections::BTreeSet<NodeRef> = others.filter_map(|(_, other)| other.node).collect();
    nodes.iter().copied().filter(|node| used.contains(node)).collect()
}

/// The last task of the slot that may have had its volumes, and its node. A node that rejects a task creates no
/// volumes.
fn last_of_slot(query: Query<'_>) -> Option<(&TaskRow, NodeRef)> {
    let rows = query.state.rows_in_slot(query.reference, query.slot).map(|(_, row)| row);
    let placed = rows.filter(|row| row.state != TaskState::Rejected).filter_map(|row| Some((row, row.node?)));
    placed.max_by_key(|(row, _)| row.created_index)
}

/// Combines two locations into the location of a task that needs the volumes of both.
fn both(state: &State, first: Location, second: Location) -> Location {
    use Location::{Anywhere, Nowhere, Preferred, Required};
    match (first, second) {
        (Nowhere(why), _) | (_, Nowhere(why)) => Nowhere(why),
        (Required { volume, nodes }, Required { volume: other, nodes: others }) => {
            let common: Vec<NodeRef> = nodes.iter().copied().filter(|node| others.contains(node)).collect();
            if !common.is_empty() {
                return Required { volume, nodes: common };
            }
            let nodes = names(state, &nodes);
            let other_nodes = names(state, &others);
            Nowhere(waiting(&volume, VolumeProblem::Split { nodes, other_volume: other.name, other_nodes }))
        }
        (required @ Required { .. }, _) | (_, required @ Required { .. }) => required,
        (preferred @ Preferred(_), _) | (Anywhere, preferred) => preferred,
    }
}
