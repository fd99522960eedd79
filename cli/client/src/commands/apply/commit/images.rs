//! The images of a commit. One whose inputs a revision knows is not built again: another leader has no cache, and would
//! get another digest.

use std::process::ExitCode;

use anyhow::bail;
use skep_docker_json::types::image::BuildFact;
use skep_manifest::stack::ImageBuild;
use skep_manifest::{ProblemKind, Stack};
use skep_proto::digest::Digest;
use skep_proto::model::follow::Cause;
use skep_proto::model::stack::wanted::directives::Built;
use skep_proto::reference::full_image;
use skep_stack::follow::Failure;
use skep_stack::{Request, Revision, Unattended};

use super::build_inputs::BuildInputs;
use crate::client::{Client, is_forbidden};
use crate::commands::apply::builds;
use crate::commands::build::{self, BuildFlags};
use crate::output::chain;

/// In the order of their builds.
#[derive(Default)]
pub struct Images(Vec<Image>);

struct Image {
    service: String,
    /// The service's image, then further tags.
    names: Vec<String>,
    build: ImageBuild,
    sources: BuildInputs,
    /// The positions of the earlier images that its Dockerfile names.
    bases: Vec<usize>,
    inputs: Digest,
    has_triggers: bool,
    /// `None` while it is to be built.
    digest: Option<String>,
}

impl Images {
    /// # Errors
    /// For a `build` section that cannot be built here.
    pub fn of(stack: &Stack, revisions: &[Revision]) -> anyhow::Result<Self> {
        let omitted = |why: &str| {
            let advice = format!("if a registry has the images, run `skep stack follow {} --no-build`", stack.name);
            Failure::new(Cause::Omissions, format!("{why}\nnothing was changed; {advice}"))
        };
        if let Some(warning) = stack.sources.all_warnings().iter().find(|one| one.kind == ProblemKind::NotBuilt) {
            bail!(omitted(&warning.message));
        }
        let mut all: Vec<Image> = Vec::new();
        for declared in &stack.parts.services {
            let (Some(build), Some(container)) = (declared.build.clone(), declared.spec.task.containers.first()) else {
                continue;
            };
            if let Some(missing) = builds::missing_source(&build) {
                bail!(omitted(&format!("{}: {} to build from does not exist", declared.key, missing.display())));
            }
            let service = declared.spec.annotations.name.clone();
            let names: Vec<_> = [&container.image].into_iter().chain(&build.tags).cloned().collect();
            let mut sources = BuildInputs::read(&build, &names)?;
            let bases: Vec<_> =
                (0..all.len()).filter(|at| all[*at].names.iter().any(|name| sources.names(name))).collect();
            for base in bases.iter().map(|at| &all[*at]) {
                sources.add_base(base.inputs, base.sources.is_fixed);
            }
            let mut known = revisions.iter().rev().filter_map(|one| one.wanted.directives.builds.get(&service));
            let has_triggers = known.clone().next().is_some_and(|built| built.has_triggers);
            let inputs = sources.hash(has_triggers)?;
            let digest =
                known.find(|built| sources.is_fixed && built.inputs == inputs).map(|built| built.digest.clone());
            all.push(Image { service, names, build, sources, bases, inputs, has_triggers, digest });
        }
        let mut images = Self(all);
        images.forget_bases();
        Ok(images)
    }

    /// Has the images of these services built again, because no node has them. Returns whether there are any.
    pub fn forget(&mut self, services: &[String]) -> bool {
        let lost = self.0.iter_mut().filter(|image| services.contains(&image.service));
        let count = lost.filter_map(|image| image.digest.take()).count();
        self.forget_bases();
        count > 0
    }

    /// A build finds its base by name on this node, where only building it puts the right one.
    fn forget_bases(&mut self) {
        for at in (0..self.0.len()).rev() {
            if self.0[at].digest.is_none() {
                self.0[at].bases.clone().into_iter().for_each(|base| self.0[base].digest = None);
            }
        }
    }

    /// Builds those that no revision has. With `is_fresh`, on the newest base images.
    pub async fn build(&mut self, stack: &str, is_fresh: bool, client: &Client) -> anyhow::Result<()> {
        for image in self.0.iter_mut().filter(|image| image.digest.is_none()) {
            let name = &image.names[0];
            let service = image.service.clone();
            let flags = builds::flags(stack, &image.build, name, false);
            let flags = BuildFlags { pull: flags.pull || (is_fresh && image.bases.is_empty()), ..flags };
            let outcome = match build::build(flags, client, &mut std::io::stderr()).await {
                Err(error) if !is_forbidden(&error) => bail!(Failure::new(Cause::Build { service }, chain(&error))),
                outcome => outcome?,
            };
            if outcome.facts.contains(&BuildFact::Unavailable) {
                bail!(Failure::new(Cause::Images { services: vec![service] }, outcome.error));
            }
            if outcome.code != ExitCode::SUCCESS {
                bail!(Failure::new(Cause::Build { service }, "nothing was changed"));
            }
            if outcome.facts.contains(&BuildFact::Triggers) != image.has_triggers {
                image.has_triggers = !image.has_triggers;
                image.inputs = image.sources.hash(image.has_triggers)?;
            }
            image.digest = Some(builds::digest_of(client, name).await?);
        }
        Ok(())
    }

    pub fn inputs(&self) -> Vec<Digest> {
        self.0.iter().map(|image| image.inputs).collect()
    }

    /// The request with the digests that are known, and with what the other builds need.
    pub fn add_to(&self, given: &Request) -> Request {
        let mut request = given.clone();
        let mut unattended = Unattended::default();
        for image in &self.0 {
            if let Some(digest) = image.digest.clone() {
                let built = Built { inputs: image.inputs, has_triggers: image.has_triggers, digest };
                request.wanted.directives.builds.insert(image.service.clone(), built);
            } else {
                unattended.unbuilt.extend(image.names.iter().cloned());
                unattended.rights.extend(image.sources.rights.iter().cloned());
            }
        }
        // Also where a service only names the image of another: the name may stand for the build of a later commit.
        for (service, spec) in &mut request.wanted.services {
            let of_steps = spec.task.pre_deploy.iter_mut().map(|step| &mut step.image);
            for name in spec.task.containers.iter_mut().map(|container| &mut container.image).chain(of_steps) {
                let named =
                    self.0.iter().filter(|image| image.names.iter().any(|own| full_image(own) == full_image(name)));
                let Some(image) = named.max_by_key(|image| image.service == *service) else { continue };
                request.wanted.directives.pulls.remove(service);
                if let Some(digest) = &image.digest {
                    *name = format!("{name}@{digest}");
                }
            }
        }
        Request { unattended: Some(unattended), ..request }
    }
}
