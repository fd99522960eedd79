//! The state as sessions read it.

use std::sync::Arc;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::document::Kind as DocumentKind;
use skep_proto::model::gateway::{NodeGateway, RoutedService};
use skep_proto::model::registry_auth::Logins;
use skep_proto::model::secret::SecretData;
use skep_proto::model::session::{AssignedSpec, FileContent, FileId, SpecKey};
use skep_proto::model::stack::Stack;
use skep_proto::model::status::Reason;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::transfer::VolumeOrders;
use skep_proto::model::{
    Cluster, Document, DocumentId, Network, NetworkId, Node, NodeId, Service, ServiceId, TaskId, route,
};

use super::{ClusterView, TaskFacts};
use crate::placement::mounts;
use crate::store::{NodeRef, Reference, ServiceRef, State, TaskRow};
use crate::volumes::orders;

impl ClusterView for State {
    fn index(&self) -> u64 {
        Self::index(self)
    }

    fn cluster(&self) -> Option<Arc<Cluster>> {
        Self::cluster(self).cloned()
    }

    fn awaits_nodes(&self) -> bool {
        Self::awaits_nodes(self)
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

    fn distrusts_images(&self, service: ServiceId) -> bool {
        let service = Self::services(self).get(service);
        let Some(stack) = service.and_then(|own| own.spec.annotations.labels.get(STACK_LABEL)) else { return false };
        let stored = self.documents().named(&Stack::path(stack));
        stored.is_some_and(|stored| stored.read::<Stack>().ok().is_none_or(|stack| stack.distrusts_images()))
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
        self.attachments_of_containers().map(|one| facts(self, one.handle, one.row)).collect()
    }

    fn service_as_of(&self, key: SpecKey) -> Option<Arc<Service>> {
        Some(Arc::clone(&Self::spec(self, Self::services(self).reference(key.service)?, key.version)?.service))
    }

    fn spec(&self, key: SpecKey) -> Option<Arc<AssignedSpec>> {
        let services = Self::services(self);
        let shared = Self::spec(self, services.reference(key.service)?, key.version)?;
        let current = services.get(key.service)?;
        let mut service_labels = shared.service.spec.annotations.labels.to_labels();
        // A route needs the task's link to its node, and may have been added without a new spec.
        let is_step = skep_proto::model::pre_deploy::is_step(key.version);
        if current.spec.has_routes() && !route::has_any(&service_labels) && !is_step {
            service_labels.insert(skep_proto::labels::ROUTE_LABEL.into(), String::new());
        }
        let mut task = (*shared.task).clone();
        let logins = Logins::of(self.document_at(&Logins::path()).as_deref());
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
