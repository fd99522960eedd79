//! Executes one instruction, and finds or records its result in the cache.

use crate::files::{Fingerprint, NewEntry};
use skep_backend::build::{BuildError, InstructionProgress, StepId};
use skep_dockerfile::{Command, Instruction, Kind};
use skep_engine::images::{ImageLayer, LayerWriter};

use super::remote_cache::LayerKeys;
use super::report::Running;
use super::stage::Build;
use super::state::{Given, State};
use super::{blocking, errors};
use skep_proto::path::clean_absolute;

/// The layer of one instruction.
pub struct Made {
    layer: ImageLayer,
    record: String,
    keys: LayerKeys,
    is_cached: bool,
}

impl Made {
    /// A result from another machine, of which this node's cache has no record.
    pub fn imported(layer: ImageLayer, keys: LayerKeys) -> Self {
        Self { layer, record: String::new(), keys, is_cached: true }
    }
}

impl Build<'_> {
    /// Executes one instruction; returns the container that ran for it.
    pub async fn instruction(
        &self,
        state: &mut State,
        stage: usize,
        instruction: &Instruction,
        title: &str,
    ) -> Result<Option<String>, BuildError> {
        let inputs: Vec<StepId> = state.step.into_iter().collect();
        let is_classic = self.request.client.is_classic();
        match &instruction.kind {
            Kind::Copy(copy) => {
                let step = self.reporter.step(title, inputs);
                let made = self.copy(state, stage, instruction, copy).await;
                self.finish(state, &step, made, &instruction.text)?;
            }
            Kind::Run(run) if is_classic && run.command == Command::Exec(Vec::new()) => {
                self.record(state, "RUN []").await?
            }
            Kind::Run(run) => {
                let step = self.reporter.step(title, inputs);
                let text = format!("RUN {}{}", state.shown_arguments(), state.words(&run.command).join(" "));
                self.expander.spend(text.len()).map_err(errors::invalid)?;
                let made = self.run(state, stage, instruction, run, &step).await;
                let (made, container) = made.map_or_else(|error| (Err(error), None), |(made, id)| (Ok(made), id));
                self.finish(state, &step, made, &text)?;
                return Ok(container);
            }
            Kind::Workdir(dir) => {
                let dir = self.expander.word(dir, &|name: &str| state.value(name)).map_err(errors::invalid)?;
                let dir = clean_absolute(&state.absolute(&dir));
                state.draft.config.dir.clone_from(&dir);
                let text = format!("WORKDIR {dir}");
                let user = state.draft.config.user.clone();
                self.directories(state, vec![dir], user, &self.reporter.step(title, inputs), &text).await?;
            }
            kind => {
                let given = Given { client: &self.request.args, global: &self.global, is_classic };
                let known = state.draft.config.volumes.len();
                let shown = state.apply(kind, &self.expander, &given).map_err(errors::invalid)?.unwrap_or_default();
                self.expander.spend(shown.len()).map_err(errors::invalid)?;
                // The classic builder mounts volumes in the steps that follow, so their directories exist.
                let volumes: Vec<String> = state.draft.config.volumes[known..]
                    .iter()
                    .map(|path| clean_absolute(&format!("/{path}")))
                    .collect();
                match is_classic && !volumes.is_empty() {
                    true => {
                        self.directories(state, volumes, String::new(), &self.reporter.step(title, inputs), &shown)
                            .await?
                    }
                    false => self.record(state, &shown).await?,
                }
            }
        }
        Ok(None)
    }

    /// Makes the directories that do not exist.
    async fn directories(
        &self,
        state: &mut State,
        paths: Vec<String>,
        user: String,
        step: &Running<'_>,
        text: &str,
    ) -> Result<(), BuildError> {
        match self.make_directories(state, paths, user, text).await.transpose() {
            Some(made) => self.finish(state, step, made, text),
            None => {
                step.done(false);
                state.step = Some(step.id);
                self.record(state, text).await
            }
        }
    }

    /// Records an instruction that makes no layer. For clients that follow instructions it has a time of its own, which the
    /// cache keeps. An inline cache could not keep it, and must lead to the same image on other machines.
    async fn record(&self, state: &mut State, text: &str) -> Result<(), BuildError> {
        if self.request.client.follows_instructions() && !self.is_cache_inline() {
            let key = Fingerprint::of("mark", &(&state.lineage, text)).finish();
            let cache = self.builder.cache().clone();
            let again = state.no_cache || !self.may_reuse_instruction(text).await;
            let (created, is_cached) = blocking(move || Ok::<_, BuildError>(cache.mark(&key, again))).await?;
            state.draft.created = created;
            if is_cached {
                self.request.client.instruction(InstructionProgress::Cached);
            }
        }
        state.draft.created = self.dated(state.draft.created);
        state.record(text, false);
        Ok(())
    }

    /// Puts the layer of a step on top, and ends the step.
    fn finish(
        &self,
        state: &mut State,
        step: &Running<'_>,
        made: Result<Made, BuildError>,
        text: &str,
    ) -> Result<(), BuildError> {
        let made = match made {
            Ok(made) => made,
            Err(error) => return step.end_with(Err(error)),
        };
        if made.is_cached {
            self.request.client.instruction(InstructionProgress::Cached);
        }
        state.draft.layers.push(made.layer);
        // A layer of the cache may be older than an instruction before it.
        state.draft.created = self.dated(made.keys.created.max(state.draft.created));
        state.keys.push(made.keys);
        state.record(text, true);
        state.record = made.record;
        state.step = Some(step.id);
        step.done(made.is_cached);
        Ok(())
    }

    /// The layer that the cache, or an image of `--cache-from`, has for one of the keys.
    pub async fn cached(&self, state: &State, keys: &[String]) -> Option<Made> {
        if state.no_cache {
            return None;
        }
        let Some(found) = self.builder.cache().find(keys, &state.hold) else { return self.imported(state, keys).await };
        let layer = found.layer?;
        if !self.may_reuse_layer(&layer).await {
            return self.imported(state, keys).await;
        }
        let mut known = LayerKeys { keys: found.keys, created: self.dated(found.created) };
        known.keys.extend(keys.iter().filter(|key| !known.keys.contains(key)).cloned().collect::<Vec<_>>());
        Some(Made { layer, record: found.id, keys: known, is_cached: true })
    }

    /// Stores a layer, and records it under its keys.
    pub async fn add_layer(
        &self,
        state: &State,
        keys: Vec<String>,
        text: &str,
        writer: LayerWriter,
    ) -> Result<Made, BuildError> {
        let layer = self.builder.images().add_layer(&state.hold, writer).await.map_err(errors::image)?;
        let created = (self.builder.builds.0.clock)();
        let description = text.chars().take(1000).collect();
        let new = NewEntry { keys, layer: layer.clone(), parent: state.record.clone(), description, created };
        let cache = self.builder.cache().clone();
        let record = blocking(move || Ok::<_, BuildError>(cache.add(new))).await?;
        let keys = LayerKeys { keys: record.keys, created: self.dated(created) };
        Ok(Made { layer, record: record.id, keys, is_cached: false })
    }
}
