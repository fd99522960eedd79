//! Versions of the store as APIs and the planners of stacks read them.
//!
//! A [`View`] wraps one [`State`], and answers by ids and names where the store uses handles and rows.
//!
//! Guarantees:
//! - A view never changes, and is read without locks. It is cheap to keep for a while.
//! - Objects that are being removed are left out, and so is the content of secrets. Other crates cannot reach the
//!   state behind a view.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::document::{Kind, Unreadable};
use skep_proto::model::image_transfer::LocalImages;
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::points::Points;
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::previews::{self, Preview, Previews};
use skep_proto::model::{
    Cluster, ClusterVolume, Config, Document, DocumentId, Network, NetworkId, Node, NodeId, Secret, SecretId,
    SecretSpec, Service, ServiceId, ServiceMode, ServiceSpec, Task, TaskId, Timestamp,
};

use crate::admission::review::{Review, review};
use crate::orchestrator::in_place;
use crate::orchestrator::rebalance::{self, Together};
use crate::orchestrator::rollout::{self, Rollout};
use crate::placement::distance::{self, CrowdedMember};
use crate::placement::eviction::{MustMove, must_move};
use crate::placement::filter::{suits, takes_tasks};
use crate::placement::groups::{GroupFit, ServiceGroup};
use crate::placement::holder::{self, HeldMember};
use crate::placement::relations::{self, UnknownNeighbour};
use crate::placement::spare_room::{self, Shortage};
use crate::store::{DocumentChange, Reference, State, TaskRow, TasksRevision};

/// One version of the cluster's state.
pub struct View(pub(crate) Arc<State>);

impl View {
    pub fn new(state: Arc<State>) -> Self {
        Self(state)
    }

    /// Raft index of the last change that this version contains.
    pub fn index(&self) -> u64 {
        self.0.index()
    }

    /// The lowest version of the managers.
    pub fn cluster_version(&self) -> Option<u32> {
        self.0.cluster_version()
    }

    /// The cluster's time.
    pub fn now(&self) -> Timestamp {
        self.0.now()
    }

    /// How far that is ahead of this manager's clock, because a leader's clock was.
    pub fn ahead(&self) -> Duration {
        self.0.ahead()
    }

    pub fn cluster(&self) -> Option<Arc<Cluster>> {
        self.0.cluster().cloned()
    }

    pub fn nodes(&self) -> Vec<Arc<Node>> {
        self.0.nodes().values().cloned().collect()
    }

    pub fn node(&self, id: NodeId) -> Option<Arc<Node>> {
        self.0.nodes().get(id).cloned()
    }

    pub fn services(&self) -> Vec<Arc<Service>> {
        self.0.services().values().filter(|service| !service.pending_delete).cloned().collect()
    }

    pub fn service(&self, id: ServiceId) -> Option<Arc<Service>> {
        self.0.services().get(id).filter(|service| !service.pending_delete).cloned()
    }

    pub fn service_named(&self, name: &str) -> Option<Arc<Service>> {
        self.0.services().named(name).cloned()
    }

    /// The removed services whose tasks have not all ended.
    pub fn services_being_removed(&self) -> Vec<Arc<Service>> {
        self.0.services().values().filter(|service| service.pending_delete).cloned().collect()
    }

    /// The number of nodes that would get a task of a global service now.
    pub fn nodes_for(&self, service: &Service) -> u64 {
        let is_wanted = |node: &&Arc<Node>| takes_tasks(node) && suits(node, &service.spec.task);
        self.0.nodes().values().filter(is_wanted).count() as u64
    }

    /// A node for each group, as the scheduler sees it.
    pub fn fit(&self, groups: &[ServiceGroup]) -> Vec<GroupFit> {
        crate::placement::groups::fit(&self.0, groups)
    }

    /// The members of a StatefulSet that wait for nothing but a lost node.
    pub fn held_members(&self, service: ServiceId) -> Vec<HeldMember> {
        holder::held(&self.0, service)
    }

    /// The members that run beside another one, and could run apart.
    pub fn crowded_members(&self) -> Vec<CrowdedMember> {
        distance::crowded(&self.0)
    }

    pub fn replicas_together(&self) -> Vec<Together> {
        rebalance::together(&self.0)
    }

    pub fn shortage(&self) -> Option<Shortage> {
        spare_room::worst(&self.0)
    }

    pub fn unknown_neighbours(&self) -> Vec<UnknownNeighbour> {
        relations::unknown_neighbours(&self.0)
    }

    /// Reviews a change of a service that this version contains. `None` stands for a service that does not exist.
    pub fn review(&self, before: Option<&ServiceSpec>, after: Option<&ServiceSpec>) -> Review {
        review(before, after, &self.0)
    }

    /// Running and desired tasks of a service.
    pub fn task_counts(&self, service: ServiceId) -> TaskCounts {
        self.0.services().get(service).map(|service| task_counts(service, &self.0)).unwrap_or_default()
    }

    /// How far the tasks of a service's spec in force have come.
    pub fn rollout(&self, service: &Service, now: Timestamp) -> Rollout {
        rollout::of(&self.0, service, now)
    }

    /// All tasks, those that have ended included.
    pub fn tasks(&self) -> Vec<Task> {
        self.0.tasks().collect()
    }

    /// Tasks of a service by slot, those that have ended included.
    pub fn tasks_of(&self, service: ServiceId) -> Vec<Task> {
        self.0.tasks_of_service(service)
    }

    /// Two versions of the state in which this is the same have the same [`Self::tasks_of`], except for the ids of nodes
    /// and networks that were removed in between. `None` if it does not exist.
    pub fn tasks_revision(&self, service: ServiceId) -> Option<TasksRevision> {
        self.0.tasks_revision(service)
    }

    /// Tasks in one slot of a service, or of a global service (slot 0) on one node, those that have ended included.
    pub fn tasks_in_slot(&self, service: ServiceId, slot: u32, node: Option<NodeId>) -> Vec<Task> {
        let state = &self.0;
        let key = match (slot, node) {
            (0, node) => node.and_then(|node| state.nodes().reference(node)).map_or(u32::MAX, |node| node.handle()),
            (slot, _) => slot,
        };
        let rows = state.services().reference(service).into_iter().flat_map(|service| state.rows_in_slot(service, key));
        rows.filter_map(|(handle, _)| state.task_at(handle)).collect()
    }

    pub fn tasks_on(&self, node: NodeId) -> Vec<Task> {
        self.0.tasks_on_node(node)
    }

    pub fn task(&self, id: TaskId) -> Option<Task> {
        self.0.task(id)
    }

    /// Ids of tasks whose text starts with `prefix`.
    pub fn task_ids_with_prefix(&self, prefix: &str) -> Vec<TaskId> {
        self.0.task_ids_by_prefix(prefix).collect()
    }

    /// Tasks that continue a pod ([`Task::restart`]) whose id starts with `prefix`.
    pub fn restarted_tasks(&self, prefix: &str) -> Vec<TaskId> {
        self.0.restarted_tasks(prefix)
    }

    pub fn networks(&self) -> Vec<Arc<Network>> {
        self.0.networks().values().filter(|network| !network.pending_delete).cloned().collect()
    }

    pub fn network(&self, id: NetworkId) -> Option<Arc<Network>> {
        self.0.networks().get(id).filter(|network| !network.pending_delete).cloned()
    }

    /// Without content.
    pub fn secrets(&self) -> Vec<Arc<Secret>> {
        self.0.secrets().values().map(|secret| Arc::new(without_data(secret))).collect()
    }

    /// Whether a secret has this content.
    pub fn has_secret_content(&self, id: SecretId, content: &[u8]) -> bool {
        self.0.secrets().get(id).is_some_and(|secret| secret.spec.data.0 == content)
    }

    pub fn configs(&self) -> Vec<Arc<Config>> {
        self.0.configs().values().cloned().collect()
    }

    /// The records of the current copies of volumes.
    pub fn volumes(&self) -> Vec<Arc<ClusterVolume>> {
        self.0.volumes().values().cloned().collect()
    }

    pub fn document(&self, path: &str) -> Option<Arc<Document>> {
        self.0.documents().named(path).cloned()
    }

    /// An empty one if none is stored.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn stack(&self, name: &str) -> Result<Stack, Unreadable> {
        self.document(&Stack::path(name)).map_or_else(|| Ok(Stack::new(name)), |stored| stored.read())
    }

    /// See [`Policy::in_force`].
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn policy(&self, stack: &str) -> Result<Option<Policy>, Unreadable> {
        Policy::in_force(stack, |path| self.document(path))
    }

    /// # Errors
    /// [`Unreadable`].
    pub fn points(&self, stack: &str) -> Result<Points, Unreadable> {
        self.document(&Points::path(stack)).map_or_else(|| Ok(Points::default()), |stored| stored.read())
    }

    /// # Errors
    /// [`Unreadable`].
    pub fn previews(&self, project: &str) -> Result<Previews, Unreadable> {
        self.document(&Previews::path(project)).map_or_else(|| Ok(Previews::default()), |document| document.read())
    }

    /// `None` for a stack that is no preview.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn preview(&self, stack: &str) -> Result<Option<Preview>, Unreadable> {
        let Some(project) = previews::project_of(stack) else { return Ok(None) };
        Ok(self.previews(project)?.stacks.remove(stack))
    }

    /// # Errors
    /// [`Unreadable`].
    pub fn local_images(&self) -> Result<LocalImages, Unreadable> {
        self.document(&Kind::Images.path("", LocalImages::NAME))
            .map_or_else(|| Ok(LocalImages::default()), |stored| stored.read())
    }

    pub fn document_with(&self, id: DocumentId) -> Option<Arc<Document>> {
        self.0.documents().get(id).cloned()
    }

    /// Documents whose path starts with `prefix` (`pods/shop/`), sorted by path.
    pub fn documents(&self, prefix: &str) -> Vec<Arc<Document>> {
        self.0.documents().named_with_prefix(prefix).cloned().collect()
    }

    /// Each change of a Kubernetes object after the version `index`, oldest first; `None` if they are no longer all known.
    pub fn document_changes(&self, index: u64) -> Option<Vec<DocumentChange>> {
        self.0.document_changes(index)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TaskCounts {
    pub running: u64,
    /// Tasks that the spec asks for.
    pub desired: u64,
    /// Completed tasks of a job's current iteration.
    pub completed: u64,
}

/// The numbers of `docker service ls`.
pub fn task_counts(service: &Service, state: &State) -> TaskCounts {
    let count = state.services().reference(service.id).map(|r| state.count(r)).unwrap_or_default();
    let desired = match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::Global | ServiceMode::GlobalJob => u64::from(count.live),
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } => max_concurrent.min(total_completions),
    };
    let is_job = service.spec.mode.is_job();
    let restart = service.spec.task.restart.as_ref().map(|policy| policy.condition).unwrap_or_default();
    let may_complete = is_job || restart != skep_proto::model::task::RestartCondition::Any;
    let reference = if may_complete { state.services().reference(service.id) } else { None };
    let completed = |r| {
        let rows = state.rows_of_service(r);
        rows.filter(|(_, row)| row.spec_version == service.iteration() && row.has_completed()).count() as u64
    };
    // A task on a lost node stays live in a global service, and beside its standby, but whether it runs is unknown.
    let is_global = service.spec.mode == ServiceMode::Global;
    let may_have_lost = is_global || (!is_job && u64::from(count.live) > desired);
    let with_lost = if may_have_lost { state.services().reference(service.id) } else { None };
    let rows = with_lost.into_iter().flat_map(|service| state.rows_of_service(service)).map(|(_, row)| row);
    let is_lost = |row: &&TaskRow| row.is_live() && !row.is_step() && must_move(state, row) == Some(MustMove::Lost);
    let lost: Vec<_> = rows.filter(is_lost).collect();
    let restarting = if service.spec.task.restarts_in_place { state.services().reference(service.id) } else { None };
    let idle = restarting.into_iter().flat_map(|service| state.rows_of_service(service)).filter(|(handle, row)| {
        row.is_running() && in_place::has_no_process(state, *handle) && !(may_have_lost && is_lost(row))
    });
    let is_restored = service.clearance.is_some_and(|own| own.has_completed);
    TaskCounts {
        running: u64::from(count.running)
            - lost.iter().filter(|row| row.is_running()).count() as u64
            - idle.count() as u64,
        // Lost tasks are subtracted unless all are lost: 0 of 0 would look like a service that is switched off.
        desired: if is_global && desired > lost.len() as u64 { desired - lost.len() as u64 } else { desired },
        completed: match service.spec.mode {
            ServiceMode::ReplicatedJob { total_completions, .. } if is_restored => total_completions,
            _ => reference.map_or(0, completed),
        },
    }
}

/// The API never returns the content of a secret.
pub fn without_data(secret: &Secret) -> Secret {
    Secret { spec: SecretSpec { data: SecretData::default(), ..secret.spec.clone() }, ..secret.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_passes_without_entries_and_never_goes_back() {
        let state = State::default();
        let day = Duration::from_hours(24);
        let later = state.at(state.now().after(day), state.now().after(day));
        assert_eq!((later.now().since(state.now()), later.ahead()), (day, Duration::ZERO));
        let set_back = View(Arc::new(later.at(state.now(), state.now())));
        assert_eq!((set_back.now(), set_back.ahead()), (later.now(), day));
    }
}
