//! What one node has been sent, and what must be sent next. Pure.

use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher;
use std::sync::Arc;

use bytes::Bytes;
use skep_core::assignments::{TaskFacts, stored};
use skep_core::volumes::orders;
use skep_proto::model::registry_auth::Logins;
use skep_proto::model::session::{AssignmentChange, Assignments, Position, SpecKey};
use skep_proto::model::transfer::VolumeOrders;
use skep_proto::model::{NetworkId, NodeId, ServiceId, TaskId, TaskState, Version};
use skep_wire::convert::encode_change;

use super::derive;
use super::dirty::DirtyKeys;
use super::endpoints::{SentEndpoints, SharedChanges, Wanted};
use super::files::{self, Files, SentFiles};
use super::gateway::SentGateway;
use super::namespaces::SentNamespaces;
use super::pod_data::{Needs, SentData};
use super::subscriptions::{SubscriptionChanges, Subscriptions};
use crate::dispatcher::directory::Directory;
use crate::dispatcher::nodes::routing::Topic;
use crate::store::State;

/// By how many a node's specs may outnumber its tasks. Pruning reads all of them, so it is not done for each update.
const SPARE_SPECS: usize = 16;

/// The assignments of one session, so that only differences are sent. It has a digest of what is made for this node
/// alone, and refers to the directory for the rest.
#[derive(Debug)]
pub struct AssignmentSet {
    node: NodeId,
    hasher: RandomState,
    begun: bool,
    index: u64,
    /// Own tasks by position.
    tasks: BTreeMap<u32, (TaskId, u64)>,
    /// Specs that were sent, with the secrets, configs and documents that they refer to.
    specs: HashMap<SpecKey, (Files, Option<Arc<Needs>>)>,
    /// The spec of each own task, by position.
    spec_of: HashMap<u32, SpecKey>,
    /// The version of the registries' logins in the specs that were sent.
    logins: Option<Version>,
    networks: BTreeMap<NetworkId, u64>,
    services: BTreeMap<ServiceId, u64>,
    subscriptions: Subscriptions,
    endpoints: SentEndpoints,
    files: SentFiles,
    pod_data: SentData,
    namespaces: SentNamespaces,
    volumes: VolumeOrders,
    /// `volumes` was not sent yet.
    has_new_volumes: bool,
    gateway: SentGateway,
    /// Own tasks that the node was sent as running, by position.
    live: HashMap<u32, TaskId>,
}

/// A set, which begins with changes that are encoded already.
#[derive(Debug, PartialEq)]
pub struct Outgoing {
    pub encoded: Vec<Bytes>,
    pub set: Assignments,
}

impl AssignmentSet {
    /// A session of `node` that has sent nothing yet. `positions` are those of its hello.
    pub fn new(node: NodeId, positions: &[Position]) -> Self {
        Self {
            node,
            hasher: RandomState::new(),
            begun: false,
            index: 0,
            tasks: BTreeMap::new(),
            specs: HashMap::new(),
            spec_of: HashMap::new(),
            logins: None,
            networks: BTreeMap::new(),
            services: BTreeMap::new(),
            subscriptions: Subscriptions::default(),
            endpoints: SentEndpoints::resuming(positions),
            files: SentFiles::default(),
            pod_data: SentData::default(),
            namespaces: SentNamespaces::default(),
            volumes: VolumeOrders::default(),
            has_new_volumes: false,
            gateway: SentGateway::default(),
            live: HashMap::new(),
        }
    }

    /// First half of a step: determines what the node must watch. The caller subscribes to that before the next
    /// directory is published, so that no change is missed.
    pub fn update_subscriptions(&mut self, directory: &Directory, dirty: &DirtyKeys) -> SubscriptionChanges {
        self.update_volumes(&directory.view, dirty);
        let copies_volumes = self.copies_volumes();
        self.subscriptions.update(self.node, directory, dirty, copies_volumes)
    }

    /// Second half, with the same directory: what to send. `None` when nothing differs from what was sent.
    ///
    /// `drains` says whether a node still routes to a task, given by id and position. It is asked for running tasks
    /// that are to stop. While it returns true, the stop is held back; the position is marked when that changes.
    pub fn diff(
        &mut self,
        directory: &Directory,
        dirty: &DirtyKeys,
        changes: &SubscriptionChanges,
        drains: &mut dyn FnMut(TaskId, u32) -> bool,
    ) -> Option<Outgoing> {
        let view = &*directory.view;
        let mut out = Vec::new();
        let SharedChanges { encoded, positions, kept } = self.diff_endpoints(directory, dirty, changes);
        if changes.networks_changed || !dirty.networks.is_empty() {
            self.diff_networks(view, dirty, &mut out);
        }
        if dirty.pod_documents || changes.networks_changed || dirty.nodes.contains(&self.node) {
            self.namespaces.diff(view, &self.subscriptions.networks, &mut out);
        }
        self.diff_services(directory, dirty, changes, &mut out);
        self.diff_tasks(view, dirty, drains, &mut out);
        self.files.diff(view, &mut out);
        if dirty.all || dirty.pod_documents || dirty.cluster {
            self.pod_data.touch();
        }
        self.pod_data.diff(view, &mut out);
        if std::mem::take(&mut self.has_new_volumes) {
            out.push(AssignmentChange::SetVolumes(Box::new(self.volumes.clone())));
        }
        out.extend(self.gateway.diff(directory, self.node, dirty).into_iter().map(AssignmentChange::Gateway));

        let complete = !self.begun;
        if out.is_empty() && encoded.is_empty() && !complete {
            return None;
        }
        self.begun = true;
        self.index = self.index.max(view.index());
        let prune_specs = self.prune_specs();
        let set = Assignments { index: self.index, complete, changes: out, prune_specs, positions, kept };
        Some(Outgoing { encoded, set })
    }

    /// Forgets the specs that no task of the node refers to, if there are many. Returns whether it did.
    fn prune_specs(&mut self) -> bool {
        let is_due = self.specs.len() > self.tasks.len() + SPARE_SPECS;
        if is_due {
            let used: HashSet<&SpecKey> = self.spec_of.values().collect();
            self.specs.retain(|key, _| used.contains(key));
        }
        is_due
    }

    /// Secrets and configs that did not fit into the set before. `None` when the node has all of them.
    pub fn remaining_files(&mut self, view: &State) -> Option<Assignments> {
        let mut out = Vec::new();
        self.files.diff(view, &mut out);
        self.pod_data.diff(view, &mut out);
        (!out.is_empty()).then_some(Assignments { index: self.index, changes: out, ..Assignments::default() })
    }

    /// They also depend on the node's release, on backup targets, on the images of services, and on other nodes.
    fn update_volumes(&mut self, view: &State, dirty: &DirtyKeys) {
        let others_changed = self.copies_volumes() && !(dirty.nodes.is_empty() && dirty.services.is_empty());
        if dirty.all || dirty.volumes || dirty.cluster || dirty.nodes.contains(&self.node) || others_changed {
            let volumes = orders::of_node(view, self.node);
            self.has_new_volumes |= volumes != self.volumes;
            self.volumes = volumes;
        }
    }

    fn copies_volumes(&self) -> bool {
        !(self.volumes.folders.is_empty() && self.volumes.standbys.is_empty()) || self.partners().next().is_some()
    }

    /// The nodes with which it copies volumes.
    fn partners(&self) -> impl Iterator<Item = NodeId> {
        let moves = self.volumes.volumes.iter().filter_map(|volume| volume.peer);
        let owners = self.volumes.standbys.iter().filter_map(|standby| standby.owner);
        let standbys = self.volumes.primaries.iter().flat_map(|primary| &primary.standbys).map(|one| one.peer);
        moves.chain(owners).chain(standbys).map(|peer| peer.node)
    }

    fn diff_networks(&mut self, view: &State, dirty: &DirtyKeys, out: &mut Vec<AssignmentChange>) {
        // Every node needs the routing mesh.
        let ingress = view.ingress().map(|network| network.id);
        let networks = &self.subscriptions.networks;
        let is_wanted = |id: &NetworkId| networks.contains(id) || ingress == Some(*id);
        let keys: BTreeSet<NetworkId> = networks
            .iter()
            .chain(self.networks.keys())
            .chain(&ingress)
            .filter(|id| {
                let is_known = self.networks.contains_key(id);
                dirty.all || dirty.networks.contains(id) || is_known != is_wanted(id)
            })
            .copied()
            .collect();
        let port = view.cluster().map_or(0, |cluster| cluster.data_path_port);
        for id in keys {
            let network = is_wanted(&id).then(|| view.networks().get(id)).flatten();
            let put = network.and_then(|n| derive::overlay(n, port)).map(AssignmentChange::PutNetwork);
            send(&self.hasher, &mut self.networks, id, put, || AssignmentChange::RemoveNetwork(id), out);
        }
    }

    fn diff_services(
        &mut self,
        directory: &Directory,
        dirty: &DirtyKeys,
        changes: &SubscriptionChanges,
        out: &mut Vec<AssignmentChange>,
    ) {
        let Subscriptions { networks, services, .. } = &self.subscriptions;
        let topics = || changes.added.iter().chain(&changes.removed);
        let mut keys: BTreeSet<ServiceId> = topics().filter_map(|topic| topic.owner()?).collect();
        keys.extend(dirty.services.intersection(services));
        if dirty.all {
            keys.extend(services);
        }
        for topic in topics() {
            if let Topic::Network(id) = topic {
                keys.extend(directory.services_on(*id).filter(|service| services.contains(service)));
            }
        }
        for id in keys {
            // One that is being removed is not sent: its name and ports may already belong to another service.
            let service = directory.view.services().get(id).filter(|s| services.contains(&id) && !s.pending_delete);
            let put = service.map(|s| AssignmentChange::PutService(derive::service_view(s, networks)));
            send(&self.hasher, &mut self.services, id, put, || AssignmentChange::RemoveService(id), out);
        }
    }

    fn diff_endpoints(
        &mut self,
        directory: &Directory,
        dirty: &DirtyKeys,
        changes: &SubscriptionChanges,
    ) -> SharedChanges {
        let Subscriptions { networks, services, is_hub, .. } = &self.subscriptions;
        let mut changed = dirty.endpoints.clone();
        changed.extend(changes.added.iter().chain(&changes.removed).filter_map(|topic| topic.owner()));
        if dirty.all {
            changed.extend(services.iter().copied().map(Some).chain([None]));
        }
        let partners = self.partners().chain([self.node]).collect();
        self.endpoints.diff(directory, &Wanted { networks, services, is_hub: *is_hub, partners }, changed)
    }

    /// A new task of a spec that the node has must not pull its image with an earlier password.
    fn renew_logins(&mut self, view: &State, out: &mut Vec<AssignmentChange>) {
        let logins = view.documents().named(&Logins::path()).map(|document| document.meta.version);
        if std::mem::replace(&mut self.logins, logins) != logins {
            let mut specs: Vec<_> = self.specs.keys().filter_map(|key| stored::spec(view, *key)).collect();
            specs.sort_by_key(|spec| spec.key);
            out.extend(specs.into_iter().map(AssignmentChange::PutSpec));
        }
    }

    fn diff_tasks(
        &mut self,
        view: &State,
        dirty: &DirtyKeys,
        drains: &mut dyn FnMut(TaskId, u32) -> bool,
        out: &mut Vec<AssignmentChange>,
    ) {
        let mut tasks: BTreeMap<u32, Option<TaskFacts>> = BTreeMap::new();
        if dirty.all {
            tasks.extend(TaskFacts::on_node(view, self.node).into_iter().map(|task| (task.handle, Some(task))));
            self.tasks.keys().for_each(|handle| {
                tasks.entry(*handle).or_insert(None);
            });
        } else {
            tasks.extend(dirty.own.iter().map(|handle| (*handle, TaskFacts::at(view, *handle))));
            // Tasks that do not run yet await the ports of their service's present routes.
            let own = self.spec_of.iter().take(if dirty.services.is_empty() { 0 } else { usize::MAX });
            let of_changed = own.filter(|(_, key)| dirty.services.contains(&key.service));
            let starting = of_changed.filter_map(|(handle, _)| TaskFacts::at(view, *handle));
            tasks.extend(starting.filter(|task| derive::may_start(view, task)).map(|task| (task.handle, Some(task))));
        }
        if !tasks.is_empty() {
            self.renew_logins(view, out);
        }
        for (handle, task) in tasks {
            let mut put = task.as_ref().and_then(|task| derive::assigned(view, task, self.node));
            let was_running = self.live.remove(&handle);
            if let (Some(assigned), Some(task)) = (&mut put, &task) {
                // If this session never sent the task as running, an earlier session may have sent its stop.
                if was_running == Some(task.id) && derive::may_drain(view, task) && drains(task.id, handle) {
                    assigned.desired = TaskState::Running;
                }
                if assigned.desired <= TaskState::Running {
                    self.live.insert(handle, task.id);
                }
            }
            if let Some(key) = put.as_ref().map(|task| task.spec)
                && !self.specs.contains_key(&key)
            {
                match stored::spec(view, key) {
                    Some(spec) => {
                        self.specs.insert(key, (files::referred(&spec), Needs::of(&spec)));
                        out.push(AssignmentChange::PutSpec(spec));
                    }
                    // A task cannot be sent without its spec; the store keeps a spec as long as its tasks.
                    None => put = None,
                }
            }
            let live = put.as_ref().filter(|task| derive::is_live(task));
            let used = live.and_then(|task| Some((task.id, self.specs.get(&task.spec)?)));
            self.files.used_by(handle, used.map(|(_, (files, _))| files));
            self.pod_data.used_by(handle, used.and_then(|(task, (_, needs))| Some((task, needs.clone()?))));
            match &put {
                Some(task) => self.spec_of.insert(handle, task.spec),
                None => self.spec_of.remove(&handle),
            };
            let put = put.map(|task| (task.id, AssignmentChange::PutTask(task)));
            send_at(&self.hasher, &mut self.tasks, handle, put, AssignmentChange::RemoveTask, out);
        }
    }
}

/// Sends one key, or its removal, if that differs from what was sent.
fn send<K: Ord + Copy>(
    hasher: &RandomState,
    sent: &mut BTreeMap<K, u64>,
    key: K,
    put: Option<AssignmentChange>,
    remove: impl FnOnce() -> AssignmentChange,
    out: &mut Vec<AssignmentChange>,
) {
    match put {
        Some(change) => {
            let digest = digest(hasher, &change);
            if sent.insert(key, digest) != Some(digest) {
                out.push(change);
            }
        }
        None => {
            if sent.remove(&key).is_some() {
                out.push(remove());
            }
        }
    }
}

/// The same for tasks, whose positions are reused: another task at the position first removes the former one.
fn send_at(
    hasher: &RandomState,
    sent: &mut BTreeMap<u32, (TaskId, u64)>,
    handle: u32,
    put: Option<(TaskId, AssignmentChange)>,
    remove: impl Fn(TaskId) -> AssignmentChange,
    out: &mut Vec<AssignmentChange>,
) {
    let before = sent.get(&handle).copied();
    if let Some((old, _)) = before
        && put.as_ref().is_none_or(|(new, _)| *new != old)
    {
        sent.remove(&handle);
        out.push(remove(old));
    }
    if let Some((id, change)) = put {
        let digest = digest(hasher, &change);
        if before != Some((id, digest)) {
            sent.insert(handle, (id, digest));
            out.push(change);
        }
    }
}

fn digest(hasher: &RandomState, change: &AssignmentChange) -> u64 {
    hasher.hash_one(encode_change(change))
}
