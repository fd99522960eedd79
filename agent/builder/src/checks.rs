//! BuildKit's checks of a Dockerfile, with what they need to know of base images and the context.

use std::collections::BTreeMap;

use skep_backend::build::BuildError;
use skep_dockerfile::{Base, BaseImage, Surroundings, Warning};
use skep_engine::images::{Draft, PullPolicy, Reference};
use skep_proto::glob::Ignore;

use super::errors;
use super::stage::Build;

/// The rule that is also shown to clients without checks, because the image is wrong.
pub const WRONG_PLATFORM: &str = "InvalidBaseImagePlatform";

impl Build<'_> {
    /// The build argument that replaces `# check=`.
    pub fn check_options(&self) -> Option<&str> {
        self.request.args.get("BUILDKIT_DOCKERFILE_CHECK").map(String::as_str)
    }

    /// The findings in these stages. With `may_ask`, the configurations of images that the build has not used are read,
    /// if need be from their registries.
    pub async fn check(&self, stages: &[usize], may_ask: bool) -> Vec<Warning> {
        let mut images = BTreeMap::new();
        let mut found = Vec::new();
        for number in stages.iter().copied() {
            let Ok((Base::Image(name), platform)) = self.file.base(number, &self.expander, &self.global) else {
                continue;
            };
            let Some(Draft { config, platform: has, .. }) = self.known_base(&name, &platform, may_ask).await else {
                continue;
            };
            if let Some(wanted) = self.platform(&platform).ok().filter(|wanted| !has.runs_on(wanted)) {
                found.push(Warning {
                    rule: WRONG_PLATFORM,
                    description: "Use a base image that exists for the platform",
                    text: format!(
                        "Base image {name} was pulled with platform \"{has}\", expected \"{wanted}\" for current build"
                    ),
                    lines: self.file.stages[number].lines,
                });
            }
            let names = config.env.iter().map(|entry| entry.split('=').next().unwrap_or_default().to_owned());
            let variables = config.on_build.is_empty().then(|| names.collect());
            images.insert(number, BaseImage { variables, has_shell: !config.shell.is_empty() });
        }
        self.file.check(&Surroundings {
            automatic: &self.automatic,
            global: &self.global,
            stages: stages.to_vec(),
            images,
            ignore: Ignore::new(&self.exclude).unwrap_or_default(),
            is_reference: |name| name.parse::<Reference>().is_ok(),
            options: self.check_options(),
            found,
        })
    }

    /// Refuses a `FROM` that no build could resolve.
    pub fn check_names(&self, stages: &[usize]) -> Result<(), BuildError> {
        for number in stages.iter().copied() {
            let (base, platform) =
                self.file.base(number, &self.expander, &self.global).map_err(|error| self.at(error))?;
            let place = || self.place(self.file.stages[number].lines);
            self.platform(&platform).map_err(|error| error.at(place()))?;
            if let Base::Image(name) = base
                && let Err(error) = name.parse::<Reference>()
                && self.context_for(&name, &platform).is_none()
                && self.builder.images().get(&name).is_err()
            {
                return Err(errors::invalid(format!("failed to parse stage name {name:?}: {error}")).at(place()));
            }
        }
        Ok(())
    }

    /// The configuration of a base image, without its layers.
    async fn known_base(&self, name: &str, platform: &str, may_ask: bool) -> Option<Draft> {
        let key = (name.to_owned(), platform.to_owned());
        let cell = self.images.lock().get(&key).cloned();
        if let Some(state) = cell.as_ref().and_then(|cell| cell.get()) {
            return Some(state.draft.clone());
        }
        if !may_ask || self.context_for(name, platform).is_some() {
            return None;
        }
        let images = self.builder.images();
        let wanted = self.platform(platform).ok()?;
        let local = images.resolve(name, PullPolicy::Never, None).await.ok();
        let local = local.and_then(|image| images.draft_of(&images.new_hold(), &image).ok());
        if local.as_ref().is_some_and(|draft| draft.platform.runs_on(&wanted))
            || skep_proto::reference::is_builtin(name)
        {
            return local;
        }
        let source = images.base_source(name, &wanted, self.credentials(name).await.ok()?.as_ref()).await;
        source.and_then(|source| Draft::of(&source.document, Vec::new())).ok().or(local)
    }
}
