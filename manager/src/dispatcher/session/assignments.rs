//! What one node has been sent, and what must be sent next. Pure.

use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher;
use std::sync::Arc;

use prost::Message as _;
use skep_proto::model::session::{AssignmentChange, Assignments, SpecKey};
use skep_proto::model::transfer::VolumeOrders;
use skep_proto::model::{NetworkId, NodeId, NodeState, ServiceId, TaskId, TaskState};
use skep_proto::wire::session as wire;

use super::derive;
use super::dirty::DirtyKeys;
use super::files::{self, Files, SentFiles};
use super::gateway::SentGateway;
use super::namespaces::SentNamespaces;
use super::pod_data::{Needs, SentData};
use crate::dispatcher::nodes::readiness::Unready;
use crate::dispatcher::store_api::{ClusterView, TaskFacts};

/// By how many a node's specs may outnumber its tasks. Pruning reads all of them, so it is not done for each update.
const SPARE_SPECS: usize = 16;

/// The assignments of one session: a digest for each key that was sent, so that only differences are sent.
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
    networks: BTreeMap<NetworkId, u64>,
    services: BTreeMap<ServiceId, u64>,
    /// Services whose tasks the session watches: those sent, and those being removed while their tasks still drain.
    subscribed: BTreeSet<ServiceId>,
    /// Endpoints by position: tasks of other nodes, and the node's own ones as other nodes see them.
    endpoints: BTreeMap<u32, (TaskId, u64)>,
    peers: BTreeMap<NodeId, u64>,
    /// Nodes that were down when their tasks were last compared.
    down: BTreeSet<NodeId>,
    /// Networks that each own task uses, by position.
    used: HashMap<u32, Vec<NetworkId>>,
    files: SentFiles,
    pod_data: SentData,
    namespaces: SentNamespaces,
    volumes: VolumeOrders,
    gateway: SentGateway,
    /// Own tasks that the node was sent as running, by position.
    live: HashMap<u32, TaskId>,
    /// Tasks of all nodes that accept no new connections.
    unready: Arc<Unready>,
}

/// Services whose tasks a session starts or stops to watch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Subscriptions {
    pub added: Vec<ServiceId>,
    pub removed: Vec<ServiceId>,
    /// The node's networks changed, or every key is checked.
    networks_changed: bool,
}

impl AssignmentSet {
    /// A session of `node` that has sent nothing yet.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            hasher: RandomState::new(),
            begun: false,
            index: 0,
            tasks: BTreeMap::new(),
            specs: HashMap::new(),
            spec_of: HashMap::new(),
            networks: BTreeMap::new(),
            services: BTreeMap::new(),
            subscribed: BTreeSet::new(),
            endpoints: BTreeMap::new(),
            peers: BTreeMap::new(),
            down: BTreeSet::new(),
            used: HashMap::new(),
            files: SentFiles::default(),
            pod_data: SentData::default(),
            namespaces: SentNamespaces::default(),
            volumes: VolumeOrders::default(),
            gateway: SentGateway::default(),
            live: HashMap::new(),
            unready: Arc::default(),
        }
    }

    /// Uses the readiness that nodes report of their tasks.
    pub fn with_readiness(self, unready: Arc<Unready>) -> Self {
        Self { unready, ..self }
    }

    /// First half of a step: determines the services that the node must watch. The caller subscribes to them **before**
    /// it takes the view of [`Self::diff`], so that no change is missed in between.
    pub fn update_subscriptions(&mut self, view: &dyn ClusterView, dirty: &DirtyKeys) -> Subscriptions {
        let before = self.own_networks();
        self.update_used_networks(view, dirty);
        let networks = self.own_networks();
        let mut subscriptions =
            Subscriptions { networks_changed: dirty.all || before != networks, ..Subscriptions::default() };
        let mut compare = |id: ServiceId, visible: bool| match (visible, self.subscribed.contains(&id)) {
            (true, false) => subscriptions.added.push(id),
            (false, true) => subscriptions.removed.push(id),
            (true, true) | (false, false) => {}
        };
        if dirty.all || before != networks {
            let all = view.services();
            let visible: BTreeSet<ServiceId> =
                all.iter().filter(|s| derive::is_visible(s, &networks)).map(|s| s.id).collect();
            visible.iter().for_each(|id| compare(*id, true));
            self.subscribed.iter().filter(|id| !visible.contains(id)).for_each(|id| compare(*id, false));
        } else {
            for id in &dirty.services {
                compare(*id, view.service(*id).is_some_and(|s| derive::is_visible(&s, &networks)));
            }
        }
        self.subscribed.extend(&subscriptions.added);
        subscriptions.removed.iter().for_each(|id| {
            self.subscribed.remove(id);
        });
        subscriptions
    }

    /// Second half: what to send. `None` when nothing differs from what was sent.
    ///
    /// `drains` says whether a node still routes to a task, given by id and position. It is asked for running tasks
    /// that are to stop. While it returns true, the stop is held back; the position is marked when that changes.
    pub fn diff(
        &mut self,
        view: &dyn ClusterView,
        dirty: &DirtyKeys,
        subscriptions: &Subscriptions,
        drains: &mut dyn FnMut(TaskId, u32) -> bool,
    ) -> Option<Assignments> {
        let mut out = Vec::new();
        // The networks of the first half: a change since then comes with its own mark.
        let networks = self.own_networks();

        self.diff_peers(view, dirty, &mut out);
        self.diff_networks(view, dirty, &networks, &mut out);
        if dirty.pod_documents || subscriptions.networks_changed || dirty.nodes.contains(&self.node) {
            self.namespaces.diff(view, self.node, &networks, &mut out);
        }
        let services = self.diff_services(view, dirty, subscriptions, &networks, &mut out);
        self.diff_endpoints(view, dirty, subscriptions, &networks, &services, &mut out);
        self.diff_tasks(view, dirty, &networks, drains, &mut out);
        self.files.diff(view, &mut out);
        if dirty.all || dirty.pod_documents || dirty.cluster {
            self.pod_data.touch();
        }
        self.pod_data.diff(view, &mut out);
        self.diff_volumes(view, dirty, &mut out);
        out.extend(self.gateway.diff(view, self.node, dirty).into_iter().map(AssignmentChange::Gateway));

        let complete = !self.begun;
        if out.is_empty() && !complete {
            return None;
        }
        self.begun = true;
        self.index = self.index.max(view.index());
        Some(Assignments { index: self.index, complete, changes: out, prune_specs: self.prune_specs() })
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
    pub fn remaining_files(&mut self, view: &dyn ClusterView) -> Option<Assignments> {
        let mut out = Vec::new();
        self.files.diff(view, &mut out);
        self.pod_data.diff(view, &mut out);
        (!out.is_empty()).then_some(Assignments { index: self.index, changes: out, ..Assignments::default() })
    }

    /// Networks of the node's own tasks.
    fn own_networks(&self) -> BTreeSet<NetworkId> {
        self.used.values().flatten().copied().collect()
    }

    fn update_used_networks(&mut self, view: &dyn ClusterView, dirty: &DirtyKeys) {
        let (node, used) = (self.node, &mut self.used);
        let update = |used: &mut HashMap<u32, Vec<NetworkId>>, handle: u32, task: Option<&TaskFacts>| {
            let networks: Vec<NetworkId> = task.into_iter().flat_map(|t| derive::networks_used(t, node)).collect();
            if networks.is_empty() {
                used.remove(&handle);
            } else {
                used.insert(handle, networks);
            }
        };
        if dirty.all {
            let tasks = view.tasks_on_node(node);
            let gone: Vec<u32> = {
                let now: HashSet<u32> = tasks.iter().map(|t| t.handle).collect();
                used.keys().filter(|handle| !now.contains(handle)).copied().collect()
            };
            gone.into_iter().for_each(|handle| update(used, handle, None));
            tasks.iter().for_each(|task| update(used, task.handle, Some(task)));
        } else {
            dirty.own.iter().for_each(|handle| update(used, *handle, view.task_at(*handle).as_ref()));
        }
    }

    fn diff_peers(&mut self, view: &dyn ClusterView, dirty: &DirtyKeys, out: &mut Vec<AssignmentChange>) {
        let (keys, nodes) = if dirty.all {
            let nodes: BTreeMap<NodeId, _> = view.nodes().into_iter().map(|node| (node.id, node)).collect();
            (nodes.keys().chain(self.peers.keys()).copied().collect(), nodes)
        } else {
            let nodes = dirty.nodes.iter().filter_map(|id| Some((*id, view.node(*id)?))).collect();
            (dirty.nodes.clone(), nodes)
        };
        for id in keys {
            let put = nodes.get(&id).and_then(|node| derive::peer(node)).map(AssignmentChange::PutPeer);
            send(&self.hasher, &mut self.peers, id, put, || AssignmentChange::RemovePeer(id), out);
        }
    }

    /// They also depend on the node's release, on backup targets, on the images of services, and on other nodes.
    fn diff_volumes(&mut self, view: &dyn ClusterView, dirty: &DirtyKeys, out: &mut Vec<AssignmentChange>) {
        let has_others = !(self.volumes.folders.is_empty() && self.volumes.standbys.is_empty());
        let others_changed = has_others && !(dirty.nodes.is_empty() && dirty.services.is_empty());
        if !(dirty.all || dirty.volumes || dirty.cluster || dirty.nodes.contains(&self.node) || others_changed) {
            return;
        }
        let volumes = view.volumes_of(self.node);
        if volumes != self.volumes {
            self.volumes.clone_from(&volumes);
            out.push(AssignmentChange::SetVolumes(Box::new(volumes)));
        }
    }

    fn diff_networks(
        &mut self,
        view: &dyn ClusterView,
        dirty: &DirtyKeys,
        networks: &BTreeSet<NetworkId>,
        out: &mut Vec<AssignmentChange>,
    ) {
        // Every node needs the routing mesh.
        let ingress = view.ingress();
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
            let network = is_wanted(&id).then(|| view.network(id)).flatten();
            let put = network.and_then(|n| derive::overlay(&n, port)).map(AssignmentChange::PutNetwork);
            send(&self.hasher, &mut self.networks, id, put, || AssignmentChange::RemoveNetwork(id), out);
        }
    }

    /// Returns the services whose tasks must all be checked.
    fn diff_services(
        &mut self,
        view: &dyn ClusterView,
        dirty: &DirtyKeys,
        subscriptions: &Subscriptions,
        networks: &BTreeSet<NetworkId>,
        out: &mut Vec<AssignmentChange>,
    ) -> BTreeSet<ServiceId> {
        let mut keys: BTreeSet<ServiceId> = subscriptions.added.iter().chain(&subscriptions.removed).copied().collect();
        keys.extend(dirty.services.iter().filter(|id| self.subscribed.contains(id)));
        if subscriptions.networks_changed {
            keys.extend(&self.subscribed);
        }
        for id in &keys {
            // A service that became visible after the first half comes with its own mark. One that is being removed is
            // not sent: its name and ports may already belong to another service.
            let service = view.service(*id).filter(|s| self.subscribed.contains(id) && !s.pending_delete);
            let put = service.map(|s| AssignmentChange::PutService(derive::service_view(&s, networks)));
            send(&self.hasher, &mut self.services, *id, put, || AssignmentChange::RemoveService(*id), out);
        }
        keys
    }

    fn diff_endpoints(
        &mut self,
        view: &dyn ClusterView,
        dirty: &DirtyKeys,
        subscriptions: &Subscriptions,
        networks: &BTreeSet<NetworkId>,
        services: &BTreeSet<ServiceId>,
        out: &mut Vec<AssignmentChange>,
    ) {
        let mut tasks: BTreeMap<u32, Option<TaskFacts>> = BTreeMap::new();
        for service in services {
            tasks.extend(view.tasks_of_service(*service).into_iter().map(|task| (task.handle, Some(task))));
        }
        if subscriptions.networks_changed {
            tasks.extend(view.tasks_without_service().into_iter().map(|task| (task.handle, Some(task))));
        }
        let is_down = |id: &NodeId| view.node(*id).is_some_and(|node| node.state == NodeState::Down);
        if dirty.all {
            self.down = self.peers.keys().copied().filter(is_down).collect();
        }
        for node in &dirty.nodes {
            let has_changed = if is_down(node) { self.down.insert(*node) } else { self.down.remove(node) };
            if has_changed {
                tasks.extend(view.tasks_on_node(*node).into_iter().map(|task| (task.handle, Some(task))));
            }
        }
        // A task of a service that is no longer watched may have been removed without a mark.
        let check_all = subscriptions.networks_changed || !subscriptions.removed.is_empty();
        let again: Vec<u32> = self.endpoints.keys().filter(|_| check_all).copied().collect();
        for handle in again.iter().chain(&dirty.endpoints).chain(&dirty.own) {
            tasks.entry(*handle).or_insert_with(|| view.task_at(*handle));
        }
        for (handle, task) in tasks {
            let view_of = |task: &TaskFacts| {
                let by_mesh = match task.service {
                    Some(id) if !self.subscribed.contains(&id) => return None,
                    Some(id) => view.service(id).is_some_and(|s| derive::is_in_mesh(&s)),
                    None => false,
                };
                let mut endpoint = derive::endpoint(view, task, networks, by_mesh)?;
                endpoint.serving &= !self.unready.has(task.id);
                derive::set_aside_canary(view, task, &mut endpoint);
                Some(endpoint)
            };
            let put = task.as_ref().and_then(view_of).map(|e| (e.task, AssignmentChange::PutEndpoint(e)));
            send_at(&self.hasher, &mut self.endpoints, handle, put, AssignmentChange::RemoveEndpoint, out);
        }
    }

    fn diff_tasks(
        &mut self,
        view: &dyn ClusterView,
        dirty: &DirtyKeys,
        networks: &BTreeSet<NetworkId>,
        drains: &mut dyn FnMut(TaskId, u32) -> bool,
        out: &mut Vec<AssignmentChange>,
    ) {
        let mut tasks: BTreeMap<u32, Option<TaskFacts>> = BTreeMap::new();
        if dirty.all {
            tasks.extend(view.tasks_on_node(self.node).into_iter().map(|task| (task.handle, Some(task))));
            self.tasks.keys().for_each(|handle| {
                tasks.entry(*handle).or_insert(None);
            });
        } else {
            tasks.extend(dirty.own.iter().map(|handle| (*handle, view.task_at(*handle))));
        }
        for (handle, task) in tasks {
            let lacks_network =
                |task: &TaskFacts| derive::networks_used(task, self.node).any(|network| !networks.contains(&network));
            if task.as_ref().is_some_and(lacks_network) {
                continue; // It changed after the first half; the next step sends it with its network.
            }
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
                match view.spec(key) {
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
    hasher.hash_one(wire::AssignmentChange::from(change).encode_to_vec())
}
