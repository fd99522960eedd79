//! The control plane as the API uses it: [`ControlPlane`] on the replicated store.
//!
//! Every read begins with a barrier, so that it includes every write acknowledged before it, on any manager. A change
//! is one group of the log. It passes admission, and the store checks it where it is applied. Only a refused
//! change needs the barrier.

mod attachment_service;
mod attachments;
mod author;
mod changed_parts;
mod cluster;
mod configs;
mod containers;
mod documents;
mod events;
mod floating;
mod images;
mod ingress;
mod latest;
mod lookup;
mod networks;
mod nodes;
mod points;
mod protection;
mod reachability;
mod readings;
mod recorded;
mod routes;
mod secrets;
mod services;
mod state;
mod state_backups;
mod steps;
mod tasks;
mod usage;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use author::Signed;
use futures_util::FutureExt;
use futures_util::stream::BoxStream;
use readings::Readings;
use skep_backend::counters::TaskCounters;
use skep_backend::events::{ChangeQuery, Event, EventFeed, EventLog};
use skep_backend::usage::NetworkUsage;
use skep_backend::{BoxDuplex, Reference};
use skep_core::admission::refusal;
use skep_core::view::View;
use skep_io::thread::Workers;
use skep_proto::model::image_transfer::OfferedImage;
use skep_proto::model::session::TaskVitals;
use skep_proto::model::transfer::{MoveRequest, MoveRoute};
use skep_proto::model::volume::VolumeChoice;
use skep_proto::model::{
    Cluster, ClusterSpec, Config, ConfigId, ConfigSpec, Document, DocumentId, Network, NetworkId, NetworkSpec, Node,
    NodeId, NodeSpec, Secret, SecretId, SecretSpec, Service, ServiceId, ServiceSpec, TaskId, Version,
};
use skep_wire::convert::encode;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::clock::Clocks;
use crate::leases::Grants;
use crate::membership::Membership;
use crate::raft::{Raft, RaftError};
use crate::store::{Change, Group, Outcome, Propose, ProposeError, Refusal, State, Store};
use crate::upgrade::Migration;

pub use attachment_service::AttachmentService;
pub use attachments::{AttachError, AttachRequest, Attachment};
pub use cluster::{check_settings, new_unlock_key};
pub use floating::FloatingService;
pub use images::ImageService;
use skep_backend::repositories::Repositories;
use skep_backend::swarm::{ManagerStatus, NodeStatus, ServiceStatus, TaskView};
use skep_control::protection::Protect;
use skep_control::remote::{EngineStreams, RemoteImages};
use skep_control::state::Followed;
use skep_control::{ContainerLocation, ControlPlane, Documents, ObjectFilter, Rotations, TaskFilter};
use skep_core::admission::services::ServiceUpdate;
use skep_proto::ControlError;
pub use volumes::VolumeService;

/// How long a call waits for the other managers.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Vitals of tasks, which only the manager that holds the sessions has.
#[async_trait]
pub trait Vitals: Send + Sync + 'static {
    /// Vitals of these tasks; those that are not available now are left out.
    async fn vitals(&self, tasks: &[TaskId]) -> BTreeMap<TaskId, TaskVitals>;

    /// What the nodes have counted, by service and route; empty if it is not available now.
    async fn traffic(&self) -> BTreeMap<(ServiceId, String), skep_proto::model::traffic::RouteTraffic>;
}

/// What the control plane uses.
#[derive(Clone)]
pub struct Parts {
    pub store: Arc<Store>,
    pub raft: Raft,
    pub proposer: Arc<dyn Propose>,
    pub migration: Arc<Migration>,
    pub membership: Arc<Membership>,
    pub streams: Arc<dyn EngineStreams>,
    pub remote: Arc<dyn RemoteImages>,
    pub vitals: Arc<dyn Vitals>,
    pub repositories: Arc<dyn Repositories>,
    pub grants: Arc<Grants>,
    pub clocks: Clocks,
    pub events: Arc<EventLog>,
    pub workers: Workers,
}

/// The control plane of one manager.
pub struct Control {
    parts: Parts,
    counters: Arc<TaskCounters>,
    /// Objects as clients have read them.
    readings: Arc<AllReadings>,
    images: Arc<images::Finder>,
    /// Transactions that create networks take turns, since all would choose the next free subnet.
    subnets: Arc<tokio::sync::Mutex<()>>,
    /// When the last barrier that succeeded had begun.
    confirmed: Arc<parking_lot::Mutex<Option<Instant>>>,
}

struct AllReadings {
    services: Readings<Service>,
    nodes: Readings<Node>,
    cluster: Readings<Cluster>,
}

impl Default for AllReadings {
    fn default() -> Self {
        Self {
            services: Readings::new(|service| {
                // A client's update keeps an autoscaled number of tasks, so a change of it is no conflict.
                if !skep_proto::model::autoscale::has_any(&service.spec.annotations.labels) {
                    return encode(&service.spec);
                }
                encode(&ServiceSpec { mode: skep_proto::model::ServiceMode::Global, ..service.spec.clone() })
            }),
            nodes: Readings::new(|node| encode(&node.spec)),
            cluster: Readings::new(|cluster| encode(&cluster.spec)),
        }
    }
}

impl Control {
    pub fn new(parts: Parts) -> Self {
        Self {
            parts,
            counters: Arc::default(),
            readings: Arc::default(),
            images: Arc::default(),
            subnets: Arc::default(),
            confirmed: Arc::default(),
        }
    }

    /// Records what happens to the cluster's objects, until `stop`.
    pub fn record_events(&self, stop: CancellationToken) -> impl Future<Output = ()> + use<> {
        let Parts { store, events, .. } = &self.parts;
        events::record(Arc::clone(store), Arc::clone(events), Arc::clone(&self.counters), stop)
    }

    /// The same control plane, with another way to propose its changes.
    fn through(&self, proposer: Arc<dyn Propose>) -> Self {
        let parts = Parts { proposer, ..self.parts.clone() };
        let Self { counters, readings, images, subnets, confirmed, .. } = self;
        Self {
            parts,
            counters: counters.clone(),
            readings: readings.clone(),
            images: images.clone(),
            subnets: subnets.clone(),
            confirmed: confirmed.clone(),
        }
    }

    fn signed(&self, author: Arc<str>) -> Arc<dyn Propose> {
        let Parts { proposer, store, .. } = self.parts.clone();
        Arc::new(Signed { proposer, store, author })
    }

    /// What this manager has applied, at the present time.
    fn local_state(&self) -> Arc<State> {
        let Parts { store, clocks, .. } = &self.parts;
        Arc::new(store.view().at((clocks.cluster)(), (clocks.wall)()))
    }

    /// A state that includes every write acknowledged before this call.
    async fn read(&self) -> Result<Arc<State>, ControlError> {
        let began = Instant::now();
        self.parts.raft.read_index(TIMEOUT).await.map_err(|error| match error {
            RaftError::Timeout(_) => ControlError::Timeout,
            _ => ControlError::NoLeader,
        })?;
        self.parts.migration.wait().await.map_err(from_proposal)?;
        *self.confirmed() = Some(began);
        Ok(self.local_state())
    }

    fn confirmed(&self) -> parking_lot::MutexGuard<'_, Option<Instant>> {
        self.confirmed.lock()
    }

    async fn change(&self, change: Change) -> Result<(), ControlError> {
        self.propose(change).await?.map_err(refusal::to_control_error)
    }

    /// Proposes one change. The inner result is the store's answer; an outer error means that the answer is unknown.
    async fn propose(&self, change: Change) -> Result<Result<(), Refusal>, ControlError> {
        let outcome = self.parts.proposer.propose(Group::of(change)).await.map_err(from_proposal)?;
        Ok(match outcome {
            Outcome::Applied { .. } => Ok(()),
            Outcome::Refused(refusal) => Err(refusal),
        })
    }

    /// Commits the change that `make` returns for a state. The local state is nearly always the latest, and whether the
    /// change is valid is decided where it is applied. So the other managers are asked only after a refusal, which may
    /// be based on outdated state.
    async fn change_local_first(
        &self,
        make: impl Fn(&State) -> Result<Change, ControlError> + Send,
    ) -> Result<(), ControlError> {
        if let Ok(change) = make(&self.local_state())
            && self.propose(change).await?.is_ok()
        {
            return Ok(());
        }
        let state = self.read().await?;
        self.change(make(&state)?).await
    }

    /// The same for requests that name no version, where `None` means that nothing is left to do. When another client
    /// changes the object in between, it is read again: this client has read no version that could be outdated.
    async fn change_latest(
        &self,
        make: impl Fn(&State) -> Result<Option<Change>, ControlError> + Send + Sync,
    ) -> Result<(), ControlError> {
        self.change_latest_together(|state| Ok(make(state)?.map(Group::of))).await
    }

    /// The same with changes that are applied together.
    async fn change_latest_together(
        &self,
        make: impl Fn(&State) -> Result<Option<Group>, ControlError> + Send + Sync,
    ) -> Result<(), ControlError> {
        latest::commit(&*self.parts.proposer, self.local_state(), || self.read().boxed(), make).await
    }
}

/// Each method calls the inherent method of the same name, which is in the module of its object: inherent methods take
/// precedence over those of a trait.
#[async_trait]
impl ControlPlane for Control {
    fn by(self: Arc<Self>, author: Arc<str>) -> Arc<dyn ControlPlane> {
        Arc::new(self.through(self.signed(author)))
    }

    async fn cluster(&self) -> Result<Arc<Cluster>, ControlError> {
        self.cluster().await
    }
    async fn update_cluster(&self, at: Version, spec: ClusterSpec, rotate: Rotations) -> Result<(), ControlError> {
        self.update_cluster(at, spec, rotate).await
    }

    async fn unlock_key(&self) -> Result<String, ControlError> {
        self.unlock_key().await
    }

    async fn backup(&self) -> Result<Vec<u8>, ControlError> {
        self.backup().await
    }

    async fn nodes(&self) -> Result<Vec<NodeStatus>, ControlError> {
        self.nodes().await
    }
    async fn node(&self, reference: &Reference) -> Result<NodeStatus, ControlError> {
        self.node(reference).await
    }
    async fn managers(&self) -> BTreeMap<NodeId, ManagerStatus> {
        self.parts.membership.statuses().await
    }
    async fn update_node(&self, id: NodeId, at: Version, spec: NodeSpec) -> Result<(), ControlError> {
        self.update_node(id, at, spec).await
    }
    async fn remove_node(&self, reference: &Reference, force: bool) -> Result<(), ControlError> {
        self.remove_node(reference, force).await
    }

    async fn services(&self, filter: &ObjectFilter) -> Result<Vec<ServiceStatus>, ControlError> {
        self.services(filter).await
    }
    async fn service(&self, reference: &Reference) -> Result<ServiceStatus, ControlError> {
        self.service(reference).await
    }
    async fn create_service(&self, spec: ServiceSpec) -> Result<ServiceId, ControlError> {
        self.create_service(spec).await
    }
    async fn update_service(&self, reference: &Reference, update: ServiceUpdate) -> Result<(), ControlError> {
        self.update_service(reference, update).await
    }
    async fn remove_service(&self, reference: &Reference) -> Result<(), ControlError> {
        self.remove_service(reference).await
    }

    async fn rebalance_service(&self, reference: &Reference) -> Result<(), ControlError> {
        self.rebalance_service(reference).await
    }

    async fn tasks(&self, filter: &TaskFilter) -> Result<Vec<TaskView>, ControlError> {
        self.tasks(filter).await
    }
    fn started_tasks(&self, service: ServiceId) -> BoxStream<'static, TaskView> {
        tasks::started_tasks(&self.parts.store, service)
    }
    async fn task(&self, reference: &Reference) -> Result<TaskView, ControlError> {
        self.task(reference).await
    }

    async fn stop_task(&self, id: TaskId) -> Result<(), ControlError> {
        self.stop_task(id).await
    }

    async fn abandon_task(&self, id: TaskId) -> Result<(), ControlError> {
        self.change_latest_together(|state| Ok(skep_core::orchestrator::members::abandon(state, id))).await
    }

    async fn networks(&self, filter: &ObjectFilter) -> Result<Vec<Arc<Network>>, ControlError> {
        self.networks(filter).await
    }
    async fn network(&self, reference: &Reference) -> Result<Arc<Network>, ControlError> {
        self.network(reference).await
    }
    async fn network_usage(&self, reference: &Reference) -> Result<NetworkUsage, ControlError> {
        self.network_usage(reference).await
    }
    async fn create_network(&self, spec: NetworkSpec) -> Result<NetworkId, ControlError> {
        self.create_network(spec).await
    }
    async fn remove_network(&self, reference: &Reference) -> Result<(), ControlError> {
        self.remove_network(reference).await
    }

    async fn secrets(&self, filter: &ObjectFilter) -> Result<Vec<Arc<Secret>>, ControlError> {
        self.secrets(filter).await
    }
    async fn secret(&self, reference: &Reference) -> Result<Arc<Secret>, ControlError> {
        self.secret(reference).await
    }
    async fn create_secret(&self, spec: SecretSpec) -> Result<SecretId, ControlError> {
        self.create_secret(spec).await
    }
    async fn update_secret(&self, reference: &Reference, at: Version, spec: SecretSpec) -> Result<(), ControlError> {
        self.update_secret(reference, at, spec).await
    }
    async fn remove_secret(&self, reference: &Reference) -> Result<(), ControlError> {
        self.remove_secret(reference).await
    }

    async fn configs(&self, filter: &ObjectFilter) -> Result<Vec<Arc<Config>>, ControlError> {
        self.configs(filter).await
    }
    async fn config(&self, reference: &Reference) -> Result<Arc<Config>, ControlError> {
        self.config(reference).await
    }
    async fn create_config(&self, spec: ConfigSpec) -> Result<ConfigId, ControlError> {
        self.create_config(spec).await
    }
    async fn update_config(&self, reference: &Reference, at: Version, spec: ConfigSpec) -> Result<(), ControlError> {
        self.update_config(reference, at, spec).await
    }
    async fn remove_config(&self, reference: &Reference) -> Result<(), ControlError> {
        self.remove_config(reference).await
    }

    async fn use_volume(&self, name: &str, choice: VolumeChoice) -> Result<(), ControlError> {
        self.use_volume(name, choice).await
    }
    async fn move_volume(&self, name: &str, request: MoveRequest) -> Result<MoveRoute, ControlError> {
        self.move_volume(name, request).await
    }
    fn gateway(&self) -> Result<&dyn skep_control::gateway::Routes, ControlError> {
        Ok(self)
    }
    fn protect(&self) -> Result<&dyn Protect, ControlError> {
        Ok(self)
    }
    async fn forget_volume(&self, name: &str) -> Result<(), ControlError> {
        self.forget_volume(name).await
    }

    async fn locate_container(&self, reference: &Reference) -> Result<Option<ContainerLocation>, ControlError> {
        self.locate_container(reference).await
    }

    fn events(&self) -> EventFeed {
        self.parts.events.feed()
    }

    async fn changes(&self, query: ChangeQuery) -> std::io::Result<Vec<Event>> {
        let events = Arc::clone(&self.parts.events);
        skep_io::task::spawn_blocking(move || events.changes(&query)).await?
    }

    fn task_counters(&self) -> Arc<TaskCounters> {
        Arc::clone(&self.counters)
    }

    async fn offer_image(&self, reference: &str, nodes: &[NodeId]) -> Result<Vec<OfferedImage>, ControlError> {
        self.offer_image(reference, nodes).await
    }

    async fn open_engine(&self, node: NodeId) -> Result<BoxDuplex, ControlError> {
        self.parts.streams.open(node).await
    }
}

#[async_trait]
impl Documents for Control {
    fn state(&self) -> Arc<View> {
        Arc::new(View::new(self.local_state()))
    }

    async fn current_state(&self) -> Result<Arc<View>, ControlError> {
        Ok(Arc::new(View::new(self.read().await?)))
    }

    async fn recent_state(&self, age: Duration) -> Result<Arc<View>, ControlError> {
        let is_recent = self.confirmed().is_some_and(|at| at.elapsed() < age);
        if is_recent { Ok(self.state()) } else { self.current_state().await }
    }

    fn follow(&self) -> Followed {
        state::follow(&self.parts.store)
    }

    async fn put_document(&self, document: Document) -> Result<Arc<Document>, ControlError> {
        self.put_document(document).await
    }

    async fn remove_document(&self, id: DocumentId, at: Version) -> Result<(), ControlError> {
        self.remove_document(id, at).await
    }

    async fn transact(&self, steps: Vec<skep_core::stacks::Step>) -> Result<(), ControlError> {
        self.transact(steps).await
    }
}

pub fn from_proposal(error: ProposeError) -> ControlError {
    match error {
        ProposeError::NoLeader => ControlError::NoLeader,
        ProposeError::Refused(reason) => ControlError::FailedPrecondition(reason),
        ProposeError::Timeout => ControlError::Timeout,
    }
}
