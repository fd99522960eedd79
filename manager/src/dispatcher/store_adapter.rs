//! The dispatcher's [`ClusterStore`] on the replicated store.

use std::sync::Arc;

use async_trait::async_trait;
use skep_proto::model::document::Kind as DocumentKind;
use skep_proto::model::feature::Feature;
use skep_proto::model::gateway::{NodeGateway, RoutedService};
use skep_proto::model::kube::data;
use skep_proto::model::registry_auth::Logins;
use skep_proto::model::secret::SecretData;
use skep_proto::model::session::{AssignedSpec, FileContent, FileId, SpecKey};
use skep_proto::model::status::Reason;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::transfer::VolumeOrders;
use skep_proto::model::{
    Cluster, Document, DocumentId, Network, NetworkId, Node, NodeId, Service, ServiceId, TaskId, VolumeId, route,
};

use super::store_api::{
    Changes, ClusterStore, ClusterView, ClusterWatch, NodeChange, StatusUpdate, TaskFacts, Touched, TouchedTask,
};
use crate::placement::mounts;
use crate::store::{
    self, Change, Group, Kind, NodeRef, Outcome, Propose, ProposeError, Reference, Refusal, ServiceRef, State, Store,
    TaskRow,
};
use crate::volumes::orders;

/// Bytes of text in one proposal of statuses at most: half of an entry, to leave room for the encoding.
const BATCH_BYTES: usize = store::MAX_ENTRY_BYTES / 2;
/// Attempts to change a node's record while others change it too.
const TRIES: usize = 5;

impl ClusterView for State {
    fn index(&self) -> u64 {
        Self::index(self)
    }

    fn cluster(&self) -> Option<Arc<Cluster>> {
        Self::cluster(self).cloned()
    }

    fn supports(&self, feature: Feature) -> bool {
        Self::supports(self, feature)
    }

    fn node(&self, id: NodeId) -> Option<Arc<Node>> {
        self.nodes().get(id).cloned()
    }

    fn nodes(&self) -> Vec<Arc<Node>> {
        Self::nodes(self).values().cloned().collect()
    }

    fn node_count(&self) -> usize {
        Self::nodes(self).len()
    }

    fn service(&self, id: ServiceId) -> Option<Arc<Service>> {
        self.services().get(id).cloned()
    }

    fn services(&self) -> Vec<Arc<Service>> {
        Self::services(self).values().cloned().collect()
    }

    fn network(&self, id: NetworkId) -> Option<Arc<Network>> {
        self.networks().get(id).cloned()
    }

    fn ingress(&self) -> Option<NetworkId> {
        Self::ingress(self).map(|network| network.id)
    }

    fn task_at(&self, handle: u32) -> Option<TaskFacts> {
        self.row_at(handle).map(|row| facts(self, handle, row))
    }

    fn task(&self, id: TaskId) -> Option<TaskFacts> {
        let handle = self.reference(id)?.handle();
        ClusterView::task_at(self, handle)
    }

    fn task_index(&self, handle: u32) -> u64 {
        self.row_at(handle).map_or(0, |row| row.version)
    }

    fn task_reason(&self, id: TaskId) -> Option<Reason> {
        self.reason(self.reference(id)?.handle())
    }

    fn recorded_volumes(&self, handle: u32) -> Vec<String> {
        let Some(row) = self.row_at(handle) else { return Vec::new() };
        mounts::recorded(self, row)
            .into_iter()
            .chain(crate::volumes::stack_storage::project_directory(self, row))
            .collect()
    }

    fn volumes_of(&self, node: NodeId) -> VolumeOrders {
        orders::of_node(self, node)
    }

    fn gateway_of(&self, node: NodeId) -> Option<NodeGateway> {
        crate::gateway::orders::settings(self, Self::nodes(self).get(node)?)
    }

    fn routed(&self, service: &Service) -> Option<RoutedService> {
        crate::gateway::orders::service(self, service)
    }

    fn service_routes(&self, service: &Service) -> Arc<route::ServiceRoutes> {
        Self::service_routes(self, service.id)
    }

    fn gateway_documents(&self) -> Vec<DocumentId> {
        let prefix = DocumentKind::Certificate.prefix();
        self.documents()
            .named_with_prefix(&prefix)
            .chain(self.ingress_routes())
            .chain(self.closed_routes())
            .map(|document| document.id)
            .collect()
    }

    fn document(&self, id: DocumentId) -> Option<Arc<Document>> {
        self.documents().get(id).cloned()
    }

    fn document_at(&self, path: &str) -> Option<Arc<Document>> {
        self.documents().named(path).cloned()
    }

    fn namespaces(&self) -> Vec<Arc<Document>> {
        self.documents().named_with_prefix(&DocumentKind::Namespace.prefix()).cloned().collect()
    }

    fn tasks_on_node(&self, node: NodeId) -> Vec<TaskFacts> {
        let node: Option<NodeRef> = Self::nodes(self).reference(node);
        let rows = node.into_iter().flat_map(|node| self.rows_on_node(node));
        rows.map(|(handle, row)| facts(self, handle, row)).collect()
    }

    fn tasks_of_service(&self, service: ServiceId) -> Vec<TaskFacts> {
        let service: Option<ServiceRef> = Self::services(self).reference(service);
        let rows = service.into_iter().flat_map(|service| self.rows_of_service(service));
        rows.map(|(handle, row)| facts(self, handle, row)).collect()
    }

    fn tasks_without_service(&self) -> Vec<TaskFacts> {
        self.attachments_of_containers().map(|(handle, row, _)| facts(self, handle, row)).collect()
    }

    fn service_as_of(&self, key: SpecKey) -> Option<Arc<Service>> {
        Some(Arc::clone(&Self::spec(self, Self::services(self).reference(key.service)?, key.version)?.service))
    }

    fn spec(&self, key: SpecKey) -> Option<Arc<AssignedSpec>> {
        let services = Self::services(self);
        let shared = Self::spec(self, services.reference(key.service)?, key.version)?;
        let current = services.get(key.service)?;
        let mut service_labels = shared.service.spec.annotations.labels.clone();
        // A route, which needs the task link, may have been added without a new spec.
        let is_step = skep_proto::model::release::is_step(key.version);
        if route::has_any(&current.spec.annotations.labels) && !route::has_any(&service_labels) && !is_step {
            service_labels.insert(skep_proto::labels::ROUTE_LABEL.into(), String::new());
        }
        let (mut task, logins) = ((*shared.task).clone(), Logins::of(self.document_at(&Logins::path()).as_deref()));
        for container in &mut task.containers {
            container.registry_auth =
                logins.for_image(&service_labels, &container.image, container.registry_auth.take());
        }
        // Nodes do not know the mode, and would record the completion of a job as the failure of a server. The
        // orchestrator retries a job.
        if current.spec.mode.is_job() && task.restart.get_or_insert_default().condition == RestartCondition::Any {
            task.restart.get_or_insert_default().condition = RestartCondition::None;
        }
        Some(Arc::new(AssignedSpec {
            key,
            service_name: shared.service.spec.annotations.name.clone(),
            service_labels,
            task,
            ports: if is_step { Vec::new() } else { current.endpoint.ports.clone() },
        }))
    }

    fn file(&self, id: FileId) -> Option<FileContent> {
        let (data, templating) = match id {
            FileId::Secret(id) => {
                let spec = &self.secrets().get(id)?.spec;
                (spec.data.clone(), &spec.templating)
            }
            FileId::Config(id) => {
                let spec = &self.configs().get(id)?.spec;
                (SecretData(spec.data.clone()), &spec.templating)
            }
            FileId::Data(_) | FileId::Identity(_) => return None,
        };
        Some(FileContent { data, template: templating.is_some() })
    }
}

fn facts(state: &State, handle: u32, row: &TaskRow) -> TaskFacts {
    TaskFacts {
        handle,
        id: row.id,
        service: row.service.and_then(|service| state.services().lookup(service)).map(|service| service.id),
        name: state.attached(handle).map(|attached| attached.name.clone()),
        node: row.node.and_then(|node| state.nodes().lookup(node)).map(|node| node.id),
        slot: row.slot,
        spec_version: row.spec_version,
        desired: row.desired,
        state: row.state,
        attachments: state.attachments(handle, row),
        mesh: row.mesh.map(Into::into),
        pod: state.pod_restart(handle, row).map(|pod| pod.first).filter(|first| *first != row.id),
    }
}

/// [`ClusterStore`] on the store, with a proposer for changes.
pub struct StoreAdapter {
    store: Arc<Store>,
    proposer: Arc<dyn Propose>,
}

impl StoreAdapter {
    pub fn new(store: Arc<Store>, proposer: Arc<dyn Propose>) -> Self {
        Self { store, proposer }
    }
}

#[async_trait]
impl ClusterStore for StoreAdapter {
    fn view(&self) -> Arc<dyn ClusterView> {
        self.store.view()
    }

    fn watch(&self) -> (Arc<dyn ClusterView>, Box<dyn ClusterWatch>) {
        let (view, watch) = self.store.view_and_watch();
        (view, Box::new(Watch(watch)))
    }

    async fn record_statuses(&self, batch: Vec<StatusUpdate>) -> Result<(), ProposeError> {
        let state = self.store.view();
        for changes in into_changes(&state, &batch) {
            match self.proposer.propose(Group::from(changes)).await {
                Ok(Outcome::Applied { .. }) => {}
                // A refused status is a defect of the program: another attempt would be refused too.
                Ok(Outcome::Refused(refusal)) => tracing::error!(%refusal, "statuses were refused"),
                Err(ProposeError::Refused(reason)) => tracing::error!(reason, "statuses were refused"),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn change_node(&self, change: NodeChange) -> Result<(), ProposeError> {
        for _ in 0..TRIES {
            let state = self.store.view();
            let Some(node) = state.nodes().get(change.node).cloned() else { return Ok(()) };
            let mut changed = change.applied_to(&node);
            if !state.supports(Feature::Volumes) {
                (changed.description.health, changed.description.empty_volumes) = (None, Vec::new());
            }
            if !state.supports(Feature::Moves) {
                changed.description.transfers.clear();
            }
            if !state.supports(Feature::Protection) {
                changed.description.volume_epochs.clear();
            }
            if !state.supports(Feature::Gateway) {
                changed.description.gateway_error.clear();
            }
            if !state.supports(Feature::Stacks) {
                changed.description.listeners.clear();
            }
            if !state.supports(Feature::StackProtection) {
                changed.description.departure = None;
            }
            if !state.supports(Feature::BackupWarnings) {
                let backups = changed.description.transfers.iter_mut().filter_map(|report| report.backup.as_mut());
                backups.for_each(|backup| backup.warning.clear());
            }
            if !state.supports(Feature::Lineages) {
                changed.description.volume_labels.clear();
            }
            if let Some(health) = changed.description.health.as_mut().filter(|_| !state.supports(Feature::SilentNodes))
            {
                (health.unready, health.host_answers) = (Vec::new(), false);
            }
            if !state.supports(Feature::PathProbes)
                && let Some(health) = &mut changed.description.health
            {
                health.problems.retain(|problem| problem.peers.is_empty());
            }
            if changed == *node {
                return Ok(());
            }
            match self.proposer.propose(Group::of(Change::update(&changed))).await? {
                Outcome::Applied { .. } | Outcome::Refused(Refusal::NotFound { .. }) => return Ok(()),
                Outcome::Refused(Refusal::OutOfSequence { .. }) => {}
                Outcome::Refused(refusal) => return Err(ProposeError::Refused(refusal.to_string())),
            }
        }
        Err(ProposeError::Refused("the node's record changes too often".into()))
    }
}

/// Statuses as changes of the log, in groups that fit an entry. Statuses of tasks that were removed or are assigned to
/// another node are left out.
fn into_changes(state: &State, batch: &[StatusUpdate]) -> Vec<Vec<Change>> {
    let mut groups: Vec<Vec<Change>> = Vec::new();
    let mut bytes = usize::MAX;
    for update in batch {
        let Some(task) = state.reference(update.task) else { continue };
        let Some(row) = state.row(task) else { continue };
        let node = row.node.and_then(|node| state.nodes().lookup(node)).map(|node| node.id);
        if node != Some(update.node) {
            continue;
        }
        let change = state.report_status(task, &update.status);
        let text = 64 + change.as_ref().map_or(0, Change::encoded_len);
        let len = groups.last().map_or(usize::MAX, Vec::len);
        if bytes.saturating_add(text) > BATCH_BYTES || len >= store::MAX_ENTRY_CHANGES - 1 {
            groups.push(Vec::new());
            bytes = 0;
        }
        bytes += text;
        let group = groups.last_mut().expect("one was pushed for the first update");
        group.extend(change);
        // The node's former manager may be late, and its store behind: so an address is never taken away.
        if update.mesh.is_some() && update.mesh != row.mesh.map(Into::into) && update.status.state >= row.state {
            group.push(Change::Mesh { task, address: update.mesh });
        }
    }
    groups.retain(|group| !group.is_empty());
    groups
}

struct Watch(store::Watch);

#[async_trait]
impl ClusterWatch for Watch {
    async fn next(&mut self) -> Option<(Arc<dyn ClusterView>, Changes)> {
        let (state, changes) = self.0.next().await?;
        let changes = match changes {
            store::Changes::All => Changes::All,
            store::Changes::Some(touched) => Changes::Some(by_id(&state, &touched)),
        };
        Some((state, changes))
    }
}

/// Changes by id. The store names positions, and a position may have been reused since. Then every object that had the
/// position is marked: an unchanged object costs a comparison and sends nothing.
fn by_id(state: &State, touched: &[Arc<store::Touched>]) -> Touched {
    let objects = || touched.iter().flat_map(|touched| &touched.objects);
    let ids = |kind: Kind| objects().filter(move |object| object.kind == kind).map(|object| object.id);
    let removed = |kind: Kind, handle: u32| {
        objects().filter(move |object| object.kind == kind && object.handle == handle).map(|object| object.id)
    };
    let mut out = Touched {
        tasks: Vec::new(),
        services: ids(Kind::Service).map(ServiceId).collect(),
        networks: ids(Kind::Network).map(NetworkId).collect(),
        nodes: ids(Kind::Node).map(NodeId).collect(),
        cluster: ids(Kind::Cluster).next().is_some(),
        volumes: ids(Kind::ClusterVolume)
            .any(|id| state.volumes().get(VolumeId(id)).is_none_or(|v| orders::is_sent(v))),
        pod_documents: ids(Kind::Document).any(|id| {
            let is_for_pods = |found: &Arc<Document>| {
                data::is_data(&found.path)
                    || data::is_pod(&found.path)
                    || DocumentKind::of(found) == Some(DocumentKind::Namespace)
            };
            state.documents().get(DocumentId(id)).is_none_or(is_for_pods)
        }),
        gateway_documents: Vec::from_iter(ids(Kind::Document).map(DocumentId).filter(|id| {
            let kind = state.documents().get(*id).map(|found| DocumentKind::of(found));
            // The last routes of an Ingress may just have been removed.
            kind.is_none_or(|kind| {
                matches!(kind, Some(DocumentKind::Certificate | DocumentKind::Routes | DocumentKind::ClosedRoute))
            })
        })),
    };
    for task in touched.iter().flat_map(|touched| &touched.tasks) {
        let services = task.service.map_or_else(
            || vec![None],
            |handle| {
                let now = state.services().at(handle).map(|service| service.id);
                let mut all: Vec<_> =
                    now.into_iter().chain(removed(Kind::Service, handle).map(ServiceId)).map(Some).collect();
                all.dedup();
                all
            },
        );
        let node = |handle: Option<u32>| {
            let handle = handle?;
            state.nodes().at(handle).map(|node| node.id).or_else(|| removed(Kind::Node, handle).map(NodeId).next())
        };
        let (old_node, new_node) = (node(task.old_node), node(task.new_node));
        out.tasks.extend(services.into_iter().map(|service| TouchedTask {
            handle: task.handle,
            service,
            old_node,
            new_node,
        }));
    }
    out
}
