//! Which keys a session must send again.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use skep_proto::model::{NetworkId, NodeId, ServiceId};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::dispatcher::store_api::{Changes, Touched};

/// Keys that may have changed for one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DirtyKeys {
    /// All keys: the session has just begun, or is too far behind.
    pub all: bool,
    /// Positions of tasks that are, or were, assigned to the node.
    pub own: BTreeSet<u32>,
    /// Positions of tasks of services that the node knows.
    pub endpoints: BTreeSet<u32>,
    pub services: BTreeSet<ServiceId>,
    /// One of `services` is known to the node.
    pub knows_service: bool,
    pub networks: BTreeSet<NetworkId>,
    pub nodes: BTreeSet<NodeId>,
    /// The cluster's own record.
    pub cluster: bool,
    pub volumes: bool,
    pub pod_documents: bool,
    pub certificates: BTreeSet<skep_proto::model::DocumentId>,
}

impl DirtyKeys {
    fn urgency(&self) -> Urgency {
        let Self {
            all,
            own,
            endpoints,
            services,
            knows_service,
            networks,
            nodes,
            cluster,
            volumes,
            pod_documents,
            certificates,
        } = self;
        if *all
            || *cluster
            || *volumes
            || *pod_documents
            || *knows_service
            || !(own.is_empty() && endpoints.is_empty() && certificates.is_empty())
        {
            Urgency::Now
        } else if services.is_empty() && networks.is_empty() && nodes.is_empty() {
            Urgency::Clean
        } else {
            Urgency::Later
        }
    }
}

/// How soon the dirty keys must be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// No key is dirty.
    Clean,
    /// Only keys that are marked on every session are dirty. They concern few nodes, or all of them a little: other
    /// nodes, and networks and services that the node does not know. What a task of the node needs is sent with the task.
    Later,
    Now,
}

/// The dirty keys of one session. The lock is held for updates only and never across an await.
#[derive(Debug, Default)]
pub struct DirtyCell {
    dirty: Mutex<DirtyKeys>,
    wake: Notify,
}

impl DirtyCell {
    /// Takes all dirty keys.
    pub fn take(&self) -> DirtyKeys {
        std::mem::take(&mut *self.lock())
    }

    /// Waits until a key is dirty. Keys that every session gets wait until `common_due`, unless another one is dirty too.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn wait(&self, common_due: Instant) {
        loop {
            let urgency = self.lock().urgency();
            match urgency {
                Urgency::Clean => self.wake.notified().await,
                Urgency::Later if Instant::now() < common_due => tokio::select! {
                    () = self.wake.notified() => {}
                    () = sleep_until(common_due) => {}
                },
                Urgency::Later | Urgency::Now => return,
            }
        }
    }

    pub fn mark(&self, mark: impl FnOnce(&mut DirtyKeys)) {
        let wake = {
            let mut dirty = self.lock();
            let before = dirty.urgency();
            mark(&mut dirty);
            dirty.urgency() > before
        };
        if wake {
            self.wake.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, DirtyKeys> {
        self.dirty.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Marks changes on the sessions that they concern.
#[derive(Debug, Default)]
pub struct ChangeRouter {
    cells: HashMap<NodeId, Arc<DirtyCell>>,
    /// Nodes that watch the tasks of each service.
    subscribers: HashMap<ServiceId, BTreeSet<NodeId>>,
}

impl ChangeRouter {
    /// Adds a session; it replaces an older one of the node.
    pub fn insert(&mut self, node: NodeId, cell: Arc<DirtyCell>) {
        self.remove(node);
        self.cells.insert(node, cell);
    }

    pub fn remove(&mut self, node: NodeId) {
        self.cells.remove(&node);
        self.subscribers.retain(|_, nodes| {
            nodes.remove(&node);
            !nodes.is_empty()
        });
    }

    /// Whether `cell` belongs to the node's current session.
    pub fn is_current(&self, node: NodeId, cell: &Arc<DirtyCell>) -> bool {
        self.cells.get(&node).is_some_and(|current| Arc::ptr_eq(current, cell))
    }

    /// Changes the services whose tasks the node watches.
    pub fn subscribe(&mut self, node: NodeId, added: &[ServiceId], removed: &[ServiceId]) {
        for service in added {
            self.subscribers.entry(*service).or_default().insert(node);
        }
        for service in removed {
            if let Some(nodes) = self.subscribers.get_mut(service) {
                nodes.remove(&node);
                if nodes.is_empty() {
                    self.subscribers.remove(service);
                }
            }
        }
    }

    /// Marks tasks of a node by their positions.
    pub fn mark_own(&self, node: NodeId, handles: impl IntoIterator<Item = u32>) {
        if let Some(cell) = self.cells.get(&node) {
            cell.mark(|dirty| dirty.own.extend(handles));
        }
    }

    /// Marks a node's own record on its session.
    pub fn mark_node(&self, node: NodeId) {
        if let Some(cell) = self.cells.get(&node) {
            cell.mark(|dirty| {
                dirty.nodes.insert(node);
            });
        }
    }

    /// Marks changes on every session that they may concern.
    pub fn route(&self, changes: &Changes) {
        match changes {
            Changes::All => self.cells.values().for_each(|cell| cell.mark(|dirty| dirty.all = true)),
            Changes::Some(touched) => self.route_some(touched),
        }
    }

    fn route_some(&self, touched: &Touched) {
        let mut by_service: HashMap<Option<ServiceId>, Vec<u32>> = HashMap::new();
        for task in &touched.tasks {
            if task.old_node.is_none() && task.new_node.is_none() {
                continue; // A task without a node is sent to none.
            }
            for node in BTreeSet::from_iter([task.old_node, task.new_node].into_iter().flatten()) {
                if let Some(cell) = self.cells.get(&node) {
                    cell.mark(|dirty| {
                        dirty.own.insert(task.handle);
                    });
                }
            }
            by_service.entry(task.service).or_default().push(task.handle);
        }
        for (service, handles) in &by_service {
            let mark = |cell: &Arc<DirtyCell>| cell.mark(|dirty| dirty.endpoints.extend(handles));
            match service {
                Some(service) => {
                    let nodes = self.subscribers.get(service).into_iter().flatten();
                    nodes.filter_map(|node| self.cells.get(node)).for_each(mark);
                }
                // Attachments of plain containers are rare, and every node on the network needs them.
                None => self.cells.values().for_each(mark),
            }
        }
        for service in &touched.services {
            let nodes = self.subscribers.get(service).into_iter().flatten();
            for cell in nodes.filter_map(|node| self.cells.get(node)) {
                cell.mark(|dirty| {
                    dirty.services.insert(*service);
                    dirty.knows_service = true;
                });
            }
        }
        let has_objects = !(touched.services.is_empty() && touched.networks.is_empty() && touched.nodes.is_empty());
        let has_flags = touched.cluster || touched.volumes || touched.pod_documents;
        if has_objects || has_flags || !touched.certificates.is_empty() {
            for cell in self.cells.values() {
                cell.mark(|dirty| {
                    dirty.services.extend(&touched.services);
                    dirty.networks.extend(&touched.networks);
                    dirty.nodes.extend(&touched.nodes);
                    dirty.cluster |= touched.cluster;
                    dirty.volumes |= touched.volumes;
                    dirty.pod_documents |= touched.pod_documents;
                    dirty.certificates.extend(&touched.certificates);
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_every_session_gets_is_collected_until_it_is_due_or_another_key_is_dirty() {
        let (cell, began) = (DirtyCell::default(), Instant::now());
        let due = began + Duration::from_secs(1);
        let mark_node = |id| cell.mark(|dirty| dirty.nodes.extend([NodeId(id)]));
        mark_node(1);
        cell.wait(due).await;
        assert_eq!(began.elapsed(), Duration::from_secs(1));
        assert_eq!(cell.take().nodes.len(), 1);

        let due = Instant::now() + Duration::from_secs(1);
        mark_node(2);
        assert!(cell.wait(due).now_or_never().is_none());
        cell.mark(|dirty| dirty.cluster = true);
        assert!(cell.wait(due).now_or_never().is_some());
        assert_eq!(cell.take().nodes, BTreeSet::from([NodeId(2)]));
        assert!(cell.wait(due).now_or_never().is_none(), "nothing is dirty");
    }

    #[tokio::test(start_paused = true)]
    async fn a_service_is_urgent_for_the_nodes_that_know_it() {
        let (mut router, due) = (ChangeRouter::default(), Instant::now() + Duration::from_secs(1));
        let cells = [NodeId(1), NodeId(2)].map(|node| {
            let cell = Arc::new(DirtyCell::default());
            router.insert(node, Arc::clone(&cell));
            cell
        });
        router.subscribe(NodeId(1), &[ServiceId(7)], &[]);
        router.route(&Changes::Some(Touched { services: vec![ServiceId(7)], ..Touched::default() }));
        assert_eq!(cells.each_ref().map(|cell| cell.wait(due).now_or_never().is_some()), [true, false]);
        assert!(cells.iter().all(|cell| cell.take().services.contains(&ServiceId(7))));
    }
}
