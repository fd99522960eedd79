//! Versions of the store as APIs see them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use skep_backend::admission::{Review, Trial};
use skep_backend::state::{
    Changed, ClusterState, DocumentChange, Followed, GroupFit, ObjectId, ServiceGroup, StateChange, TaskCounts,
    TasksRevision,
};
use skep_proto::model::route::ServiceRoutes;
use skep_proto::model::{
    Cluster, ClusterVolume, Config, ConfigId, Document, DocumentId, Network, NetworkId, Node, NodeId, Secret, SecretId,
    Service, ServiceId, ServiceSpec, Task, TaskId, Timestamp,
};

use super::secrets::without_data;
use super::trial::StateCopy;
use crate::admission::review::review;
use crate::placement::filter::{suits, takes_tasks};
use crate::store::{Changes, Kind, Reference, State, Store, Touched};

/// A version of the store.
pub struct View(pub Arc<State>);

impl ClusterState for View {
    fn index(&self) -> u64 {
        self.0.index()
    }

    fn now(&self) -> Timestamp {
        self.0.now()
    }

    fn ahead(&self) -> Duration {
        self.0.ahead()
    }

    fn cluster(&self) -> Option<Arc<Cluster>> {
        self.0.cluster().cloned()
    }

    fn nodes(&self) -> Vec<Arc<Node>> {
        self.0.nodes().values().cloned().collect()
    }

    fn node(&self, id: NodeId) -> Option<Arc<Node>> {
        self.0.nodes().get(id).cloned()
    }

    fn services(&self) -> Vec<Arc<Service>> {
        self.0.services().values().filter(|service| !service.pending_delete).cloned().collect()
    }

    fn service(&self, id: ServiceId) -> Option<Arc<Service>> {
        self.0.services().get(id).filter(|service| !service.pending_delete).cloned()
    }

    fn service_named(&self, name: &str) -> Option<Arc<Service>> {
        self.0.services().named(name).cloned()
    }

    fn services_being_removed(&self) -> Vec<Arc<Service>> {
        self.0.services().values().filter(|service| service.pending_delete).cloned().collect()
    }

    fn nodes_for(&self, service: &Service) -> u64 {
        let is_wanted = |node: &&Arc<Node>| takes_tasks(node) && suits(node, &service.spec.task);
        self.0.nodes().values().filter(is_wanted).count() as u64
    }

    fn fit(&self, groups: &[ServiceGroup]) -> Vec<GroupFit> {
        crate::placement::groups::fit(&self.0, groups)
    }

    fn trial(&self) -> Option<Box<dyn Trial>> {
        Some(Box::new(StateCopy(Arc::clone(&self.0))))
    }

    fn review(&self, before: Option<&ServiceSpec>, after: Option<&ServiceSpec>) -> Review {
        review(before, after, &self.0)
    }

    fn routes_of(&self, service: &Service) -> Arc<ServiceRoutes> {
        self.0.service_routes(service.id)
    }

    fn task_counts(&self, service: ServiceId) -> TaskCounts {
        let Some(service) = self.0.services().get(service) else { return TaskCounts::default() };
        let status = super::services::status_of(service, &self.0);
        TaskCounts { running: status.running, desired: status.desired, completed: status.completed }
    }

    fn rollout(&self, service: &Service, now: Timestamp) -> skep_backend::state::Rollout {
        crate::orchestrator::rollout::of(&self.0, service, now)
    }

    fn tasks(&self) -> Vec<Task> {
        self.0.tasks().collect()
    }

    fn tasks_of(&self, service: ServiceId) -> Vec<Task> {
        self.0.tasks_of_service(service)
    }

    fn tasks_revision(&self, service: ServiceId) -> Option<TasksRevision> {
        self.0.tasks_revision(service)
    }

    fn tasks_in_slot(&self, service: ServiceId, slot: u32, node: Option<NodeId>) -> Vec<Task> {
        let state = &self.0;
        let key = match (slot, node) {
            (0, node) => node.and_then(|node| state.nodes().reference(node)).map_or(u32::MAX, |node| node.handle()),
            (slot, _) => slot,
        };
        let rows = state.services().reference(service).into_iter().flat_map(|service| state.rows_in_slot(service, key));
        rows.filter_map(|(handle, _)| state.task_at(handle)).collect()
    }

    fn tasks_on(&self, node: NodeId) -> Vec<Task> {
        self.0.tasks_on_node(node)
    }

    fn task(&self, id: TaskId) -> Option<Task> {
        self.0.task(id)
    }

    fn task_ids_with_prefix(&self, prefix: &str) -> Vec<TaskId> {
        self.0.task_ids_by_prefix(prefix).collect()
    }

    fn restarted_tasks(&self, prefix: &str) -> Vec<TaskId> {
        self.0.restarted_tasks(prefix)
    }

    fn networks(&self) -> Vec<Arc<Network>> {
        self.0.networks().values().filter(|network| !network.pending_delete).cloned().collect()
    }

    fn network(&self, id: NetworkId) -> Option<Arc<Network>> {
        self.0.networks().get(id).filter(|network| !network.pending_delete).cloned()
    }

    fn secrets(&self) -> Vec<Arc<Secret>> {
        self.0.secrets().values().map(|secret| Arc::new(without_data(secret))).collect()
    }

    fn has_secret_content(&self, id: SecretId, content: &[u8]) -> bool {
        self.0.secrets().get(id).is_some_and(|secret| secret.spec.data.0 == content)
    }

    fn configs(&self) -> Vec<Arc<Config>> {
        self.0.configs().values().cloned().collect()
    }

    fn volumes(&self) -> Vec<Arc<ClusterVolume>> {
        self.0.volumes().values().cloned().collect()
    }

    fn document(&self, path: &str) -> Option<Arc<Document>> {
        self.0.documents().named(path).cloned()
    }

    fn document_with(&self, id: DocumentId) -> Option<Arc<Document>> {
        self.0.documents().get(id).cloned()
    }

    fn documents(&self, prefix: &str) -> Vec<Arc<Document>> {
        self.0.documents().named_with_prefix(prefix).cloned().collect()
    }

    fn document_changes(&self, index: u64) -> Option<Vec<DocumentChange>> {
        self.0.document_changes(index)
    }
}

pub fn follow(store: &Arc<Store>) -> Followed {
    let (state, watch) = store.view_and_watch();
    let changes = futures_util::stream::unfold((state.clone(), watch), |(seen, mut watch)| async move {
        let (state, changes) = watch.next().await?;
        let changed = match changes {
            Changes::All => Changed::All,
            Changes::Some(touched) => Changed::Some(touched.iter().flat_map(|t| objects(t, &seen, &state)).collect()),
        };
        Some((StateChange { state: Arc::new(View(state.clone())), changed }, (state, watch)))
    });
    Followed { state: Arc::new(View(state)), changes: changes.boxed() }
}

fn objects(touched: &Touched, old: &State, new: &State) -> BTreeSet<ObjectId> {
    let whole = touched.objects.iter().filter_map(|object| {
        Some(match object.kind {
            Kind::Cluster => ObjectId::Cluster,
            Kind::Node => ObjectId::Node(NodeId(object.id)),
            Kind::Service => ObjectId::Service(ServiceId(object.id)),
            Kind::Network => ObjectId::Network(NetworkId(object.id)),
            Kind::Secret => ObjectId::Secret(SecretId(object.id)),
            Kind::Config => ObjectId::Config(ConfigId(object.id)),
            Kind::Document => ObjectId::Document(DocumentId(object.id)),
            // No API watches them.
            Kind::ClusterVolume => return None,
        })
    });
    // A handle may belong to another task in the later version.
    let tasks = touched.tasks.iter().flat_map(|task| {
        [old, new].into_iter().filter_map(|state| {
            let row = state.row_at(task.handle)?;
            let service = row.service.and_then(|service| state.services().lookup(service)).map(|service| service.id);
            Some(ObjectId::Task { id: row.id, service })
        })
    });
    whole.chain(tasks).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_passes_without_entries_and_never_goes_back() {
        let (state, day) = (State::default(), Duration::from_hours(24));
        let later = state.at(state.now().after(day), state.now().after(day));
        assert_eq!((later.now().since(state.now()), later.ahead()), (day, Duration::ZERO));
        let set_back = View(Arc::new(later.at(state.now(), state.now())));
        assert_eq!((set_back.now(), set_back.ahead()), (later.now(), day));
    }
}
