//! What clients can ask of a manager about stacks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_control::state::Followed;
use skep_control::{ControlPlane, Documents};
use skep_core::view::View;
use skep_io::thread::Workers;
use skep_manifest::export::Exported;
use skep_manifest::kube::known::StackContext;
use skep_operations::{Backend, Surveys};
use skep_proto::ControlError;
use skep_proto::labels::FAILED_LABEL;
use skep_proto::model::NodeId;
use skep_proto::model::stack;
use skep_proto::model::stack::release::{Release, State};

use crate::files::{ClusterNodes, Nodes};
use crate::release::{self, ReleaseStatus, StoredRelease};
use crate::{Answer, ExportFormat, Progress, Request, Revision, Rollback, StackError, StackLimit};

/// The stacks of the cluster, as one manager serves them.
#[derive(Clone)]
pub struct Stacks {
    pub(crate) documents: Arc<dyn Documents>,
    /// Looks for backups of new volumes.
    pub(crate) control: Option<Arc<dyn ControlPlane>>,
    pub(crate) node: Option<NodeId>,
    pub(crate) workers: Workers,
    pub(crate) surveys: Option<Arc<dyn Surveys>>,
    /// Without them, an apply sends no files.
    pub(crate) file_nodes: Option<Arc<dyn Nodes>>,
    /// Looks up images, and names the author.
    pub(crate) backend: Option<Backend>,
    pub(crate) limit: Option<StackLimit>,
}

impl Stacks {
    /// # Errors
    /// When this node is not a manager.
    pub fn new(backend: Backend) -> Result<Self, StackError> {
        Ok(Self::of_manager(backend.control()?, backend))
    }

    /// For a manager that leads, which it may do before its node's `backend` reaches it.
    pub fn of_manager(control: Arc<dyn ControlPlane>, backend: Backend) -> Self {
        let stacks = Self::without_images(control, backend.node(), Workers::Threads);
        let nodes = ClusterNodes { backend: backend.clone(), documents: Arc::clone(&stacks.documents) };
        let stacks = stacks.with_file_nodes(Arc::new(nodes));
        Self { surveys: Some(Arc::new(backend.clone())), backend: Some(backend), ..stacks }
    }

    /// For the manager of `node` where there is no engine, as in the simulation. It pins no images.
    pub fn without_images(control: Arc<dyn ControlPlane>, node: Option<NodeId>, workers: Workers) -> Self {
        Self { control: Some(Arc::clone(&control)), node, ..Self::on(control, None, workers) }
    }

    /// For a cluster that is only a state, and nodes that only answer surveys, as in a scenario.
    pub fn on(documents: Arc<dyn Documents>, surveys: Option<Arc<dyn Surveys>>, workers: Workers) -> Self {
        Self { documents, control: None, node: None, workers, surveys, file_nodes: None, backend: None, limit: None }
    }

    /// Applies then send the files of relative paths to these nodes.
    #[must_use]
    pub fn with_file_nodes(self, nodes: Arc<dyn Nodes>) -> Self {
        Self { file_nodes: Some(nodes), ..self }
    }

    /// Applies are then checked against the limit. Other calls are the caller's to check.
    #[must_use]
    pub fn within(self, limit: Option<StackLimit>) -> Self {
        Self { limit, ..self }
    }

    /// Returns the plan, and unless the request or a refusal says otherwise, writes it.
    ///
    /// # Cancel safety
    /// Once the apply is being written, it continues without its caller.
    pub async fn apply(&self, request: Request) -> Result<Answer, StackError> {
        let stack = &request.wanted.name;
        if !request.dry_run && self.documents.state().points(stack).is_ok_and(|points| points.is_restoring()) {
            return Err(ControlError::FailedPrecondition(format!(
                "the stack {stack} is being restored; nothing was changed: apply afterwards"
            ))
            .into());
        }
        self.apply_now(request).await
    }

    /// The progress of an apply, or without a number of the last one. Waits up to `wait` for its end.
    pub async fn progress(
        &self,
        stack: &str,
        number: Option<u64>,
        wait: Duration,
    ) -> Result<Option<Progress>, StackError> {
        let mut progress = release::progress(&*self.documents.current_state().await?, stack, number);
        let Followed { state, changes } = self.documents.follow();
        let states = stream::iter([state]).chain(changes.map(|change| change.state));
        let mut states = std::pin::pin!(states.take_until(tokio::time::sleep(wait)));
        while let Some(open) = progress.as_ref().filter(|progress| !progress.has_ended)
            && let Some(state) = states.next().await
        {
            progress = release::progress(&state, stack, Some(open.apply));
        }
        Ok(progress)
    }

    /// The releases that are kept, oldest first.
    pub async fn releases(&self, stack: &str) -> Result<Vec<Release>, StackError> {
        let state = self.documents.current_state().await?;
        Ok(StoredRelease::all(&state, stack).into_iter().map(|one| one.release).collect())
    }

    /// The state of a release and of its services.
    pub async fn release(&self, stack: &str, number: u64) -> Result<ReleaseStatus, StackError> {
        let stack = stack.to_owned();
        let now = self.documents.state().now();
        let read = self.compute(move |state| {
            let missing = || StackError::NotFound(format!("the stack {stack} has no release {number}"));
            let one = StoredRelease::read(state, state.document(&Release::path(&stack, number)).ok_or_else(missing)?)?;
            let one = Some(one).filter(|one| !one.release.is_unjudged).ok_or_else(missing)?;
            Ok(skep_core::release::status::of_release(state, &one, now))
        });
        let mut status = read.await?;
        match (&status.state, self.surveys.as_deref(), &*self.documents.state()) {
            (State::Succeeded, Some(surveys), state) => {
                release::ports::note_dead_routes(surveys, state, &mut status.services).await;
            }
            (State::Running, Some(surveys), state) => {
                release::ports::note_other_ports(surveys, state, &mut status.services).await;
            }
            _ => {}
        }
        Ok(status)
    }

    /// Stops the apply or the undo that is being written. Once this returns, it changes nothing more.
    pub async fn cancel(&self, stack: &str) -> Result<(), StackError> {
        loop {
            let steps = release::cancel(&*self.documents.current_state().await?, stack);
            if steps.is_empty() {
                return Ok(());
            }
            match self.documents.transact(steps).await {
                Ok(()) | Err(ControlError::OutOfSequence | ControlError::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The complete revisions, oldest first.
    pub async fn revisions(&self, stack: &str) -> Result<Vec<Revision>, StackError> {
        let stack = stack.to_owned();
        self.compute(move |state| Ok(crate::revisions::history(state, &stack)?.revisions)).await
    }

    /// What the cluster adds to the stack's Compose files.
    pub async fn values(&self, stack: &str) -> Result<crate::settings::Values, StackError> {
        crate::settings::values(&*self.documents.current_state().await?, stack)
    }

    /// The same with another author of its releases.
    pub(crate) fn by(&self, author: Option<&str>) -> Self {
        let backend = self.backend.clone().map(|backend| Backend { author: author.map(Into::into), ..backend });
        Self { backend, ..self.clone() }
    }

    /// The same for one apply, whose stages share what registries have said of tags.
    pub(crate) fn for_one_apply(&self) -> Self {
        let Some(backend) = &self.backend else { return self.clone() };
        let backend = Backend { tags: Some(Arc::default()), ..backend.clone() };
        Self { surveys: Some(Arc::new(backend.clone())), backend: Some(backend), ..self.clone() }
    }

    /// For a request whose user has named an environment. An ordinary stack may have the name that it would get.
    pub async fn check_environment(&self, stack: &str) -> Result<(), StackError> {
        let revisions = self.revisions(stack).await?;
        let state = self.documents.state();
        let has_services = state.services().iter().any(|service| service.spec.annotations.is_of(stack));
        let is_environment = skep_core::apply::production_of(&state, stack, revisions.last())?.is_some();
        if (has_services || !revisions.is_empty()) && !is_environment {
            let text = format!("the stack {stack} is no environment: give the stack's name, and omit -e");
            return Err(StackError::Invalid(text));
        }
        Ok(())
    }

    /// The apply that gives the stack's services its stored variables.
    pub async fn amendment(&self, stack: &str) -> Result<crate::Amendment, StackError> {
        let stack = stack.to_owned();
        self.compute(move |state| crate::values::amendment::of(state, &stack)).await
    }

    /// The apply that returns the stack to a revision.
    pub async fn rollback(&self, stack: &str, rollback: Rollback) -> Result<Request, StackError> {
        let stack = stack.to_owned();
        self.compute(move |state| crate::rollback::request(state, &stack, rollback)).await
    }

    /// What a client needs to read manifests for the stack.
    pub async fn context(&self, stack: &str) -> Result<StackContext, StackError> {
        let stack = stack.to_owned();
        self.compute(move |state| Ok(crate::pods::context(state, &stack))).await
    }

    /// Marks a revision as failed, or as good. The verdict on its release overrides the mark.
    pub async fn mark(&self, stack: &str, revision: u64, has_failed: bool) -> Result<(), StackError> {
        let control = self.control.as_ref().ok_or(ControlError::NotManager)?;
        let config = control.config(&stack::revision::config_name(stack, revision, 1)).await?;
        let mut spec = config.spec.clone();
        spec.annotations.labels.insert(FAILED_LABEL.to_owned(), has_failed.to_string());
        Ok(control.update_config(&config.id.to_string(), config.meta.version, spec).await?)
    }

    /// Writes what the cluster has of a stack as a file. Applying it changes nothing.
    pub async fn export(&self, stack: &str, format: ExportFormat) -> Result<Exported, StackError> {
        let stack = stack.to_owned();
        self.compute(move |state| crate::export::of(state, &stack, format)).await
    }

    /// Runs `work` on the current state and on a thread of its own: large stacks take seconds.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&View) -> Result<T, StackError> + Send + 'static,
    ) -> Result<T, StackError> {
        let state = self.documents.current_state().await?;
        self.workers.run(move || work(&state)).await.map_err(internal)?
    }
}

pub(crate) fn internal(error: impl std::error::Error + Send + Sync + 'static) -> ControlError {
    ControlError::Internal { context: "the stack cannot be planned: see the daemon's log".into(), source: error.into() }
}
