//! What stages begin with: images, other stages, build contexts.

use crate::files::{Fingerprint, NewEntry};
use skep_backend::build::{BuildError, BuildErrorKind};
use skep_dockerfile::Base;
use skep_engine::images::{Digest, Draft, Hold, Platform, PullPolicy, Reference};
use skep_proto::model::container::RegistryAuth;
use skep_proto::reference::is_builtin;

use super::context::Files;
use super::stage::Build;
use super::state::State;
use super::{blocking, errors};

/// Images of the built-in frontend, under which Dockerfiles name it (`# syntax=`), also behind a mirror or proxy.
const FRONTENDS: [&str; 2] = ["docker/dockerfile", "docker/dockerfile-upstream"];

impl Build<'_> {
    /// What a stage begins with.
    pub async fn first_state(&self, number: usize) -> Result<State, BuildError> {
        let (base, platform) = self.file.base(number, &self.expander, &self.global).map_err(|error| self.at(error))?;
        match base {
            Base::Scratch => self.image("scratch", &platform).await,
            Base::Stage(other) => {
                let parent = self.stage(other).await?;
                let mut state = parent.next_stage(&self.expander).map_err(errors::invalid)?;
                if self.request.client.is_classic() {
                    state.draft.ancestors.insert(0, parent.draft.id());
                }
                Ok(state)
            }
            Base::Image(name) => match self.named(&name, &platform).await? {
                Some(files) => self.begin_with(&files, &name),
                None => self.image(&name, &platform).await,
            },
        }
    }

    /// The platform that `FROM --platform` names; if that is empty the build's, which by default is the node's.
    pub fn platform(&self, named: &str) -> Result<Platform, BuildError> {
        let text = Some(named).filter(|named| !named.is_empty()).or(self.request.platform.as_deref());
        text.map_or_else(|| Ok(Platform::host()), str::parse).map_err(errors::image)
    }

    /// An image as the beginning of a stage. It is looked for once.
    pub async fn image(&self, name: &str, platform: &str) -> Result<State, BuildError> {
        if name == "scratch" {
            return Ok(State::new(Draft::scratch(self.platform(platform)?), self.builder.images().new_hold()));
        }
        let key = (name.to_owned(), platform.to_owned());
        let cell = self.images.lock().entry(key).or_default().clone();
        let found = cell.get_or_try_init(|| async {
            let step = self.reporter.step(format!("[internal] load metadata for {}", complete(name)), Vec::new());
            let hold = self.builder.images().new_hold();
            let draft = step.end_with(self.find_image(name, platform, &hold).await)?;
            let base = draft.ancestors.first().map(Digest::to_string);
            let mut state = State::new(draft, hold);
            state.step = Some(step.id);
            state.base = base;
            Ok::<_, BuildError>(state)
        });
        found.await.cloned()
    }

    /// The node's names stand for images of its own platform, unless a user has pulled another one. A build never changes
    /// that: images for other platforms get no name.
    async fn find_image(&self, name: &str, platform: &str, hold: &Hold) -> Result<Draft, BuildError> {
        let images = self.builder.images();
        let wanted = self.platform(platform)?;
        // A few digits would find the images of others by guessing.
        let digits = name.trim_start_matches("sha256:");
        let is_short_id = digits.len() < 12 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        let name = &*if is_short_id { format!("{digits}:latest") } else { name.to_owned() };
        let local = images.resolve(name, PullPolicy::Never, None).await.ok();
        let local = local.map(|image| images.draft_of(hold, &image)).transpose().map_err(errors::image)?;
        let is_named = !platform.is_empty() || self.request.platform.is_some();
        let fits = |draft: &Draft| draft.platform.runs_on(&wanted);
        if let Some(draft) = &local {
            let is_id = draft.ancestors[0].hex().starts_with(name.trim_start_matches("sha256:"));
            let is_made_here = images.get(name).is_ok_and(|image| image.digests.is_empty());
            if is_id || is_builtin(name) || if fits(draft) { !self.request.pull } else { is_made_here && !is_named } {
                return Ok(draft.clone());
            }
        }
        // The client is asked only if the registry is.
        let auth = self.credentials(name).await?;
        if is_builtin(name) || (wanted == Platform::host() && local.as_ref().is_none_or(fits)) {
            let image = images.resolve(name, PullPolicy::Always, auth.as_ref()).await.map_err(errors::image)?;
            return images.draft_of(hold, &image).map_err(errors::image);
        }
        let fetched = self.fetch_unnamed(name, &wanted, auth.as_ref(), hold).await;
        fetched.or_else(|error| local.filter(|draft| fits(draft) || !is_named).ok_or(error))
    }

    /// Fetches an image whose layers only the build cache keeps.
    async fn fetch_unnamed(
        &self,
        name: &str,
        platform: &Platform,
        auth: Option<&RegistryAuth>,
        hold: &Hold,
    ) -> Result<Draft, BuildError> {
        let images = self.builder.images();
        let source = std::sync::Arc::new(images.base_source(name, platform, auth).await.map_err(errors::image)?);
        let fetches = source.layers.iter().map(|layer| images.fetch_single(hold, &source, layer));
        futures_util::future::try_join_all(fetches).await.map_err(errors::image)?;
        let mut draft = Draft::of(&source.document, source.layers.clone()).map_err(errors::image)?;
        draft.ancestors.push(Digest::of(source.document.as_bytes()));
        let cache = self.builder.cache().clone();
        let created = (self.builder.builds.0.clock)();
        let description = format!("pulled from {} for {platform}", complete(name));
        blocking(move || {
            for layer in source.layers.iter().cloned() {
                let keys = vec![Fingerprint::of("pulled", &layer.blob).finish()];
                cache.add(NewEntry { keys, layer, parent: String::new(), description: description.clone(), created });
            }
            Ok(draft)
        })
        .await
    }

    /// The client's credentials for the registry of an image.
    pub async fn credentials(&self, name: &str) -> Result<Option<RegistryAuth>, BuildError> {
        let registry = name.parse::<Reference>().map(|reference| reference.registry().to_owned()).unwrap_or_default();
        self.request.client.credentials(&registry).await
    }

    /// The beginning of a stage from a build context.
    pub fn begin_with(&self, files: &Files, name: &str) -> Result<State, BuildError> {
        match files {
            Files::Layers(state) => state.next_stage(&self.expander).map_err(errors::invalid),
            Files::Folder(_) => {
                let text =
                    format!("the build context {name:?} is a folder: a stage can copy from it, but not begin with it");
                Err(BuildError::new(BuildErrorKind::Unsupported, text))
            }
        }
    }
}

/// The name of an image with its registry and tag.
pub fn complete(name: &str) -> String {
    name.parse::<Reference>().map_or_else(|_| name.to_owned(), |reference| reference.to_string())
}

/// The known frontends are built in; others would run an image that decides how to build.
pub fn check_syntax(syntax: &str) -> Result<(), BuildError> {
    let name = syntax.split(['@', ' ']).next().unwrap_or_default();
    let repository =
        name.parse::<Reference>().map(|reference| format!("/{}", reference.repository())).unwrap_or_default();
    if matches!(name, "" | "dockerfile.v0") || FRONTENDS.iter().any(|known| repository.ends_with(&format!("/{known}")))
    {
        return Ok(());
    }
    let text = format!(
        "syntax {syntax:?} is not supported: skep has docker/dockerfile:1 built in, and runs no other frontend"
    );
    Err(BuildError::new(BuildErrorKind::Unsupported, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_known_frontends_are_built_in() {
        for known in [
            "",
            "docker/dockerfile:1",
            "docker.io/docker/dockerfile:1.7-labs",
            "docker/dockerfile@sha256:ab",
            "dockerfile.v0",
            "mirror.gcr.io/docker/dockerfile:1",
            "proxy.example:5000/hub/docker/dockerfile",
        ] {
            assert!(check_syntax(known).is_ok(), "{known}");
        }
        let error = check_syntax("example.com/my/frontend:1").unwrap_err();
        assert!(error.text.contains("example.com/my/frontend:1"), "{error}");
    }
}
