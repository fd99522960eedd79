//! An apply in the store: its record, `applies.skep/STACK/NUMBER`, and a target for each object that is not yet as
//! wanted, `targets.skep/STACK/NUMBER.POSITION`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use skep_backend::stacks::Draft;
use skep_backend::state::ClusterState;
pub use skep_proto::model::document::records::{ApplyRecord as Record, ApplyStage as Stage};
use skep_proto::model::document::{Kind, Stored, Unreadable};
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::service::{FailureAction, UpdateState};
use skep_proto::model::service_storage::Rewrite;
use skep_proto::model::stack::StackChange;
use skep_proto::model::{Document, FileKind, NetworkSpec, Service, ServiceMode, ServiceSpec, autoscale};
use skep_wire::convert::{decode, encode};

use crate::messages::{Base64, FileContent, Progress};

/// A record with its place in the store.
#[derive(Debug, Clone)]
pub struct Apply {
    pub number: u64,
    pub document: Arc<Document>,
    pub record: Record,
}

impl Apply {
    /// The applies of a stack, oldest first. One that cannot be read has ended.
    pub fn all(state: &dyn ClusterState, stack: &str) -> Vec<Self> {
        state.documents(&Kind::Apply.path(stack, "")).into_iter().map(Self::read).collect()
    }

    pub fn read(document: Arc<Document>) -> Self {
        let unreadable = |error: Unreadable| Record { failures: vec![cannot_be_read(&error)], ..Record::default() };
        let record = document.read().unwrap_or_else(unreadable);
        Self { number: document.name().parse().unwrap_or_default(), document, record }
    }

    pub fn create(stack: &str, number: u64, record: &Record) -> Draft {
        Draft::create(stack, &format!("{number:012}"), record)
    }

    pub fn is_open(&self) -> bool {
        self.record.stage != Stage::Ended
    }

    /// The next version of its document.
    pub fn draft(&self) -> Draft {
        Draft::update(&self.document, &self.record)
    }

    /// The last version of its document.
    pub fn end(mut self, failure: Option<&str>) -> Draft {
        failure.into_iter().for_each(|text| self.record.fail(text));
        self.record.stage = Stage::Ended;
        self.record.services.clear();
        self.draft()
    }

    /// Ends an apply that never started.
    pub fn abandon(mut self) -> Draft {
        self.record.targets = 0;
        self.end(Some("the apply was not stored completely; nothing was changed"))
    }

    /// Whether it has ended without a change.
    pub fn is_abandoned(&self) -> bool {
        self.record.targets == 0 && !self.record.failures.is_empty()
    }

    /// The documents of its remaining targets, in order.
    pub fn targets(&self, state: &dyn ClusterState) -> Vec<Arc<Document>> {
        state.documents(&self.prefix())
    }

    pub fn owns(&self, target: &Document) -> bool {
        target.path.starts_with(&self.prefix())
    }

    /// The path of a target that creates a service ends with its name, so that those are known without reading them.
    pub fn target(&self, position: usize, target: &Target) -> Draft {
        let is_new = matches!(target.wanted, Object::Service { replaces: None, .. });
        let path = format!("{}{position:08}.{}", self.prefix(), if is_new { target.name.as_str() } else { "" });
        Draft::new(None, path, target.content())
    }

    fn prefix(&self) -> String {
        Kind::Target.path(self.document.namespace(), &format!("{}.", self.number))
    }

    pub fn progress(&self, state: &dyn ClusterState) -> Progress {
        let Record { stage, targets, failures, .. } = &self.record;
        let pending = if *stage == Stage::Storing { *targets } else { self.targets(state).len() };
        Progress {
            apply: self.number,
            steps: *targets,
            pending,
            has_ended: !self.is_open(),
            failures: failures.clone(),
        }
    }
}

/// The stacks that have records, targets or releases, each with the sum of their versions.
pub fn versions(state: &dyn ClusterState) -> BTreeMap<String, u64> {
    let mut sums: BTreeMap<String, u64> = BTreeMap::new();
    for document in [Kind::Apply, Kind::Target, Kind::Release].iter().flat_map(|kind| state.documents(&kind.prefix())) {
        // With the id, since a sum of versions alone can repeat.
        let sum = sums.entry(document.namespace().to_owned()).or_default();
        *sum = sum.wrapping_add(document.meta.version.0).wrapping_add(document.id.0 as u64);
    }
    sums
}

/// The number of a stack's next apply. Releases have the same numbers, and outlive the records.
pub fn next_number(state: &dyn ClusterState, stack: &str) -> u64 {
    let all = [Kind::Apply, Kind::Release].into_iter().flat_map(|kind| state.documents(&kind.path(stack, "")));
    all.filter_map(|document| document.name().parse::<u64>().ok()).max().map_or(1, |last| last.saturating_add(1))
}

/// The targets of all applies of a stack.
pub fn all_targets(state: &dyn ClusterState, stack: &str) -> Vec<Arc<Document>> {
    state.documents(&Kind::Target.path(stack, ""))
}

/// The failure of an apply. It outlasts the document, and so the finding about that.
pub fn cannot_be_read(Unreadable { path, cause }: &Unreadable) -> String {
    format!("the stored document {path} cannot be read: it {cause}; apply the stack again")
}

/// The service that a target creates.
pub fn created_service(target: &Document) -> Option<&str> {
    target.name().splitn(3, '.').nth(2).filter(|name| !name.is_empty())
}

/// Marks the target of a rollback. A leader of an earlier release ignores it, and updates the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// It is a one-off that had completed with this spec.
    pub has_completed: bool,
}

/// How one object is to be.
#[derive(Clone, Serialize, Deserialize)]
pub struct Target {
    /// Targets of one phase do not depend on each other, and wait for those of earlier phases.
    pub phase: usize,
    pub name: String,
    pub wanted: Object,
    /// For the services of a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Object {
    /// Since cluster version 16.
    Stack(Box<StackChange>),
    Network(#[serde(with = "skep_docker_json::as_json")] NetworkSpec),
    File(FileKind, FileContent),
    /// Secrets and configs are referred to by name. `replaces` is the [`digest`] of the spec that the user saw.
    Service {
        spec: Box<Spec>,
        replaces: Option<Base64>,
        /// See [`successors`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        successors: Vec<Base64>,
    },
    /// Since cluster version 15.
    Namespace(Box<AppliedPods>),
    NoNamespace {},
    /// With the id of the object to remove.
    NoService(String),
    NoNetwork(String),
    /// The id is empty for a config that the same apply creates.
    NoFile(FileKind, String),
}

impl Stored for Target {
    const KIND: Kind = Kind::Target;
}

impl Target {
    /// What reaching it takes, for messages.
    pub fn describe(&self) -> String {
        let (verb, kind) = match &self.wanted {
            Object::Stack(_) => ("changing", "stack"),
            Object::Network(_) => ("creating", "network"),
            Object::File(kind, _) => ("creating", kind.word()),
            Object::Service { replaces: None, .. } => ("creating", "service"),
            Object::Service { replaces: Some(_), .. } => ("changing", "service"),
            Object::Namespace(_) => ("changing", "namespace"),
            Object::NoNamespace {} => ("removing", "namespace"),
            Object::NoService(_) => ("removing", "service"),
            Object::NoNetwork(_) => ("removing", "network"),
            Object::NoFile(kind, _) => ("removing", kind.word()),
        };
        format!("{verb} the {kind} {}", self.name)
    }
}

/// A spec in the store's own encoding, which unlike the API's has its registry credentials.
#[derive(Clone)]
pub struct Spec(pub ServiceSpec);

impl Serialize for Spec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Base64(encode(&self.0).into()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Spec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        decode(&Base64::deserialize(deserializer)?.0).map(Self).map_err(serde::de::Error::custom)
    }
}

/// Identifies a spec. The version of a service would not do: the cluster changes it too.
pub fn digest(spec: &ServiceSpec) -> Vec<u8> {
    Sha256::digest(encode(spec)).to_vec()
}

/// Identifies a spec apart from a number of tasks that the autoscaler decides.
pub fn unscaled_digest(spec: &ServiceSpec) -> Base64 {
    let mut spec = spec.clone();
    autoscale::keep_count(&mut spec, ServiceMode::Replicated { replicas: 0 });
    Base64(digest(&spec))
}

/// The [`unscaled_digest`]s of the specs that the cluster may give a service by itself, by autoscaling or by a rollback.
/// An apply replaces those too.
pub fn successors(service: &Service) -> Vec<Base64> {
    let Service { spec, previous, update_status, canary, .. } = service;
    let is_rolling_out = update_status.as_ref().is_none_or(|status| status.state == UpdateState::Updating);
    let undoes_failures = spec.update.as_ref().is_some_and(|update| update.failure_action == FailureAction::Rollback);
    let previous = previous.as_ref().filter(|_| canary.is_some() || (is_rolling_out && undoes_failures));
    let rolled_back = previous.map(|previous| {
        let mut previous = previous.spec.clone();
        previous.inherit_storage(spec, Rewrite::Rollback);
        previous
    });
    let scaled = Some(spec).filter(|spec| autoscale::has_any(&spec.annotations.labels));
    scaled.into_iter().chain(&rolled_back).map(unscaled_digest).collect()
}
