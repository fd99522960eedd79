//! The cluster's state as one consistent version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::document::{Kind, Unreadable};
use skep_proto::model::image_transfer::LocalImages;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::points::Points;
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::previews::{self, Preview, Previews};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::status::Rejections;
use skep_proto::model::{
    Cluster, ClusterVolume, Config, Document, DocumentId, Network, NetworkId, Node, NodeId, Secret, SecretId, Service,
    ServiceId, ServiceSpec, Task, TaskId, Timestamp, Version,
};

use crate::admission::{Review, Trial};
use crate::apply::{Decision, Facts, History, Proposal, Remarks, Resolved};
use crate::release::{ReadReplaced, ReleaseStatus, StoredRelease};
use crate::stacks::Action;

/// One version of the state: immutable, cheap to keep for a while, read without locks. Objects that are being removed
/// are left out, and so is the content of secrets.
pub trait ClusterState: Send + Sync + 'static {
    /// Raft index of the last change that this version contains.
    fn index(&self) -> u64;
    /// The cluster's time.
    fn now(&self) -> Timestamp;
    /// How far that is ahead of this manager's clock, because a leader's clock was.
    fn ahead(&self) -> Duration;
    fn cluster(&self) -> Option<Arc<Cluster>>;
    fn nodes(&self) -> Vec<Arc<Node>>;
    fn node(&self, id: NodeId) -> Option<Arc<Node>>;
    fn services(&self) -> Vec<Arc<Service>>;
    fn service(&self, id: ServiceId) -> Option<Arc<Service>>;
    fn service_named(&self, name: &str) -> Option<Arc<Service>>;
    /// The removed services whose tasks have not all ended.
    fn services_being_removed(&self) -> Vec<Arc<Service>>;
    /// The number of nodes that would get a task of a global service now.
    fn nodes_for(&self, service: &Service) -> u64;
    /// A node for each group, as the scheduler sees it.
    fn fit(&self, groups: &[ServiceGroup]) -> Vec<GroupFit>;
    /// The members of a StatefulSet that wait for nothing but a lost node.
    fn held_members(&self, service: ServiceId) -> Vec<HeldMember>;
    /// The members that run beside another one, and could run apart.
    fn crowded_members(&self) -> Vec<CrowdedMember>;
    /// A copy on which steps can be tried.
    fn trial(&self) -> Box<dyn Trial>;
    /// Reviews a change of a service that this version contains. `None` stands for a service that does not exist.
    fn review(&self, before: Option<&ServiceSpec>, after: Option<&ServiceSpec>) -> Review;
    /// Running and desired tasks of a service.
    fn task_counts(&self, service: ServiceId) -> TaskCounts;
    /// How far the tasks of a service's spec in force have come.
    fn rollout(&self, service: &Service, now: Timestamp) -> Rollout;
    /// Decides what the mounts of a Compose file become, and where its services run. Without the facts that the result
    /// asks for, it is provisional.
    fn resolve_storage(&self, proposal: &Proposal<'_>, history: &History, facts: &Facts) -> Resolved;
    /// The images of the services of Compose files whose tasks the proposal creates or replaces, by service.
    fn new_images(&self, proposal: &Proposal<'_>, history: &History) -> BTreeMap<String, String>;
    /// Plans an apply, tries it on a copy, and returns what is to be written.
    ///
    /// # Errors
    /// If the stack's document cannot be read.
    fn decide_apply(&self, proposal: &Proposal<'_>, history: History, remarks: Remarks)
    -> Result<Decision, Unreadable>;
    /// The services of a stack that run once for each change, and have completed.
    fn completed_one_offs(&self, wanted: &Wanted) -> BTreeSet<String>;
    /// The leader's next steps for the open releases of a stack, and when to look again; `None` if it has none.
    fn plan_releases(&self, stack: &str, read: ReadReplaced, now: Timestamp) -> (Vec<Action>, Option<Timestamp>);
    fn release_status(&self, release: &StoredRelease, now: Timestamp) -> ReleaseStatus;
    /// All tasks, those that have ended included.
    fn tasks(&self) -> Vec<Task>;
    /// Tasks of a service by slot, those that have ended included.
    fn tasks_of(&self, service: ServiceId) -> Vec<Task>;
    /// Two versions of the state in which this is the same have the same [`Self::tasks_of`], except for the ids of nodes
    /// and networks that were removed in between. `None` if it does not exist.
    fn tasks_revision(&self, service: ServiceId) -> Option<TasksRevision>;
    /// Tasks in one slot of a service, or of a global service (slot 0) on one node, those that have ended included.
    fn tasks_in_slot(&self, service: ServiceId, slot: u32, node: Option<NodeId>) -> Vec<Task>;
    fn tasks_on(&self, node: NodeId) -> Vec<Task>;
    fn task(&self, id: TaskId) -> Option<Task>;
    /// Ids of tasks whose text starts with `prefix`.
    fn task_ids_with_prefix(&self, prefix: &str) -> Vec<TaskId>;
    /// Tasks that continue a pod ([`Task::restart`]) whose id starts with `prefix`.
    fn restarted_tasks(&self, prefix: &str) -> Vec<TaskId>;
    fn networks(&self) -> Vec<Arc<Network>>;
    fn network(&self, id: NetworkId) -> Option<Arc<Network>>;
    /// Without content.
    fn secrets(&self) -> Vec<Arc<Secret>>;
    /// Whether a secret has this content.
    fn has_secret_content(&self, id: SecretId, content: &[u8]) -> bool;
    fn configs(&self) -> Vec<Arc<Config>>;
    /// The records of the current copies of volumes.
    fn volumes(&self) -> Vec<Arc<ClusterVolume>>;
    fn document(&self, path: &str) -> Option<Arc<Document>>;
    /// An empty one if none is stored.
    ///
    /// # Errors
    /// [`Unreadable`].
    fn stack(&self, name: &str) -> Result<Stack, Unreadable> {
        self.document(&Stack::path(name)).map_or_else(|| Ok(Stack::new(name)), |stored| stored.read())
    }

    /// See [`Policy::in_force`].
    ///
    /// # Errors
    /// [`Unreadable`].
    fn policy(&self, stack: &str) -> Result<Option<Policy>, Unreadable> {
        Policy::in_force(stack, |path| self.document(path))
    }
    /// # Errors
    /// [`Unreadable`].
    fn points(&self, stack: &str) -> Result<Points, Unreadable> {
        self.document(&Points::path(stack)).map_or_else(|| Ok(Points::default()), |stored| stored.read())
    }

    /// # Errors
    /// [`Unreadable`].
    fn previews(&self, project: &str) -> Result<Previews, Unreadable> {
        self.document(&Previews::path(project)).map_or_else(|| Ok(Previews::default()), |document| document.read())
    }

    /// `None` for a stack that is no preview.
    ///
    /// # Errors
    /// [`Unreadable`].
    fn preview(&self, stack: &str) -> Result<Option<Preview>, Unreadable> {
        let Some(project) = previews::project_of(stack) else { return Ok(None) };
        Ok(self.previews(project)?.stacks.remove(stack))
    }
    /// # Errors
    /// [`Unreadable`].
    fn local_images(&self) -> Result<LocalImages, Unreadable> {
        self.document(&Kind::Images.path("", LocalImages::NAME))
            .map_or_else(|| Ok(LocalImages::default()), |stored| stored.read())
    }

    fn document_with(&self, id: DocumentId) -> Option<Arc<Document>>;
    /// Documents whose path starts with `prefix` (`pods/shop/`), sorted by path.
    fn documents(&self, prefix: &str) -> Vec<Arc<Document>>;
    /// Each change of a Kubernetes object after the version `index`, oldest first; `None` if they are no longer all known.
    fn document_changes(&self, index: u64) -> Option<Vec<DocumentChange>>;
}

/// One write or removal of a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DocumentChange {
    /// Changes of one Raft entry have the same.
    pub version: u64,
    pub before: Option<Arc<Document>>,
    pub after: Option<Arc<Document>>,
}

impl DocumentChange {
    /// The later of the two versions that exists.
    pub fn document(&self) -> Option<&Arc<Document>> {
        self.after.as_ref().or(self.before.as_ref())
    }
}

/// A member that is not replaced, because its last task may still run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldMember {
    pub slot: u32,
    /// The lost node of that task.
    pub node: NodeId,
}

/// A member on the node of another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrowdedMember {
    pub service: ServiceId,
    pub namespace: String,
    /// The names of the two: of a StatefulSet's pod, or else of the service.
    pub name: String,
    pub beside: String,
    pub node: NodeId,
    /// A node without members that can take it.
    pub free: NodeId,
    /// A volume that it would follow there.
    pub volume: Option<String>,
    pub since: Timestamp,
}

/// Services that have to run on one node, with the specs that they are about to get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceGroup {
    pub services: Vec<ServiceSpec>,
    /// Empty for any.
    pub nodes: Vec<NodeId>,
    pub preferred: Option<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupFit {
    Node(NodeId),
    /// No node of the cluster would take a task of this member, even alone.
    NoNodeFor(String, Rejections),
    NotTogether(Rejections),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TaskCounts {
    pub running: u64,
    /// Tasks that the spec asks for.
    pub desired: u64,
    /// Completed tasks of a job's current iteration.
    pub completed: u64,
}

/// See [`ClusterState::rollout`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rollout {
    /// Slots.
    pub wanted: u64,
    /// Slots whose task runs or has completed. Those of a job or a migration must have completed.
    pub ready: u64,
    /// When the last of them became ready.
    pub ready_at: Timestamp,
    /// The last change of a task that is not in a loop of restarts.
    pub changed_at: Timestamp,
    /// A task of this spec may have run its program, also on a node that is lost.
    pub has_started: bool,
    /// A task with data is alive, but late or unhealthy. It is left running.
    pub may_be_converting: bool,
    /// Something takes its time without an error: a pull, a start, a job, a migration, the move of a volume.
    pub is_busy: bool,
    /// The last failure of a slot that keeps failing.
    pub looping_at: Option<Timestamp>,
    /// The restart policy allows a slot no further attempt.
    pub has_given_up: bool,
    /// Tasks exit with 0, and are started again.
    pub restarts_after_success: bool,
    /// The newest failed task of this spec, unless its slot is ready.
    pub failed: Option<TaskId>,
    /// The newest failed task of any spec, and when it failed.
    pub last_failure: Option<(Timestamp, TaskId)>,
    /// A live task that is not ready.
    pub waiting: Option<TaskId>,
    /// A migration of an earlier spec, which is left to end.
    pub earlier_migration: Option<TaskId>,
}

/// See [`ClusterState::tasks_revision`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TasksRevision {
    pub service: Version,
    pub tasks: u32,
    /// The sum of the tasks' versions.
    pub versions: u64,
}
