//! Versions of the store as APIs see them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_cluster::admission::{Review, Trial};
use skep_cluster::apply::{Decision, Facts, History, Proposal, Remarks, Resolved};
use skep_cluster::release::{ReadReplaced, ReleaseStatus, StoredRelease};
use skep_cluster::stacks::Action;
use skep_cluster::state::{
    ClusterState, CrowdedMember, DocumentChange, GroupFit, HeldMember, ServiceGroup, TaskCounts, TasksRevision,
};
use skep_proto::model::document::Unreadable;
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::{
    Cluster, ClusterVolume, Config, Document, DocumentId, Network, NetworkId, Node, NodeId, Secret, SecretId,
    SecretSpec, Service, ServiceId, ServiceMode, ServiceSpec, Task, TaskId, Timestamp,
};

use crate::admission::review::review;
use crate::apply;
use crate::orchestrator::in_place;
use crate::placement::eviction::{MustMove, must_move};
use crate::placement::filter::{suits, takes_tasks};
use crate::store::{Reference, State, TaskRow};
use crate::trial::StateCopy;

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

    fn held_members(&self, service: ServiceId) -> Vec<HeldMember> {
        crate::placement::holder::held(&self.0, service)
    }

    fn crowded_members(&self) -> Vec<CrowdedMember> {
        crate::placement::distance::crowded(&self.0)
    }

    fn trial(&self) -> Box<dyn Trial> {
        Box::new(StateCopy::of(Arc::clone(&self.0)))
    }

    fn review(&self, before: Option<&ServiceSpec>, after: Option<&ServiceSpec>) -> Review {
        review(before, after, &self.0)
    }

    fn task_counts(&self, service: ServiceId) -> TaskCounts {
        self.0.services().get(service).map(|service| task_counts(service, &self.0)).unwrap_or_default()
    }

    fn rollout(&self, service: &Service, now: Timestamp) -> skep_cluster::state::Rollout {
        crate::orchestrator::rollout::of(&self.0, service, now)
    }

    fn resolve_storage(&self, proposal: &Proposal<'_>, history: &History, facts: &Facts) -> Resolved {
        apply::storage::resolve(proposal.wanted, history.last_wanted(), self, facts, proposal.how)
    }

    fn new_images(&self, proposal: &Proposal<'_>, history: &History) -> BTreeMap<String, String> {
        apply::new_images(proposal, history, self)
    }

    fn decide_apply(
        &self,
        proposal: &Proposal<'_>,
        history: History,
        remarks: Remarks,
    ) -> Result<Decision, Unreadable> {
        apply::decide(proposal, history, remarks, self)
    }

    fn completed_one_offs(&self, wanted: &Wanted) -> BTreeSet<String> {
        apply::one_offs::completed_of(wanted, self)
    }

    fn plan_releases(&self, stack: &str, read: ReadReplaced, now: Timestamp) -> (Vec<Action>, Option<Timestamp>) {
        crate::release::plan(self, stack, read, now)
    }

    fn release_status(&self, release: &StoredRelease, now: Timestamp) -> ReleaseStatus {
        crate::release::status::of_release(self, release, now)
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
