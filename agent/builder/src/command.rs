//! `RUN`.

use crate::files::{Fingerprint, Unkeyed};
use bytes::Bytes;
use skep_backend::build::{BuildError, BuildErrorKind, InstructionProgress, StepOptions};
use skep_dockerfile::{Command, Heredoc, Instruction, Run};
use skep_engine::images::LayerWriter;

use super::container::{RunStep, ScriptFile, StepContainer, StepLimits, network};
use super::mounts::Prepared;
use super::platforms::check_runs;
use super::report::Running;
use super::stage::Build;
use super::state::State;
use super::step::Made;
use super::{blocking, errors};

/// The host name of steps, as with BuildKit: a random one would get into their results.
const HOSTNAME: &str = "buildkitsandbox";

impl Build<'_> {
    /// Runs a command, or finds its result in the cache; returns the id of the container, too.
    pub(super) async fn run(
        &self,
        state: &State,
        stage: usize,
        instruction: &Instruction,
        run: &Run,
        running: &Running<'_>,
    ) -> Result<(Made, Option<String>), BuildError> {
        let step = self.resolve_run(state, stage, instruction, run).await?;
        let key = Fingerprint::of("run", &step).finish();
        let keys = std::slice::from_ref(&key);
        if let Some(found) = self.cached(state, keys).await {
            return Ok((found, None));
        }
        // Another build that needs the same result waits for this one.
        let _alone = if state.no_cache { None } else { Some(self.builder.builds.0.steps.lock(key.clone()).await) };
        if let Some(found) = self.cached(state, keys).await {
            return Ok((found, None));
        }
        check_runs(&state.draft.platform)?;
        let prepared = self.prepare_mounts(&step.mounts, state.no_cache).await?;
        let client = &self.request.client;
        let began = |id: skep_proto::model::ContainerId| {
            client.instruction(InstructionProgress::Running { container: id.to_string() })
        };
        let output = |is_error, data: Bytes| running.output(is_error, data);
        let (code, container) = self.builder.run_command(&step, &prepared, &state.hold, began, output).await?;
        let made = match code {
            0 => match self.changes(&container, &prepared, step.latest).await {
                Ok(writer) => self.add_layer(state, vec![key], &instruction.text, writer).await,
                Err(error) => Err(error),
            },
            code => {
                let words = state.words(&run.command).join(" ");
                let cause = container.shortage().map(|cause| format!(": {cause}")).unwrap_or_default();
                let text = format!("process \"{words}\" did not complete successfully: exit code: {code}{cause}");
                Err(BuildError { exit_code: Some(code), ..BuildError::new(BuildErrorKind::Failed, text) })
            }
        };
        let id = container.id.to_string();
        container.remove().await;
        drop(prepared);
        Ok((made?, Some(id)))
    }

    /// Writes what the command has changed.
    async fn changes(
        &self,
        container: &StepContainer,
        prepared: &Prepared,
        latest: Option<i64>,
    ) -> Result<LayerWriter, BuildError> {
        let changed = self.builder.runner.containers.changed(container.id).await;
        let changed = changed.map_err(|error| errors::engine(&skep_runner::RunError::from(error).into()))?;
        let targets = prepared.targets.clone();
        let changed = blocking(move || {
            let removed = changed.remove_mount_points(&targets);
            removed.map(|()| changed).map_err(|error| errors::io("removing mount points", &error))
        });
        let changed = changed.await?;
        Ok(Box::new(move |out| changed.write(out, latest)))
    }

    /// Collects all that the command runs with.
    async fn resolve_run(
        &self,
        state: &State,
        stage: usize,
        instruction: &Instruction,
        run: &Run,
    ) -> Result<RunStep, BuildError> {
        let StepOptions {
            network: default_network,
            hosts,
            ulimits,
            shm_size,
            cgroup_parent,
            memory,
            memory_swap,
            cpu_shares,
            cpu_period,
            cpu_quota,
            cpus,
            memory_nodes,
            entitlements,
            forbids_downloads: _,
        } = self.request.steps.clone();
        let network = network(&run.network, &default_network, &entitlements)?;
        let is_insecure = run.security == "insecure";
        if is_insecure && !entitlements.iter().any(|allowed| allowed == "security.insecure") {
            let text = "security.insecure is not allowed: add --allow security.insecure to the build";
            return Err(BuildError::new(BuildErrorKind::Invalid, text));
        }
        if is_insecure && !self.builder.host.allows_privileged() {
            let text = "privileged containers are not allowed on this node";
            return Err(BuildError::new(BuildErrorKind::Invalid, text));
        }
        let (words, script) = match &run.script {
            Some(script) => interpreter(state, script),
            None => (state.words(&run.command), None),
        };
        if words.is_empty() {
            return Err(errors::invalid("RUN requires at least one argument"));
        }
        let named = self.request.args.get("BUILDKIT_SANDBOX_HOSTNAME").filter(|name| !name.is_empty());
        // Steps of the classic builder are containers like others, with their id as the name.
        let default = if self.request.client.is_classic() { "" } else { HOSTNAME };
        let config = &state.draft.config;
        Ok(RunStep {
            below: state.layers(self.builder.images()),
            platform: state.draft.platform.to_string(),
            words,
            script,
            env: state.env.entries().collect(),
            dir: if config.dir.is_empty() { "/".to_owned() } else { config.dir.clone() },
            user: config.user.clone(),
            mounts: self.mounts(state, stage, instruction, run).await?,
            network,
            hostname: named.map_or(default, String::as_str).to_owned(),
            hosts,
            is_privileged: is_insecure,
            ulimits,
            shm_size,
            latest: self.latest,
            proxies: Unkeyed(state.proxies(&self.request.args)),
            limits: Unkeyed(StepLimits {
                cgroup_parent,
                memory,
                memory_swap,
                cpu_shares,
                cpu_period,
                cpu_quota,
                cpus,
                memory_nodes,
            }),
        })
    }
}

/// The command for a script: the interpreter of its first line, else the shell.
fn interpreter(state: &State, script: &Heredoc) -> (Vec<String>, Option<ScriptFile>) {
    let text = script.text();
    let Some(line) = text.strip_prefix("#!").and_then(|text| text.lines().next()) else {
        return (state.words(&Command::Shell(text)), None);
    };
    // One argument at most, as by execve(2).
    let (program, argument) = line.trim().split_once([' ', '\t']).unwrap_or((line.trim(), ""));
    let target = format!("/dev/pipes/{}", script.name);
    let words = [program, argument.trim(), &target].into_iter().filter(|word| !word.is_empty());
    let words = words.map(str::to_owned).collect();
    (words, Some(ScriptFile { target, text }))
}
