//! What many nodes are sent, derived and encoded once for each change of the store. Pure.
//!
//! A [`Directory`] never changes once it is published, and shares its unchanged parts with the one before. A session
//! refers to the parts that it has sent, and finds its differences by comparing the two versions.

mod endpoints;
mod fixed;
mod peers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use skep_core::assignments::TaskFacts;
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::{NetworkId, NodeId, NodeState, ServiceId, TaskId};

pub use endpoints::{Endpoints, SharedEndpoint};
pub use peers::{Key, PeerMap, Peers, SharedPeer};

use super::changes::{Changes, Touched};
use super::nodes::readiness::Unready;
use super::session::derive;
use crate::store::State;

/// The service that endpoints belong to; `None` for those of plain containers.
pub type Owner = Option<ServiceId>;

#[derive(Clone)]
pub struct Directory {
    /// The version of the store that everything here is derived from.
    pub view: Arc<State>,
    pub peers: Peers,
    /// Owners without endpoints are absent.
    endpoints: OrdMap<Owner, Arc<Endpoints>>,
    /// See [`derive::is_draining`].
    draining: OrdSet<(Owner, TaskId)>,
    /// See [`derive::is_stranded`]. They keep their traffic unless another task of their service serves.
    stranded: OrdSet<(Owner, u32)>,
    services_by_network: OrdSet<(NetworkId, ServiceId)>,
    /// Services that every node routes to.
    pub in_mesh: OrdSet<ServiceId>,
    /// Those, and the services whose usage nodes measure.
    pub common: OrdSet<ServiceId>,
}

/// How a directory differs from the one before.
#[derive(Debug, Default)]
pub struct Update {
    /// Owners whose endpoints changed, with their tasks that must get no new connections.
    pub endpoints: BTreeMap<Owner, Vec<TaskId>>,
    /// The networks of changed services.
    pub services_by_network: BTreeMap<NetworkId, Vec<ServiceId>>,
    /// Changed services that concern every node, or did.
    pub common_services: Vec<ServiceId>,
    /// Changed nodes that concern every node, or did.
    pub common_nodes: Vec<NodeId>,
    /// Nodes whose next WireGuard key changed.
    pub next_keys: Vec<(NodeId, Option<Key>)>,
}

impl Directory {
    /// Up to `full_mesh` nodes, each is a peer of every other.
    pub fn new(view: Arc<State>, full_mesh: usize, unready: &Unready) -> (Self, Update) {
        let mut directory = Self {
            view: Arc::clone(&view),
            peers: Peers::new(full_mesh),
            endpoints: OrdMap::new(),
            draining: OrdSet::new(),
            stranded: OrdSet::new(),
            services_by_network: OrdSet::new(),
            in_mesh: OrdSet::new(),
            common: OrdSet::new(),
        };
        let update = directory.update(view, &Changes::All, unready);
        (directory, update)
    }

    /// Advances to `view`. `changes` are all those since the present view.
    pub fn update(&mut self, view: Arc<State>, changes: &Changes, unready: &Unready) -> Update {
        let before = std::mem::replace(&mut self.view, Arc::clone(&view));
        let mut update = Update::default();
        let mut tasks = BTreeSet::<(Owner, u32)>::new();
        let everything;
        let touched = match changes {
            Changes::Some(touched) => touched,
            Changes::All => {
                everything = all_objects([&*before, &*view]);
                tasks.extend(TaskFacts::without_service(&view).iter().map(|task| (None, task.handle)));
                tasks.extend(self.handles(None));
                &everything
            }
        };
        let nodes: BTreeSet<_> = touched.nodes.iter().copied().collect();
        let condition = |view: &State, id| {
            view.nodes()
                .get(id)
                .map(|node| (node.state == NodeState::Down, node.host_answers(), node.unready().to_vec()))
        };
        let changed = self.peers.update([&*before, &*view], &nodes, touched.cluster, &mut update);
        for id in
            nodes.into_iter().filter(|id| changed.contains(id) || condition(&before, *id) != condition(&view, *id))
        {
            tasks.extend(TaskFacts::on_node(&view, id).iter().map(|task| (task.service, task.handle)));
        }
        for id in touched.services.iter().copied().collect::<BTreeSet<_>>() {
            self.update_service(&before, id, &mut update);
            tasks.extend(TaskFacts::of_service(&view, id).iter().map(|task| (Some(id), task.handle)));
            tasks.extend(self.handles(Some(id)));
        }
        let placed = touched.tasks.iter().filter(|task| task.old_node.or(task.new_node).is_some());
        tasks.extend(placed.map(|task| (task.service, task.handle)));
        // A fixed address passes from one task to another.
        for id in tasks.iter().filter_map(|(owner, _)| *owner).collect::<BTreeSet<_>>() {
            if fixed::is_used(&view, id) {
                tasks.extend(TaskFacts::of_service(&view, id).iter().map(|task| (Some(id), task.handle)));
            }
        }
        let owners: BTreeSet<_> = tasks.iter().map(|(owner, _)| *owner).collect();
        for (owner, handle) in tasks {
            if TaskFacts::at(&view, handle)
                .is_some_and(|task| task.service == owner && derive::is_stranded(&view, &task))
            {
                self.stranded.insert((owner, handle));
            } else {
                self.stranded.remove(&(owner, handle));
                self.update_endpoint(owner, handle, true, unready, &mut update);
            }
        }
        owners.into_iter().for_each(|owner| self.update_stranded(owner, unready, &mut update));
        update
    }

    pub fn endpoints(&self, owner: Owner) -> Option<&Arc<Endpoints>> {
        self.endpoints.get(&owner)
    }

    pub fn draining(&self, owner: Owner) -> impl Iterator<Item = TaskId> + '_ {
        self.draining.range((owner, TaskId(0))..=(owner, TaskId(u128::MAX))).map(|(_, task)| *task)
    }

    pub fn has_draining(&self) -> bool {
        !self.draining.is_empty()
    }

    /// The services that a node with these networks resolves or publishes.
    pub fn visible(&self, networks: &BTreeSet<NetworkId>) -> BTreeSet<ServiceId> {
        networks.iter().flat_map(|id| self.services_on(*id)).chain(self.in_mesh.iter().copied()).collect()
    }

    pub fn services_on(&self, network: NetworkId) -> impl Iterator<Item = ServiceId> + '_ {
        let range = (network, ServiceId(0))..=(network, ServiceId(u128::MAX));
        self.services_by_network.range(range).map(|(_, service)| *service)
    }

    fn handles(&self, owner: Owner) -> impl Iterator<Item = (Owner, u32)> + '_ {
        self.endpoints(owner).into_iter().flat_map(|all| all.by_handle.keys()).map(move |handle| (owner, *handle))
    }

    fn update_service(&mut self, before: &State, id: ServiceId, update: &mut Update) {
        for network in before.services().get(id).iter().flat_map(|old| derive::networks_of(old)) {
            self.services_by_network.remove(&(network, id));
        }
        self.in_mesh.remove(&id);
        let was_common = self.common.remove(&id).is_some();
        if let Some(service) = self.view.services().get(id) {
            for network in derive::networks_of(service).collect::<BTreeSet<_>>() {
                self.services_by_network.insert((network, id));
                update.services_by_network.entry(network).or_default().push(id);
            }
            let is_in_mesh = derive::is_in_mesh(service);
            if is_in_mesh {
                self.in_mesh.insert(id);
            }
            if is_in_mesh || Autoscale::of(&service.spec).is_some() {
                self.common.insert(id);
            }
        }
        if was_common || self.common.contains(&id) {
            update.common_services.push(id);
        }
    }

    fn update_stranded(&mut self, owner: Owner, unready: &Unready, update: &mut Update) {
        let stranded: Vec<_> = self.stranded.range((owner, 0)..=(owner, u32::MAX)).copied().collect();
        let mut all = self.endpoints(owner).into_iter().flat_map(|all| all.by_handle.iter());
        let has_other = !stranded.is_empty()
            && all.any(|(handle, endpoint)| endpoint.view.serving && !self.stranded.contains(&(owner, *handle)));
        drop(all);
        for (owner, handle) in stranded {
            self.update_endpoint(owner, handle, !has_other, unready, update);
        }
    }

    fn update_endpoint(&mut self, owner: Owner, handle: u32, may_serve: bool, unready: &Unready, update: &mut Update) {
        let view = &*self.view;
        let task = TaskFacts::at(view, handle).filter(|task| task.service == owner);
        let new = task.as_ref().filter(|task| !fixed::is_displaced(view, task)).and_then(|task| {
            let mut endpoint = derive::endpoint(view, task, owner.is_some_and(|id| self.in_mesh.contains(&id)))?;
            endpoint.serving &= may_serve && !unready.has(task.id);
            derive::set_aside_canary(view, task, &mut endpoint);
            Some((self.peers.all.get(&endpoint.node).cloned(), endpoint))
        });
        let old = self.endpoints(owner).and_then(|all| all.by_handle.get(&handle)).cloned();
        if let Some(old) = &old {
            self.draining.remove(&(owner, old.view.task));
        }
        if new.is_some()
            && let Some(task) = &task
            && derive::is_draining(view, task)
        {
            self.draining.insert((owner, task.id));
        }
        if old.as_ref().map(|old| (&old.peer, &old.view)) == new.as_ref().map(|(peer, view)| (peer, view)) {
            return;
        }
        let new = new.map(|(peer, view)| Arc::new(SharedEndpoint::new(view, peer)));
        let withdrawn = old.filter(|old| old.is_withdrawn_by(new.as_deref()));
        update.endpoints.entry(owner).or_default().extend(withdrawn.map(|old| old.view.task));
        let all = Arc::make_mut(self.endpoints.entry(owner).or_default());
        all.set(handle, new);
        if all.by_handle.is_empty() {
            self.endpoints.remove(&owner);
        }
    }
}

fn all_objects(views: [&State; 2]) -> Touched {
    Touched {
        nodes: views.iter().flat_map(|view| view.nodes().values()).map(|node| node.id).collect(),
        services: views.iter().flat_map(|view| view.services().values()).map(|service| service.id).collect(),
        cluster: true,
        ..Touched::default()
    }
}
