//! The stage of an apply that asks nodes, registries and backup targets for all that the plan needs.
//!
//! It does not change the stack. Unless the request is a dry run, it also has nodes keep the images and the sent files
//! that the release will need. That must come first, because the leader continues a stored release without this node.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use skep_core::apply::Remarks;
use skep_proto::ControlError;
use skep_proto::model::Dialect;
use skep_proto::model::engine::LocalNetwork;
use skep_proto::model::image_transfer::ImageCopies;
use skep_proto::model::stack::plan::{Loss, Refusal};
use skep_proto::model::stack::wanted::Wanted;

use super::admit::Admitted;
use crate::files::{self, Attached};
use crate::protection::images;
use crate::release::ports;
use crate::revisions::Unpacked;
use crate::stacks::internal;
use crate::storage::Resolver;
use crate::unattended::Shortfall;
use crate::{Answer, Request, StackError, Stacks, kept_images, networks, pulls};

pub(super) struct Gathered {
    /// The admitted request, with the digests, storage, sent files and networks that its names stand for. It is a dry
    /// run if it lacks images or files.
    pub request: Request,
    pub revisions: Arc<Unpacked>,
    /// For the core.
    pub remarks: Remarks,
    pub files: Attached,
    /// The images of a rollback that are gone.
    pub missing_images: Vec<Refusal>,
    pub shortfall: Shortfall,
    /// The bridges of this node that networks of the cluster replace.
    pub bridges: Vec<LocalNetwork>,
    pub warnings: Vec<String>,
}

/// A request whose images have the digests that their tags stand for.
struct Pinned {
    request: Request,
    /// The services that keep their images, because a registry has failed.
    unpulled: Vec<Refusal>,
    warnings: Vec<String>,
}

impl Stacks {
    /// Breaks with a question if the client must first describe its mounted files.
    pub(super) async fn gather(&self, admitted: &Admitted) -> Result<ControlFlow<Answer, Gathered>, StackError> {
        let revisions = Arc::clone(&admitted.revisions);
        let Pinned { request, unpulled, mut warnings } = self.pin_tags(admitted).await?;

        let resolver = self.resolver().await?;
        let (mut request, mut remarks) = resolver.run(request, &revisions).await?;
        remarks.author = self.backend.as_ref().and_then(|backend| backend.author.as_deref()).map(str::to_owned);

        remarks.notes.extend_from_slice(&admitted.values.notes);
        remarks.warnings.extend_from_slice(&admitted.values.warnings);
        remarks.losses.extend_from_slice(&admitted.values.losses);

        let missing_images = self.check_images(&request).await;
        request.dry_run |= !missing_images.is_empty();

        let files = files::attach(self, &mut request, &revisions).await?;
        if let Some(question) = files.question() {
            return Ok(Break(question));
        }
        remarks.losses.extend_from_slice(&files.losses);

        // The client repeats its request for each question, so the slow steps follow the last one.
        warnings.extend(self.secure_builds(&request).await?);
        if let Some(control) = &self.control {
            resolver.find_backups(&request, &mut remarks, &**control).await;
        }
        warnings.append(&mut remarks.warnings);
        let bridges = self.resolve_networks(&mut request.wanted, &mut remarks).await?;
        remarks.misdirected = self.misdirected(&request).await;

        let mut shortfall = Shortfall::new(&request);
        shortfall.images = unpulled;
        shortfall.find_images(self.backend.as_ref(), &request, &self.documents.state()).await;
        Ok(Continue(Gathered { request, revisions, remarks, files, missing_images, shortfall, bridges, warnings }))
    }

    async fn pin_tags(&self, admitted: &Admitted) -> Result<Pinned, StackError> {
        let mut request = admitted.request.clone();
        let mut unpulled = Vec::new();
        let mut warnings = Vec::new();
        // A revision has the digests that it had.
        if !request.wanted.is_rollback
            && let Some(backend) = &self.backend
        {
            unpulled = pulls::pin(admitted.due_pulls.clone(), backend, &mut request.wanted).await?;
            let state = self.documents.state();
            warnings = admitted.open_images.pin(backend, &state, &mut request.wanted, request.resolve).await;
        }
        Ok(Pinned { request, unpulled, warnings })
    }

    async fn resolver(&self) -> Result<Resolver<'_>, ControlError> {
        let state = self.documents.current_state().await?;
        let surveys = self.surveys.as_deref();
        Ok(Resolver { state, surveys, node: self.node, limit: self.limit.as_ref(), workers: self.workers })
    }

    /// Plans the use of networks from outside the stack. Returns the bridges that it replaces.
    async fn resolve_networks(
        &self,
        wanted: &mut Wanted,
        remarks: &mut Remarks,
    ) -> Result<Vec<LocalNetwork>, ControlError> {
        let (Some(backend), Some(_), None) = (&self.backend, &wanted.checkout, &self.limit) else {
            return Ok(Vec::new());
        };
        let state = self.documents.state();
        networks::share(wanted, remarks, &state);
        networks::adopt(backend, wanted, remarks, &state).await.map_err(internal)
    }

    /// See [`Remarks::misdirected`].
    async fn misdirected(&self, request: &Request) -> Vec<Loss> {
        let Some(surveys) = self.surveys.as_deref() else { return Vec::new() };
        // A restore replaces all tasks.
        if request.is_restore() || !request.wanted.has(Dialect::Compose) {
            return Vec::new();
        }
        let state = self.documents.state();
        ports::misdirected(surveys, &state, &request.wanted).await
    }

    /// Refuses a rollback whose images are gone. This node may be the only one that has those of an apply, and never
    /// run a task with them, so it learns here that a stack uses them.
    async fn check_images(&self, request: &Request) -> Vec<Refusal> {
        let Some(backend) = &self.backend else { return Vec::new() };
        if !request.dry_run {
            backend.engine.mark_stack_images(&request.wanted.name, self.own_images(&request.wanted)).await;
        }
        let state = self.documents.state();
        if request.wanted.is_rollback { kept_images::missing(backend, request, &state).await } else { Vec::new() }
    }

    /// A limited token may name any image, but must not have those of others marked, which leads to their removal.
    fn own_images(&self, wanted: &Wanted) -> Vec<String> {
        let state = self.documents.state();
        let is_own = |image: &String| self.limit.as_ref().is_none_or(|limit| limit.owns_image(image, &state));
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
            let ImageCopies { error, .. } = images::secure(backend, &state, image, &request.wanted.name).await?;
            if !error.is_empty() {
                warnings.push(format!("the image {image} has no second copy yet: {error}"));
            }
        }
        Ok(warnings)
    }
}
