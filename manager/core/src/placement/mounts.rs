//! The volumes of a task's spec whose data other nodes cannot access.
//!
//! There are two kinds. A *pinned* volume exists once for all tasks that use it: the claims of manifests and the
//! volumes in a service's [`ServiceStorage`] are pinned. A *local* volume exists separately on each node, as in Docker,
//! so replicas on several nodes each have their own.

use std::collections::BTreeMap;

use skep_proto::labels::{VOLUME_POLICY_LABEL, VOLUME_WRITERS_LABEL};
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::service_storage::{MountRole, ServiceStorage};
use skep_proto::model::volume::{FOLLOW, MANY, VolumeUser};
use skep_proto::model::{ClusterVolume, Labels, NodeState, Service, TaskSpec, TaskState, protection};
use skep_proto::template::task::{TaskContext, expand_text};

use crate::store::{NodeRef, State, TaskRow};

/// A volume of one task.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskVolume {
    pub name: String,
    pub is_pinned: bool,
    pub is_written: bool,
    /// The Compose file does not name the volume.
    pub is_anonymous: bool,
    /// The labels that configure the volume's protection.
    pub labels: Labels,
}

impl TaskVolume {
    /// Whether the task must run where this volume is. `service` is the present record, so that a new label also applies
    /// to tasks that wait.
    pub fn binds(&self, service: &Service) -> bool {
        self.is_pinned || !service.spec.may_start_empty()
    }

    /// Whether a slot starts again without this copy, because the copy is an empty anonymous volume and its node is
    /// lost. Many images declare a volume that they never write to, which is not worth waiting for.
    pub fn is_given_up(&self, state: &State, service: &Service, record: &ClusterVolume) -> bool {
        if !self.is_anonymous || record.users.iter().any(|user| user.service != service.spec.annotations.name) {
            return false;
        }
        let owner = state.nodes().get(record.owner);
        let is_lost = owner.is_none_or(|node| match node.state {
            NodeState::Down | NodeState::Disconnected => true,
            NodeState::Ready => node.description.lacks_volume(&self.name),
            NodeState::Unknown => false,
        });
        is_lost
            && !record.is_leased
            && !record.is_busy()
            && owner.is_some_and(|node| node.description.is_volume_empty(&self.name))
    }
}

pub(crate) fn is_pinned(mount: &Mount) -> bool {
    mount.volume.as_ref().is_some_and(|volume| volume.pinned)
}

pub(crate) fn is_local(mount: &Mount) -> bool {
    let options = mount.volume.as_ref();
    options.is_none_or(|o| !o.scratch && o.driver.as_ref().is_none_or(|d| d.options.is_empty()))
}

/// All mounts of named volumes.
pub fn named(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    let mounts = spec.containers.iter().flat_map(|container| &container.mounts);
    mounts.filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty())
}

fn on_node(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    named(spec).filter(|mount| is_pinned(mount) || is_local(mount))
}

pub fn has_any(spec: &TaskSpec) -> bool {
    on_node(spec).next().is_some()
}

/// Whether the service has, or needs to be beside, a volume that is on one node.
pub fn needs_any(service: &Service) -> bool {
    has_any(&service.spec.task) || storage(service).is_some_and(|storage| !storage.beside.is_empty())
}

/// Returns the storage of the service, or `None` if its volumes behave as in Swarm.
pub fn storage(service: &Service) -> Option<&ServiceStorage> {
    if service.spec.may_start_empty() { None } else { service.spec.storage.as_deref() }
}

/// Returns the volumes for the task of a slot, sorted by name. A volume is left out if the template of its name depends
/// on more than the slot.
pub fn of_slot(spec: &TaskSpec, service: &Service, slot: u32) -> Vec<TaskVolume> {
    let mut volumes: BTreeMap<String, TaskVolume> = BTreeMap::new();
    let storage = storage(service);
    for name in storage.iter().flat_map(|storage| &storage.beside) {
        volumes.insert(name.clone(), TaskVolume { name: name.clone(), is_pinned: true, ..TaskVolume::default() });
    }
    for mount in on_node(spec) {
        let context = TaskContext::of_slot(&service.spec.annotations.name, slot);
        let Ok(name) = expand_text(&mount.source, &context) else { continue };
        let volume = volumes.entry(name.clone()).or_insert(TaskVolume { name, ..TaskVolume::default() });
        let labels = mount.volume.iter().flat_map(|options| &options.labels);
        let own = labels.filter(|(key, _)| protection::is_reserved(key));
        volume.labels.extend(own.map(|(key, value)| (key.clone(), value.clone())));
        volume.is_pinned |= is_pinned(mount) || storage.is_some_and(|storage| storage.volumes.contains(&mount.source));
        volume.is_anonymous |= MountRole::of(mount, storage) == MountRole::Anonymous;
        volume.is_written |= !mount.read_only;
    }
    volumes.into_values().collect()
}

pub fn of_task(state: &State, row: &TaskRow) -> Vec<TaskVolume> {
    // Use the service's present record, because its storage can change without new tasks.
    let present = row.service.and_then(|service| state.services().lookup(service));
    state.spec_of(row).map(|spec| of_slot(&spec.task, present.unwrap_or(&spec.service), row.slot)).unwrap_or_default()
}

pub fn policy(service: &Service) -> &str {
    service.spec.annotations.labels.get(VOLUME_POLICY_LABEL).map_or(FOLLOW, String::as_str)
}

/// Whether tasks of `spec` have a volume that may determine where they run.
pub fn is_bound(spec: &TaskSpec, service: &Service) -> bool {
    on_node(spec).any(|mount| is_pinned(mount) || !service.spec.may_start_empty())
        || storage(service).is_some_and(|storage| !storage.beside.is_empty())
        || spec.shared_network().is_some()
}

/// Whether `other` writes to a volume that a task of `spec` in `slot` must write to alone.
pub fn conflicts(state: &State, service: &Service, spec: &TaskSpec, slot: u32, other: &TaskRow) -> bool {
    if service.spec.annotations.labels.get(VOLUME_WRITERS_LABEL).is_some_and(|writers| writers == MANY) {
        return false;
    }
    let own = of_slot(spec, service, slot);
    let others = of_task(state, other);
    let node = other.node.and_then(|node| state.nodes().lookup(node));
    // A volume that was created beforehand may be shared storage, which its node does not report. One that its node has
    // just created, or has yet to create, is not reported either.
    let is_on_node = |volume: &TaskVolume| node.is_some_and(|node| !node.description.lacks_volume(&volume.name));
    let is_new = other.state < TaskState::Running
        || state.now().since(skep_proto::model::Timestamp(other.updated_ms)) < super::location::REPORTED_WITHIN;
    let shared = |volume: &TaskVolume| others.iter().any(|other| other.is_written && other.name == volume.name);
    own.iter().any(|volume| volume.is_written && shared(volume) && (is_new || is_on_node(volume)))
}

/// Whether a task on `node` that is being stopped still writes to a volume that a task of `spec` in `slot` must write
/// to alone.
pub fn has_stopping_writer(state: &State, service: &Service, spec: &TaskSpec, slot: u32, node: NodeRef) -> bool {
    let mut stopping = state.rows_on_node(node).filter(|(_, other)| other.occupies_node() && !other.is_live());
    has_any(spec) && stopping.any(|(_, other)| conflicts(state, service, spec, slot, other))
}

/// The volumes that the node of a task must not create empty.
pub fn recorded(state: &State, row: &TaskRow) -> Vec<String> {
    let service = row.service.and_then(|service| state.services().lookup(service));
    let node = row.node.and_then(|node| state.nodes().lookup(node));
    // The task of a global service cannot run on another node, and its volumes have no record.
    let (Some(service), Some(node), 1..) = (service, node, row.slot) else { return Vec::new() };
    let is_own = |user: &VolumeUser| user.slot == row.slot && user.service == service.spec.annotations.name;
    let has_data = |volume: &TaskVolume| match state.volume_on(&volume.name, node.id) {
        Some(record) if volume.is_given_up(state, service, record) => false,
        Some(record) => !record.may_be_empty,
        // The volume has left the node since the task was placed.
        None => state
            .volumes_named(&volume.name)
            .iter()
            .any(|record| record.users.iter().any(is_own) && !volume.is_given_up(state, service, record)),
    };
    let binding = of_task(state, row).into_iter().filter(|volume| volume.binds(service));
    binding.filter(has_data).map(|volume| volume.name).collect()
}
