//! The contract between the leader's reconciler of stacks and the planners that it runs.
//!
//! An API stores what its client wants as documents. The store does not interpret them, so each format comes with a
//! [`StackPlanner`], which compares the documents of a stack with its services, networks, secrets and configs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use skep_proto::ControlError;
use skep_proto::model::document::Stored;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{
    ConfigId, ConfigSpec, Document, DocumentId, Meta, NetworkId, NetworkSpec, SecretId, SecretSpec, ServiceId,
    ServiceSpec, Timestamp, Version,
};

use crate::view::View;

/// Decides without I/O, a clock or randomness. Nothing that it keeps between calls affects a result.
pub trait StackPlanner: Send + Sync + 'static {
    /// The stacks that have documents of this planner, each with a number that changes whenever its plan may change.
    /// Only documents, services, networks and the cluster's record are watched for that, and tasks while a pod has a
    /// record.
    fn fingerprints(&self, state: &Arc<View>) -> BTreeMap<String, u64>;

    /// How long the documents of a stack must be unchanged before it is planned.
    fn quiet_period(&self) -> Duration {
        Duration::ZERO
    }

    /// How long a new leader waits before it plans, because the statuses of tasks are older than its election.
    fn warm_up(&self) -> Duration {
        Duration::ZERO
    }

    /// The next changes. When one of them succeeds, the stack is planned again.
    fn plan(&self, state: &Arc<View>, stack: &str, now: Timestamp) -> StackPlan;

    /// The changes that show users why the stack makes no progress.
    fn report(&self, state: &Arc<View>, stack: &str, failures: &[Failure], now: Timestamp) -> Vec<Action>;

    /// The images that a stack can be returned to. They depend on the releases and the configs of the state alone.
    fn kept_images(&self, _state: &View) -> BTreeSet<String> {
        BTreeSet::new()
    }
}

/// Which images of a service a request resolves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Resolve {
    /// Those that the request changes.
    #[default]
    Changed,
    Always,
    /// The client has done so, or wants each node to resolve them on its own.
    Never,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct StackPlan {
    /// In order. Neighbours of the same kind do not depend on each other.
    pub actions: Vec<Action>,
    /// Which images are pinned before a service is written.
    pub resolve: Resolve,
    /// When to plan again without a change.
    pub recheck_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Action {
    pub step: Step,
    /// The documents that a refusal of the step is reported for.
    pub concerns: Vec<DocumentId>,
}

impl From<Step> for Action {
    fn from(step: Step) -> Self {
        Self { step, concerns: Vec::new() }
    }
}

/// A change that can be executed without reading the state again. A service finds its secrets and configs by name.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    Put(Draft),
    RemoveDocument(DocumentId, Version),
    CreateNetwork(NetworkSpec),
    CreateSecret(SecretSpec),
    CreateConfig(ConfigSpec),
    CreateService(ServiceSpec),
    UpdateService(ServiceId, Version, ServiceSpec),
    /// Writes a service as an earlier revision had it, without pre-deploy steps and without a canary.
    RestoreService {
        /// `None` to create it.
        present: Option<(ServiceId, Version)>,
        spec: ServiceSpec,
        /// It is a one-off that had completed, and does not run again.
        has_completed: bool,
    },
    /// The document that the service was made from stays.
    RemoveService(ServiceId),
    /// Removes services, and in the same change creates or updates those that continue their published ports.
    HandOverPorts {
        from: Vec<ServiceId>,
        to: Vec<ServiceSpec>,
    },
    RemoveNetwork(NetworkId),
    RemoveSecret(SecretId),
    RemoveConfig(ConfigId),
    /// Steps that take effect in one entry of the log, or not at all. Each is admitted as if those before it had been
    /// executed. They must not write a service twice.
    Together(Vec<Step>),
}

impl Step {
    /// Removes a document, unless it has changed since it was read.
    pub fn remove(document: &Document) -> Self {
        Self::RemoveDocument(document.id, document.meta.version)
    }

    /// The size of the documents that it writes.
    pub fn document_bytes(&self) -> usize {
        match self {
            Self::Put(draft) => draft.content.0.len(),
            Self::Together(steps) => steps.iter().map(Self::document_bytes).sum(),
            _ => 0,
        }
    }
}

/// A new document, which gets its id when it is written, or the next version of a stored one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Draft {
    pub replaces: Option<(DocumentId, Meta)>,
    pub path: String,
    pub content: SecretData,
}

impl Draft {
    pub fn new(replaces: Option<&Document>, path: String, content: SecretData) -> Self {
        Self { replaces: replaces.map(|stored| (stored.id, stored.meta)), path, content }
    }

    /// A new document of skep's own.
    pub fn create<T: Stored>(namespace: &str, name: &str, value: &T) -> Self {
        Self::new(None, T::KIND.path(namespace, name), value.content())
    }

    /// The next version of a document that was read as a `T`.
    pub fn update<T: Stored>(stored: &Document, value: &T) -> Self {
        Self::new(Some(stored), stored.path.clone(), value.content())
    }

    /// The document to write. A new one gets its id from `rng`.
    pub fn into_document(self, rng: &mut dyn Rng) -> Document {
        let (id, meta) = self.replaces.unwrap_or_else(|| (DocumentId::random(rng), Meta::default()));
        Document { id, meta, path: self.path, content: self.content }
    }
}

/// A step that the cluster refused, or a stack that could not be planned.
#[derive(Debug)]
pub struct Failure {
    /// [`Action::concerns`]; `None` for the whole stack.
    pub concerns: Option<Vec<DocumentId>>,
    pub error: ControlError,
}

impl Failure {
    pub fn concerns(&self, document: DocumentId) -> bool {
        self.concerns.as_ref().is_none_or(|documents| documents.contains(&document))
    }
}
