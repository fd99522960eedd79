//! Records the copies of volumes on which tasks have run.

use std::collections::BTreeMap;

use skep_proto::model::volume::VolumeUser;
use skep_proto::model::{ClusterVolume, Labels, Meta, Node, NodeState, Service, TaskState, Timestamp, VolumeId};

use crate::placement::location::REPORTED_WITHIN;
use crate::placement::mounts::{self, TaskVolume};
use crate::reconcile::{Env, Plan, Planner};
use crate::store::{Change, Kind, Reference, ServiceRef, State, TaskRow, Touched};

/// The maximum number of slots in one record. Further slots find the copy as the slots of another service do.
const MAX_USERS: usize = 1024;
/// The maximum number of records that one plan changes, so that the plan fits into a log entry.
const ROUND: usize = 32;

/// The planner. Its key is a service.
#[derive(Debug, Default)]
pub struct Recorder;

impl Planner for Recorder {
    type Key = u32;
    const NAME: &'static str = "volumes";

    fn keys(&self, state: &State) -> Vec<u32> {
        let with_volumes = state.services().iter().filter(|(_, service)| mounts::needs_any(service));
        with_volumes.map(|(reference, _)| reference.handle()).collect()
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<u32> {
        // A node may have reported a volume; after a change of records, more may be left to record.
        if touched.objects.iter().any(|object| matches!(object.kind, Kind::Node | Kind::ClusterVolume)) {
            return self.keys(state);
        }
        let has_volumes = |handle: &u32| state.services().at(*handle).is_some_and(|s| mounts::needs_any(s));
        touched.tasks.iter().filter_map(|task| task.service).filter(has_volumes).collect()
    }

    fn plan(&mut self, state: &State, key: u32, env: &mut Env<'_>) -> Plan {
        plan(state, key, env)
    }
}

/// Records where the tasks of the service with that handle have their volumes.
pub fn plan(state: &State, handle: u32, env: &mut Env<'_>) -> Plan {
    let found = state.services().at(handle).and_then(|s| Some((s, state.services().reference(s.id)?)));
    let Some((service, reference)) = found.filter(|(s, _)| !s.pending_delete && mounts::needs_any(s)) else {
        return Plan::default();
    };
    let mut changed = Changed { state, records: BTreeMap::new() };
    for row in last_to_run(state, reference, env.now) {
        let Some(node) = row.node.and_then(|node| state.nodes().lookup(node)) else { continue };
        // The report of a node that is down may be outdated by an operator's choice, which leaves a record.
        let is_there = |name: &str| {
            node.description.has_volume(name)
                && (node.state == NodeState::Ready || state.volumes_named(name).is_empty())
        };
        for volume in mounts::of_task(state, row).iter().filter(|volume| is_there(&volume.name)) {
            changed.record(service, row.slot, volume, node, env);
        }
        if changed.records.len() >= ROUND {
            break;
        }
    }
    if mounts::storage(service).is_some() {
        changed.add_waiting(service, reference);
    }
    let changes = changed.into_changes();
    if changes.is_empty() {
        return Plan::default();
    }
    Plan { groups: vec![changes.into()], recheck_at: None }
}

/// Returns, for each slot, the newest task that runs or has just exited by itself. An older task may have had a volume
/// that an operator has removed since.
fn last_to_run(state: &State, service: ServiceRef, now: Timestamp) -> Vec<&TaskRow> {
    let has_run = |handle: u32, row: &TaskRow| match row.state {
        TaskState::Running => true,
        // A task that is restarted in place may run without ever becoming healthy.
        TaskState::Starting => state.in_place(handle).is_some(),
        TaskState::Complete | TaskState::Failed => now.since(Timestamp(row.updated_ms)) < REPORTED_WITHIN,
        _ => false,
    };
    let mut slots: BTreeMap<u32, &TaskRow> = BTreeMap::new();
    for (handle, row) in state.rows_of_service(service) {
        let is_newest = slots.get(&row.slot).is_none_or(|known| known.created_index < row.created_index);
        if row.slot > 0 && row.desired <= TaskState::Running && has_run(handle, row) && is_newest {
            slots.insert(row.slot, row);
        }
    }
    slots.into_values().collect()
}

/// A record without users.
pub(super) fn new_record(id: VolumeId, name: &str, node: &Node) -> ClusterVolume {
    ClusterVolume {
        id,
        meta: Meta::default(),
        path: ClusterVolume::path(name, node.id),
        owner: node.id,
        owner_name: node.description.hostname.clone(),
        users: Vec::new(),
        may_be_empty: false,
        epoch: 0,
        moving: None,
        failure: None,
        interrupted: false,
        leftovers: Vec::new(),
        labels: Labels::new(),
        settings: Labels::new(),
        backups: None,
        backup_run: None,
        standbys: Vec::new(),
        is_leased: false,
        recovery: None,
        recovery_failure: None,
        has_own_labels: false,
        failovers: Vec::new(),
        inherited: None,
        folder: None,
        reboot: None,
        returned_at: None,
    }
}

/// The records that a plan changes, by path.
struct Changed<'a> {
    state: &'a State,
    records: BTreeMap<String, ClusterVolume>,
}

impl Changed<'_> {
    fn record(&mut self, service: &Service, slot: u32, volume: &TaskVolume, node: &Node, env: &mut Env<'_>) {
        let user = VolumeUser { service: service.spec.annotations.name.clone(), slot };
        let stored = self.state.volume_on(&volume.name, node.id);
        let is_complete = |record: &ClusterVolume| record.users.contains(&user) || record.users.len() >= MAX_USERS;
        if stored.is_some_and(|record| !record.may_be_empty && is_complete(record)) {
            return;
        }
        let mut others = self.state.volumes_named(&volume.name);
        others.retain(|other| other.owner != node.id && (volume.is_pinned || other.users.contains(&user)));
        // If the task is bound to its volume, only an operator's choice moves the record to another copy.
        let is_given_up = others.iter().all(|other| volume.is_given_up(self.state, service, other));
        if volume.binds(service) && !is_given_up && stored.is_none() {
            return;
        }
        for other in others.iter().filter(|other| other.users.contains(&user)) {
            let left = self.records.entry(other.path.clone()).or_insert_with(|| (**other).clone());
            left.users.retain(|known| *known != user);
        }
        let own = self.records.entry(ClusterVolume::path(&volume.name, node.id)).or_insert_with(|| match stored {
            Some(stored) => (**stored).clone(),
            None => new_record(VolumeId::random(env.rng), &volume.name, node),
        });
        own.may_be_empty = false;
        if !is_complete(own) {
            own.users.push(user);
        }
    }

    /// Records each slot that waits for a node as a user of its volumes that have a single copy. These volumes then
    /// move if the task cannot run on their node.
    fn add_waiting(&mut self, service: &Service, reference: ServiceRef) {
        let state = self.state;
        let rows = state.rows_of_service(reference).map(|(_, row)| row);
        for row in rows.filter(|row| row.is_live() && row.node.is_none() && row.slot > 0) {
            let user = VolumeUser { service: service.spec.annotations.name.clone(), slot: row.slot };
            for volume in mounts::of_task(state, row).iter().filter(|volume| volume.is_pinned) {
                let records = state.volumes_named(&volume.name);
                let [record] = &records[..] else { continue };
                let known = self.records.get(&record.path).unwrap_or(record);
                if !known.users.contains(&user) && known.users.len() < MAX_USERS && self.records.len() < ROUND {
                    self.records
                        .entry(record.path.clone())
                        .or_insert_with(|| (**record).clone())
                        .users
                        .push(user.clone());
                }
            }
        }
    }

    /// A copy that its last service has left is outdated, and loses its record.
    fn into_changes(self) -> Vec<Change> {
        let services = self.state.services();
        let change = |mut record: ClusterVolume| {
            record.users.retain(|user| services.named(&user.service).is_some());
            match (record.meta.version.0, record.users.is_empty()) {
                (0, _) => Change::create(&record),
                (_, true) => Change::delete(&record),
                (_, false) => Change::update(&record),
            }
        };
        self.records.into_values().map(change).collect()
    }
}
