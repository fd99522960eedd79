//! The assignments in memory, and what a message of the managers changes in them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use skep_proto::model::container::MountKind;
use skep_proto::model::gateway::GatewayOrders;
use skep_proto::model::session::{
    AssignedFile, AssignedSpec, AssignedTask, AssignmentChange, Assignments, FileContent, FileId, Position, SpecKey,
};
use skep_proto::model::transfer::{VolumeOrders, VolumeRole};
use skep_proto::model::view::NetworkView;
use skep_proto::model::{ServiceId, TaskId};
use skep_proto::template::task::is_template;

use super::{Loaded, Table, Write};
use crate::task::step::Goal;

/// Why a message with assignments is refused. Its session must end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RefusedSet {
    /// The manager has older assignments than this node.
    #[error("the manager is at index {found}, this node has seen {seen}")]
    Behind { found: u64, seen: u64 },
    #[error("the manager sent a part of the assignments, but all of them were requested")]
    Part,
    #[error("task {task} refers to a spec that the manager did not send")]
    UnknownSpec { task: TaskId },
}

#[derive(Debug, Clone, PartialEq)]
pub struct AssignedEntry {
    pub task: AssignedTask,
    /// The managers no longer assign the task. It stays here until it is removed from the node.
    pub gone: bool,
}

/// All assignments of this node.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct AssignmentSet {
    /// Index of the latest message. It never decreases.
    pub index: u64,
    /// Data is missing here or on disk: only a complete message is accepted.
    pub incomplete: bool,
    pub tasks: BTreeMap<TaskId, AssignedEntry>,
    /// Also specs without a task, until the managers allow to prune them.
    pub specs: BTreeMap<SpecKey, Arc<AssignedSpec>>,
    pub view: Arc<NetworkView>,
    /// The digest of each service's endpoints in `view`. In memory only, so that a new process gets all endpoints.
    pub positions: BTreeMap<ServiceId, u64>,
    /// Secrets and configs. They are in memory only, and the managers send them again after a restart.
    pub files: Arc<BTreeMap<FileId, Option<FileContent>>>,
    /// In memory only, too; `None` until the managers have sent a complete set.
    pub volumes: Option<Arc<VolumeOrders>>,
    pub gateway: Option<GatewayOrders>,
    /// The volumes that have a standby, or are being moved or restored: another copy may become the current one.
    pub movable: Vec<String>,
}

impl From<&Loaded> for AssignmentSet {
    fn from(loaded: &Loaded) -> Self {
        let specs: BTreeMap<_, _> = loaded.specs.iter().map(|spec| (spec.key, Arc::new(spec.clone()))).collect();
        let tasks = loaded
            .tasks
            .iter()
            // A task without its spec cannot run; the managers send both again.
            .filter(|(_, (task, _))| specs.contains_key(&task.spec))
            .map(|(id, (task, gone))| (*id, AssignedEntry { task: task.clone(), gone: *gone }))
            .collect::<BTreeMap<_, _>>();
        let incomplete = loaded.incomplete || tasks.len() < loaded.tasks.len();
        let view = Arc::new(loaded.view.clone());
        Self {
            index: loaded.index,
            incomplete,
            tasks,
            specs,
            view,
            positions: BTreeMap::new(),
            files: Arc::default(),
            volumes: None,
            gateway: None,
            movable: loaded.movable.clone(),
        }
    }
}

impl AssignmentSet {
    /// Applies a message, and returns the writes that store the result.
    ///
    /// # Errors
    /// When the message is refused. Then nothing has changed.
    pub fn apply(&mut self, set: Assignments) -> Result<Vec<Write>, RefusedSet> {
        if set.index < self.index {
            return Err(RefusedSet::Behind { found: set.index, seen: self.index });
        }
        let lacks = |kept: &Position| self.positions.get(&kept.service) != Some(&kept.digest);
        if (self.incomplete && !set.complete) || set.kept.iter().any(lacks) {
            return Err(RefusedSet::Part);
        }
        self.check_specs(&set)?;
        let mut writes = Vec::new();
        if set.complete {
            self.apply_complete(&set, &mut writes);
        }
        for change in set.changes {
            self.change(change, &mut writes);
        }
        for Position { service, digest } in set.positions {
            match digest {
                0 => self.positions.remove(&service),
                _ => self.positions.insert(service, digest),
            };
        }
        if set.prune_specs {
            writes.extend(self.drop_unused_specs());
        }
        if let Some(movable) = self.volumes.as_deref().map(movable)
            && (movable != self.movable || (set.complete && !movable.is_empty()))
        {
            writes.push(Write::movable(&movable));
            self.movable = movable;
        }
        self.index = set.index;
        self.incomplete = false;
        writes.push(Write::number("index", set.index));
        Ok(writes)
    }

    /// The goal of each task.
    pub fn goals(&self) -> Vec<(TaskId, Goal)> {
        // Managers that were restored from a backup do not know all tasks, and so cannot wait for them to stop.
        let strays = self.tasks.values().filter(|entry| entry.gone && !entry.task.observed.is_terminal());
        let in_use: BTreeSet<&str> = strays.flat_map(|entry| self.volumes_of(entry)).collect();
        let must_wait = |entry| !in_use.is_empty() && self.volumes_of(entry).any(|name| in_use.contains(name));
        let goal = |entry: &AssignedEntry| match Goal::of(entry.task.desired) {
            _ if entry.gone => Goal::Gone,
            // The managers have replaced it by another task.
            _ if entry.task.observed.is_terminal() => Goal::Shutdown,
            goal => goal,
        };
        let goals = self.tasks.iter().map(|(id, entry)| match goal(entry) {
            Goal::Running if must_wait(entry) => (*id, Goal::Ready),
            goal => (*id, goal),
        });
        goals.collect()
    }

    /// Whether the task's data may have moved on while this node was off. A template may stand for any volume.
    pub fn has_movable_volume(&self, task: TaskId) -> bool {
        let mut names = self.tasks.get(&task).into_iter().flat_map(|entry| self.volumes_of(entry));
        names.any(|name| self.movable.iter().any(|movable| movable == name || is_template(name)))
    }

    /// The named volumes that a task mounts.
    fn volumes_of(&self, entry: &AssignedEntry) -> impl Iterator<Item = &str> {
        let containers = self.specs.get(&entry.task.spec).into_iter().flat_map(|spec| &spec.task.containers);
        let volumes =
            containers.flat_map(|container| &container.mounts).filter(|mount| mount.kind == MountKind::Volume);
        volumes.map(|mount| &*mount.source).filter(|name| !name.is_empty())
    }

    fn check_specs(&self, set: &Assignments) -> Result<(), RefusedSet> {
        let mut sent = BTreeSet::new();
        for change in &set.changes {
            match change {
                AssignmentChange::PutSpec(spec) => {
                    sent.insert(spec.key);
                }
                AssignmentChange::PutTask(task)
                    if !sent.contains(&task.spec) && !self.specs.contains_key(&task.spec) =>
                {
                    return Err(RefusedSet::UnknownSpec { task: task.id });
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Before a complete message: tasks that it does not name are to be removed. Everything is written again, which
    /// also corrects a damaged file.
    fn apply_complete(&mut self, set: &Assignments, writes: &mut Vec<Write>) {
        let named: BTreeSet<TaskId> = set
            .changes
            .iter()
            .filter_map(|change| match change {
                AssignmentChange::PutTask(task) => Some(task.id),
                _ => None,
            })
            .collect();
        self.keep_endpoints(&set.kept);
        self.files = Arc::default();
        self.volumes = Some(Arc::default());
        self.gateway = Some(GatewayOrders::default());
        let view = [Table::Peers, Table::Networks, Table::Services, Table::Endpoints, Table::Namespaces];
        writes.extend(view.map(Write::Clear));
        writes
            .extend(self.view.peers.values().map(Write::peer).chain(self.view.endpoints.values().map(Write::endpoint)));
        writes.push(Write::Clear(Table::Tasks));
        for (id, entry) in &mut self.tasks {
            entry.gone |= !named.contains(id);
            writes.push(Write::task(&entry.task, entry.gone));
        }
        writes.push(Write::Clear(Table::Specs));
        let used = self.used_specs();
        self.specs.retain(|key, _| used.contains(key));
        writes.extend(self.specs.values().map(|spec| Write::spec(spec)));
    }

    /// Empties the view, except for the endpoints at these positions and their nodes.
    fn keep_endpoints(&mut self, kept: &[Position]) {
        self.positions = kept.iter().map(|position| (position.service, position.digest)).collect();
        let mut view = NetworkView { infra: self.view.infra, ..NetworkView::default() };
        for endpoint in self.view.endpoints.values() {
            if endpoint.service.is_some_and(|service| self.positions.contains_key(&service)) {
                view.endpoints.insert(endpoint.task, endpoint.clone());
                view.peers.extend(self.view.peers.get(&endpoint.node).map(|peer| (peer.node, peer.clone())));
            }
        }
        self.view = Arc::new(view);
    }

    fn change(&mut self, change: AssignmentChange, writes: &mut Vec<Write>) {
        match change {
            AssignmentChange::PutSpec(spec) => {
                writes.push(Write::spec(&spec));
                self.specs.insert(spec.key, spec);
            }
            AssignmentChange::PutTask(task) => {
                writes.push(Write::task(&task, false));
                self.tasks.insert(task.id, AssignedEntry { task, gone: false });
            }
            AssignmentChange::RemoveTask(id) => {
                if let Some(entry) = self.tasks.get_mut(&id) {
                    entry.gone = true;
                    writes.push(Write::task(&entry.task, true));
                }
            }
            AssignmentChange::PutPeer(peer) => {
                writes.push(Write::peer(&peer));
                Arc::make_mut(&mut self.view).peers.insert(peer.node, peer);
            }
            AssignmentChange::RemovePeer(id) => {
                writes.push(Write::delete(Table::Peers, id.0));
                Arc::make_mut(&mut self.view).peers.remove(&id);
            }
            AssignmentChange::PutNetwork(network) => {
                writes.push(Write::network(&network));
                Arc::make_mut(&mut self.view).networks.insert(network.id, network);
            }
            AssignmentChange::RemoveNetwork(id) => {
                writes.push(Write::delete(Table::Networks, id.0));
                Arc::make_mut(&mut self.view).networks.remove(&id);
            }
            AssignmentChange::PutService(service) => {
                writes.push(Write::service(&service));
                Arc::make_mut(&mut self.view).services.insert(service.id, service);
            }
            AssignmentChange::RemoveService(id) => {
                writes.push(Write::delete(Table::Services, id.0));
                Arc::make_mut(&mut self.view).services.remove(&id);
            }
            AssignmentChange::PutEndpoint(endpoint) => {
                writes.push(Write::endpoint(&endpoint));
                Arc::make_mut(&mut self.view).endpoints.insert(endpoint.task, endpoint);
            }
            AssignmentChange::RemoveEndpoint(id) => {
                writes.push(Write::delete(Table::Endpoints, id.0));
                Arc::make_mut(&mut self.view).endpoints.remove(&id);
            }
            AssignmentChange::PutNamespace(namespace) => {
                writes.push(Write::namespace(&namespace));
                Arc::make_mut(&mut self.view).namespaces.insert(namespace.name.clone(), namespace);
            }
            AssignmentChange::RemoveNamespace(name) => {
                Arc::make_mut(&mut self.view).namespaces.remove(&name);
                writes.push(Write::Delete { table: Table::Namespaces, key: name.into() });
            }
            AssignmentChange::PutFile(AssignedFile { id, content }) => {
                Arc::make_mut(&mut self.files).insert(id, content);
            }
            AssignmentChange::RemoveFile(id) => {
                Arc::make_mut(&mut self.files).remove(&id);
            }
            AssignmentChange::SetVolumes(volumes) => self.volumes = Some(volumes.into()),
            AssignmentChange::Gateway(change) => self.gateway.get_or_insert_default().apply(change),
        }
    }

    /// The node leaves the cluster: all tasks and the cluster's networks are to be removed.
    pub fn abandon(&mut self) -> Vec<Write> {
        let mut writes = Vec::new();
        let nothing = Assignments { index: self.index, complete: true, ..Assignments::default() };
        self.apply_complete(&nothing, &mut writes);
        // After a reboot or an interrupted leave, the agent may have to search for a manager among them.
        writes.retain(|write| !matches!(write, Write::Clear(Table::Peers)));
        writes
    }

    /// Gives up all tasks but those that restart in place. `None` if there are no such tasks.
    pub fn suspend(&mut self) -> Option<Vec<Write>> {
        let stays =
            |entry: &AssignedEntry| self.specs.get(&entry.task.spec).is_some_and(|spec| spec.task.restarts_in_place);
        let others: Vec<_> = self.tasks.values().filter(|entry| !stays(entry)).map(|entry| entry.task.id).collect();
        if others.len() == self.tasks.len() {
            return None;
        }
        let mut writes = Vec::new();
        others.into_iter().for_each(|task| self.change(AssignmentChange::RemoveTask(task), &mut writes));
        Some(writes)
    }

    /// A task that is no longer assigned has been removed from the node.
    pub fn forget(&mut self, task: TaskId) -> Vec<Write> {
        match self.tasks.get(&task) {
            Some(entry) if entry.gone => {
                self.tasks.remove(&task);
                vec![Write::delete(Table::Tasks, task.0), Write::delete(Table::Statuses, task.0)]
            }
            Some(_) | None => Vec::new(),
        }
    }

    /// Sets the infrastructure range: the subnet of the nodes' own addresses.
    pub fn set_infra(&mut self, range: Option<IpNet>) -> Vec<Write> {
        if self.view.infra == range {
            return Vec::new();
        }
        Arc::make_mut(&mut self.view).infra = range;
        vec![Write::infra(range)]
    }

    /// Only at the start of a session, or when the managers allow it: otherwise they do not send a spec again.
    pub fn drop_unused_specs(&mut self) -> Vec<Write> {
        let used = self.used_specs();
        let unused: Vec<SpecKey> = self.specs.keys().filter(|key| !used.contains(key)).copied().collect();
        self.specs.retain(|key, _| used.contains(key));
        unused.into_iter().map(Write::delete_spec).collect()
    }

    fn used_specs(&self) -> BTreeSet<SpecKey> {
        self.tasks.values().map(|entry| entry.task.spec).collect()
    }
}

fn movable(orders: &VolumeOrders) -> Vec<String> {
    let moved = orders.volumes.iter().filter(|volume| volume.role != VolumeRole::Own).map(|volume| &volume.name);
    let mirrored = orders.primaries.iter().flat_map(|order| &order.volumes);
    moved.chain(mirrored).chain(orders.restores.iter().map(|order| &order.name)).cloned().collect()
}
