//! What clients can ask of a manager about stacks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_backend::apply::{Change, Object, Remarks};
use skep_backend::control::Resolve;
use skep_backend::state::{ClusterState, Followed};
use skep_backend::{ControlError, ControlPlane, Documents};
use skep_io::task::boxed;
use skep_io::thread::Workers;
use skep_manifest::export::Exported;
use skep_manifest::kube::known::StackContext;
use skep_operations::{Backend, Surveys};
use skep_proto::labels::FAILED_LABEL;
use skep_proto::model::image_transfer::ImageCopies;
use skep_proto::model::stack::release::{Release, State};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::{self, Stack};
use skep_proto::model::{Dialect, NodeId};

use crate::decide::{self, Decision};
use crate::pins::OpenImages;
use crate::protection::images;
use crate::release::{self, ReleaseStatus, StoredRelease};
use crate::storage::Resolver;
use crate::transactions::Transactions;
use crate::unattended::Shortfall;
use crate::{
    Answer, ExportFormat, Progress, Request, ResolveImage, Revision, StackError, StackLimit, files, kept_images,
    networks,
};

/// Services whose images are looked up at a time.
const PARALLEL_PINS: usize = 16;

/// The stacks of the cluster, as one manager serves them.
pub struct Stacks {
    documents: Arc<dyn Documents>,
    /// Looks for backups of new volumes.
    control: Option<Arc<dyn ControlPlane>>,
    node: Option<NodeId>,
    workers: Workers,
    surveys: Option<Arc<dyn Surveys>>,
    /// Looks up images, sends files, and names the author.
    backend: Option<Backend>,
    limit: Option<StackLimit>,
}

impl Stacks {
    /// # Errors
    /// When this node is not a manager.
    pub fn new(backend: Backend) -> Result<Self, StackError> {
        let stacks = Self::without_images(backend.control()?, backend.node(), Workers::Threads);
        Ok(Self { surveys: Some(Arc::new(backend.clone())), backend: Some(backend), ..stacks })
    }

    /// For the manager of `node` where there is no engine, as in the simulation. It pins no images.
    pub fn without_images(control: Arc<dyn ControlPlane>, node: Option<NodeId>, workers: Workers) -> Self {
        Self { control: Some(Arc::clone(&control)), node, ..Self::on(control, None, workers) }
    }

    /// For a cluster that is only a state, and nodes that only answer surveys, as in a scenario.
    pub fn on(documents: Arc<dyn Documents>, surveys: Option<Arc<dyn Surveys>>, workers: Workers) -> Self {
        Self { documents, control: None, node: None, workers, surveys, backend: None, limit: None }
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

    /// The same during a restore.
    #[boxed]
    pub(crate) async fn apply_now(&self, request: Request) -> Result<Answer, StackError> {
        let limit = self.limit.clone();
        let (mut request, open, sealed) = self
            .compute(move |state| {
                let mut request = request;
                decide::check(&request)?;
                if let Some(limit) = &limit {
                    limit.check_stack(&request.wanted.name)?;
                }
                crate::previews::shape(&mut request, state)?;
                request.wanted.sources.iter_mut().for_each(|sources| sources.is_limited |= limit.is_some());
                let open = (OpenImages::of(&request, state), crate::pulls::due(&request, state));
                let sealed = crate::sealed::open(&mut request, state);
                Ok((request, open, sealed))
            })
            .await?;
        if !sealed.refusals.is_empty() {
            return Ok(Answer { refusals: sealed.refusals, ..Answer::default() });
        }
        let resolve = request.resolve;
        let mut shortfall = Shortfall::new(&request, sealed.omissions);
        let mut warnings = Vec::new();
        // A revision has the digests that it had.
        if !request.wanted.is_rollback
            && let Some(backend) = self.backend.as_ref()
        {
            shortfall.images = crate::pulls::pin(open.1, backend, &mut request.wanted).await?;
            warnings = open.0.pin(backend, &*self.documents.state(), &mut request.wanted, resolve).await;
        }
        let resolver = self.resolver().await?;
        let (mut request, remarks) = resolver.run(request).await?;
        let author = self.backend.as_ref().and_then(|backend| backend.author.as_deref()).map(str::to_owned);
        let mut remarks = Remarks { author: author.clone(), ..remarks };
        let missing = self.check_images(&request).await;
        request.dry_run |= !missing.is_empty();
        let mut attached = match &self.backend {
            Some(backend) => files::attach(backend, &mut request).await?,
            None => files::Attached::default(),
        };
        if let Some(question) = attached.question() {
            return Ok(question);
        }
        warnings.extend(self.secure_builds(&request).await?);
        remarks.losses.append(&mut attached.losses);
        if let Some(control) = &self.control {
            resolver.find_backups(&request, &mut remarks, &**control).await;
        }
        warnings.append(&mut remarks.warnings);
        let takeover = self.take_over(&mut request.wanted, &mut remarks).await?;
        let is_compose = request.wanted.has(Dialect::Compose);
        if is_compose
            && !request.how.force
            && let Some(surveys) = self.surveys.as_deref()
        {
            remarks.misdirected = release::ports::misdirected(surveys, &*self.documents.state(), &request.wanted).await;
        }
        let name = request.wanted.name.clone();
        let limit = self.limit.clone();
        let containers = remarks.takeover.clone();
        shortfall.find_images(self.backend.as_ref(), &request, &*self.documents.state()).await;
        let Decision { mut answer, apply } = self
            .compute(move |state| {
                let stack = &request.wanted.name;
                if !request.dry_run && release::is_changing(state, stack) {
                    return Err(StackError::Conflict(stack.clone()));
                }
                let decision = decide::decide(&request, remarks, state)?;
                if let (Some(limit), Some(apply)) = (&limit, &decision.apply) {
                    limit.check_changes(stack, &apply.changes, state)?;
                }
                Ok(decision)
            })
            .await?;
        answer.refusals.extend(missing);
        answer.warnings.extend(warnings);
        attached.add_to(&mut answer);
        shortfall.add_to(&mut answer);
        let (Some(mut apply), Some(_)) = (apply, &answer.accepted) else {
            if answer.accepted.is_some() {
                answer.warnings.extend(takeover.await);
            }
            return Ok(answer);
        };
        self.mark_foreign_images(&name).await?;
        if resolve != ResolveImage::Never {
            answer.warnings.extend(self.pin(&mut apply.changes).await);
        }
        if is_compose && let Some(surveys) = self.surveys.as_deref() {
            release::ports::record(surveys, &*self.documents.state(), &containers, &mut apply.changes).await;
            release::ports::record_pages(surveys, &*self.documents.state(), &mut apply.changes).await;
        }
        let mut services = apply.changes.iter().filter_map(Change::service);
        answer.warnings.extend(services.find_map(|spec| skep_backend::gateway::terms(spec, &*self.documents.state())));
        release::describe(&mut apply.release.release, &answer, author);
        let packed = self.compute(move |state| {
            kept_images::record(&mut apply, state);
            Ok(Transactions::of(apply, state))
        });
        let writing = packed.await?.run(Arc::clone(&self.documents), self.workers);
        let writing = skep_io::task::spawn(async { Ok::<_, StackError>((writing.await?, takeover.await)) });
        let (number, unstopped) = writing.await.map_err(internal)??;
        answer.warnings.extend(unstopped);
        answer.accepted.iter_mut().for_each(|accepted| {
            accepted.apply = Some(number);
            accepted.release = Some(number);
        });
        Ok(answer)
    }

    /// Before a limited client's first task, so that none inherits the labels of its image.
    async fn mark_foreign_images(&self, name: &str) -> Result<(), ControlError> {
        let (Some(control), Some(_)) = (&self.control, &self.limit) else { return Ok(()) };
        let mark = |stored: Option<Stack>| {
            Ok(Stack { has_foreign_images: true, ..stored.unwrap_or_else(|| Stack::new(name)) })
        };
        skep_operations::documents::change(&**control, (name, stack::NAME), mark).await.map(drop)
    }

    async fn resolver(&self) -> Result<Resolver<'_>, ControlError> {
        let state = self.documents.current_state().await?;
        let surveys = self.surveys.as_deref();
        Ok(Resolver { state, surveys, node: self.node, limit: self.limit.as_ref(), workers: self.workers })
    }

    /// Plans the use of networks from outside the stack. Returns what follows an accepted apply: it removes the bridges and
    /// stops the containers that the stack replaces, and yields warnings.
    async fn take_over(
        &self,
        wanted: &mut Wanted,
        remarks: &mut Remarks,
    ) -> Result<impl Future<Output = Vec<String>> + use<>, StackError> {
        let mut bridges = Vec::new();
        if let (Some(backend), Some(_), None) = (&self.backend, &wanted.checkout, &self.limit) {
            let state = self.documents.state();
            networks::share(wanted, remarks, &*state);
            bridges = networks::adopt(backend, wanted, remarks, &*state).await.map_err(internal)?;
        }
        let backend = self.backend.clone();
        let containers = remarks.takeover.clone();
        Ok(async move {
            [networks::remove(backend.clone(), bridges).await, crate::takeover::stop(containers, backend).await]
                .concat()
        })
    }

    /// Refuses a rollback whose images are gone. This node may be the only one that has those of an apply, and never
    /// run a task with them, so it learns here that a stack uses them.
    async fn check_images(&self, request: &Request) -> Vec<skep_proto::model::stack::plan::Refusal> {
        let Some(backend) = &self.backend else { return Vec::new() };
        if !request.dry_run {
            backend.engine.mark_stack_images(&request.wanted.name, self.own_images(&request.wanted)).await;
        }
        let state = self.documents.state();
        if request.wanted.is_rollback { kept_images::missing(backend, request, &*state).await } else { Vec::new() }
    }

    /// A limited token may name any image, but must not have those of others marked, which leads to their removal.
    fn own_images(&self, wanted: &Wanted) -> Vec<String> {
        let state = self.documents.state();
        let is_own = |image: &String| self.limit.as_ref().is_none_or(|limit| limit.owns_image(image, &*state));
        kept_images::of_stack(wanted).into_iter().filter(is_own).collect()
    }

    /// Copies the images that were built from a commit to a second node, and returns warnings. The next leader does not
    /// build again for a release that has begun, so its images must outlive this one.
    async fn secure_builds(&self, request: &Request) -> Result<Vec<String>, StackError> {
        let (Some(backend), Some(_), false) = (&self.backend, &request.unattended, request.dry_run) else {
            return Ok(Vec::new());
        };
        let state = self.documents.state();
        let mut warnings = Vec::new();
        for image in self.own_images(&request.wanted).iter().filter(|image| request.is_built(image)) {
            let ImageCopies { error, .. } = images::secure(backend, &*state, image, &request.wanted.name).await?;
            if !error.is_empty() {
                warnings.push(format!("the image {image} has no second copy yet: {error}"));
            }
        }
        Ok(warnings)
    }

    /// Pins the images of new and changed services. What a name stands for depends on the node that the user works on.
    /// Returns warnings.
    async fn pin(&self, changes: &mut [Change]) -> Vec<String> {
        let Some(backend) = &self.backend else { return Vec::new() };
        let mut searches = Vec::new();
        for Change { name, wanted, .. } in changes {
            if let Object::Service { spec, replaces, .. } = wanted {
                let changed = replaces.is_some().then_some(name.as_str());
                searches.push(backend.pin_images(spec, changed, Resolve::Changed));
            }
        }
        let mut warnings = stream::iter(searches).buffered(PARALLEL_PINS).concat().await;
        warnings.sort();
        warnings.dedup();
        warnings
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
            progress = release::progress(&*state, stack, Some(open.apply));
        }
        Ok(progress)
    }

    /// The releases that are kept, oldest first.
    pub async fn releases(&self, stack: &str) -> Result<Vec<Release>, StackError> {
        let state = self.documents.current_state().await?;
        Ok(StoredRelease::all(&*state, stack).into_iter().map(|one| one.release).collect())
    }

    /// The state of a release and of its services.
    pub async fn release(&self, stack: &str, number: u64) -> Result<ReleaseStatus, StackError> {
        let stack = stack.to_owned();
        let now = self.documents.state().now();
        let read = self.compute(move |state| {
            let missing = || StackError::NotFound(format!("the stack {stack} has no release {number}"));
            let one = StoredRelease::read(state, state.document(&Release::path(&stack, number)).ok_or_else(missing)?)?;
            let one = Some(one).filter(|one| !one.release.is_unjudged).ok_or_else(missing)?;
            Ok(state.release_status(&one, now))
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

    /// The apply that gives the stack's services its stored variables.
    pub async fn amendment(&self, stack: &str) -> Result<crate::Amendment, StackError> {
        let stack = stack.to_owned();
        self.compute(move |state| crate::amendment::of(state, &stack)).await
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
    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn ClusterState) -> Result<T, StackError> + Send + 'static,
    ) -> Result<T, StackError> {
        let state = self.documents.current_state().await?;
        self.workers.run(move || work(&*state)).await.map_err(internal)?
    }
}

pub(crate) fn internal(error: impl std::error::Error + Send + Sync + 'static) -> ControlError {
    ControlError::Internal { context: "the stack cannot be planned: see the daemon's log".into(), source: error.into() }
}
