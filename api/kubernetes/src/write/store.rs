//! The only way from a request to a change of the cluster.
//!
//! Functions that decide get a [`World`], which cannot write, and return [`Write`]s. A [`Store`] executes them; that of a dry
//! run has no [`Sink`] to do so.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use skep_control::ControlPlane;
use skep_core::admission::services::ServiceUpdate;
use skep_core::stacks::Resolve;
use skep_operations::Backend;
use skep_proto::ControlError;
use skep_proto::model::{Document, DocumentId, NodeId, NodeSpec, ServiceId, ServiceSpec, TaskId, Version};
use tokio::time::{Instant, sleep};

use super::object::to_document;
use crate::api::MAX_WARNINGS;
use crate::custom::CustomKind;
use crate::kinds::{self, Kind};
use crate::options::DryRun;
use crate::planner::missing_revision;
use crate::refusal::Refusal;
use crate::request::{Call, RequestTarget};
use crate::view::origin::Origin;
use crate::view::{World, meta};
use crate::watch::computed;
use crate::webhook::admission::{Attempt, Requester, Review};
use crate::webhook::{Caller, conversion};

/// Maximum attempts on conflict.
const TRIES: usize = 20;
/// After this time, the successor of a member is waiting for the members below it.
const SUCCESSOR_WITHIN: Duration = Duration::from_secs(10);

/// A change of the cluster, with the version that it was decided on.
#[derive(Debug, Clone)]
pub enum Write {
    Put(Document),
    RemoveDocument(DocumentId, Version),
    UpdateService(ServiceId, Version, Box<ServiceSpec>),
    RemoveService(ServiceId),
    StopTask(TaskId),
    AbandonTask(TaskId),
    UpdateNode(NodeId, Version, NodeSpec),
    RemoveNode(NodeId),
}

#[async_trait]
pub trait Source: Send + Sync {
    /// With every change that was acknowledged before this call.
    async fn current(&self) -> Result<World, ControlError>;
    /// With the changes that were made through this manager.
    fn latest(&self) -> World;
    fn caller(&self) -> &dyn Caller;
}

#[async_trait]
pub trait Sink: Send + Sync {
    async fn write(&self, write: Write) -> Result<(), ControlError>;
}

/// The answer to a request that changes something.
#[derive(Debug)]
pub struct Answer {
    pub object: Value,
    pub is_new: bool,
    pub warnings: Vec<String>,
}

pub struct Decision {
    pub writes: Vec<Write>,
    /// As expected after the writes.
    pub answer: Answer,
    /// The name of the object that replaces that of the answer once it is written.
    pub reread: Option<String>,
}

impl Decision {
    pub fn new(writes: impl IntoIterator<Item = Write>, object: Value, warnings: Vec<String>) -> Self {
        Self { writes: writes.into_iter().collect(), answer: Answer { object, is_new: false, warnings }, reread: None }
    }

    pub fn rereading(self, name: &str) -> Self {
        Self { reread: Some(name.to_owned()), ..self }
    }
}

/// A request as pure functions of the state. Webhooks are called between them.
pub trait Decide: Send + Sync + 'static {
    /// What webhooks are asked about.
    fn attempt(&self, world: &World, target: &RequestTarget) -> Result<Attempt, Refusal>;
    /// `mutated` is the object of the attempt, if a webhook has changed it.
    fn decide(&self, world: &World, target: &RequestTarget, mutated: Option<Value>) -> Result<Decision, Refusal>;
}

pub struct Store<'a> {
    source: &'a dyn Source,
    sink: Option<&'a dyn Sink>,
    requester: Requester,
}

impl<'a> Store<'a> {
    pub fn new(cluster: &'a (impl Source + Sink), call: &Call, dry_run: DryRun) -> Self {
        Self {
            source: cluster,
            sink: (!dry_run.is_on()).then_some(cluster),
            requester: Requester::of(call, dry_run.is_on()),
        }
    }

    pub async fn current(&self) -> Result<World, Refusal> {
        Ok(self.source.current().await?)
    }

    /// The target, with its objects in its version.
    pub async fn converted(&self, world: &World, target: &RequestTarget) -> Result<RequestTarget, Refusal> {
        conversion::of_target(self.source.caller(), world, target).await
    }

    /// Decides on the current state and writes. Retries when another client has changed the object.
    pub async fn settle(&self, target: &RequestTarget, request: Arc<dyn Decide>) -> Result<Answer, Refusal> {
        'tries: for _ in 0..TRIES {
            let world = self.current().await?;
            let Decision { writes, mut answer, reread } = self.decide(&world, target, Arc::clone(&request)).await?;
            if writes.is_empty() {
                return Ok(answer);
            }
            let Some(sink) = self.sink else { return Ok(answer) };
            for write in writes {
                let removes = matches!(write, Write::RemoveDocument(..));
                match sink.write(self.in_storage_version(&world, &target.kind, write).await?).await {
                    Ok(()) => {}
                    Err(ControlError::NotFound { .. }) if removes => {}
                    Err(ControlError::OutOfSequence | ControlError::NameConflict(_)) => continue 'tries,
                    Err(error) => return Err(error.into()),
                }
            }
            if reread.is_some() {
                let world = self.source.latest();
                let stored = self.converted(&world, &RequestTarget { name: reread, ..target.clone() }).await?;
                answer.object = world.get(&stored.kind, stored.namespace(), stored.name()).unwrap_or(answer.object);
            }
            return Ok(answer);
        }
        Err(Refusal::conflict(&target.kind, target.name()))
    }

    async fn decide(
        &self,
        world: &World,
        target: &RequestTarget,
        request: Arc<dyn Decide>,
    ) -> Result<Decision, Refusal> {
        let target = if target.name.is_some() { self.converted(world, target).await? } else { target.clone() };
        let inputs = || (Arc::clone(&request), world.clone(), target.clone());
        let decide = |mutated| {
            let (request, world, target) = inputs();
            computed(move || request.decide(&world, &target, mutated))
        };
        let Some(review) = Review::of(self.source.caller(), world, &target, &self.requester)? else {
            return decide(None).await?;
        };
        let (request, world, of) = inputs();
        let mut attempt = computed(move || request.attempt(&world, &of)).await??;
        // A creation must keep the name that was generated for its attempt.
        let is_fixed = review.mutate(&mut attempt).await? || target.name.is_none();
        let mut decision = decide(is_fixed.then(|| attempt.object.clone())).await??;
        let Answer { object, warnings, .. } = &mut decision.answer;
        if object["kind"] == attempt.object["kind"] {
            attempt.object.clone_from(object);
        }
        for warning in review.validate(attempt).await?.into_iter().take(MAX_WARNINGS) {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        Ok(decision)
    }

    async fn in_storage_version(&self, world: &World, kind: &Kind, write: Write) -> Result<Write, Refusal> {
        let mut versions: Vec<_> =
            kind.custom().filter(|custom| custom.has_webhook()).into_iter().flat_map(CustomKind::versions).collect();
        versions.retain(|kind| kind.custom().is_some_and(|custom| custom.version().is_storage));
        let (Some(storage), Write::Put(document)) = (versions.pop(), &write) else { return Ok(write) };
        let object = document.object()?;
        if object["apiVersion"] == storage.api_version() {
            return Ok(write);
        }
        let object = conversion::convert(self.source.caller(), world, &storage, vec![object]).await?.remove(0);
        to_document(&storage, document.namespace(), document.name(), Some(document), object).map(Write::Put)
    }
}

/// The cluster behind this manager.
pub struct Managers {
    pub backend: Backend,
    pub control: Arc<dyn ControlPlane>,
}

#[async_trait]
impl Source for Managers {
    async fn current(&self) -> Result<World, ControlError> {
        self.control.current_state().await.map(World)
    }

    fn latest(&self) -> World {
        World(self.control.state())
    }

    fn caller(&self) -> &dyn Caller {
        &self.backend
    }
}

#[async_trait]
impl Sink for Managers {
    async fn write(&self, write: Write) -> Result<(), ControlError> {
        let control = &self.control;
        match write {
            Write::Put(document) => {
                let stored = control.put_document(document).await?;
                // The planner sees only the last of several quick changes, but users may roll back to any of them.
                if let Some(revision) = revision_of(&self.latest(), &stored) {
                    // The planner makes it if this fails.
                    let _ = control.put_document(revision).await;
                }
                Ok(())
            }
            Write::RemoveDocument(id, at) => control.remove_document(id, at).await,
            Write::UpdateService(id, at, mut spec) => {
                let id = id.to_string();
                self.backend.pin_images(&mut spec, Some(&id), Resolve::Changed).await;
                let update = ServiceUpdate::new(at, *spec);
                control.update_service(&id, update).await
            }
            Write::RemoveService(id) => control.remove_service(&id.to_string()).await,
            Write::StopTask(id) => {
                control.stop_task(id).await?;
                self.await_successor(id).await;
                Ok(())
            }
            Write::AbandonTask(id) => control.abandon_task(id).await,
            Write::UpdateNode(id, at, spec) => control.update_node(id, at, spec).await,
            Write::RemoveNode(id) => control.remove_node(&id.to_string(), false).await,
        }
    }
}

impl Managers {
    /// kubectl compares the uid of a deleted pod once, and then waits until its name is gone. So the name of a member
    /// must not pass to its successor just after the answer.
    async fn await_successor(&self, id: TaskId) {
        let has_name = |world: World| {
            let task = world.0.task(id)?;
            let origin = Some(Origin::of_task(&task)).filter(|origin| origin.kind == "StatefulSet")?;
            Some(world.pod_task(&origin.namespace, &origin.pod_name(&task))?.task.id == id)
        };
        let deadline = Instant::now() + SUCCESSOR_WITHIN;
        while has_name(self.latest()) == Some(true) && Instant::now() < deadline {
            sleep(Duration::from_millis(20)).await;
        }
    }
}

fn revision_of(world: &World, stored: &Document) -> Option<Document> {
    let kind = kinds::of(stored).filter(|kind| kind.is_workload())?;
    let object = meta::content(stored);
    let known = world.revisions(kind, stored.namespace(), stored.name());
    missing_revision(stored, &object, &known).map(|draft| draft.into_document(&mut rand::rng()))
}
