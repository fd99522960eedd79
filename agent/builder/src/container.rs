//! Runs one command in a container that exists only for it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::files::Unkeyed;
use bytes::Bytes;
use futures_util::StreamExt;
use skep_backend::EngineError;
use skep_backend::build::{BuildError, BuildErrorKind};
use skep_engine::containers::{ContainerFile, StreamSelection, WaitCondition};
use skep_engine::images::{Draft, Hold, Platform};
use skep_proto::model::ContainerId;
use skep_proto::model::cgroup::CgroupSettings;
use skep_proto::model::container::{ContainerSpec, Driver, Ulimit};
use skep_proto::model::engine::{ContainerConfig, ContainerRestart, NetworkEndpoint, NetworkMode, OutputStream};
use skep_proto::model::isolation::Isolation;
use skep_proto::model::stdio::{AttachedStreams, TerminalSize};
use skep_proto::model::task::{Limits, Resources};

use super::mounts::{Prepared, Wanted};
use super::state::Layers;
use super::work_dir::mount_point;
use super::{NodeBuilder, errors};
use skep_proto::quantity::bytes;
use skep_runner::Owner;

/// Time for the end of a stream after the command has ended: a process that it left in the background may hold it.
const STREAM_TIMEOUT: Duration = Duration::from_secs(2);

/// When memory runs out, the kernel kills a build before any other container, however large.
const OOM_SCORE: i32 = 1000;

/// A file in memory.
#[derive(Clone, Hash)]
pub struct ScriptFile {
    /// Its path in the container.
    pub target: String,
    pub text: String,
}

/// A command with all that it runs with. Its key in the cache is made of every field, and its container of nothing else.
#[derive(Hash)]
pub struct RunStep {
    pub below: Layers,
    pub platform: String,
    pub words: Vec<String>,
    pub script: Option<ScriptFile>,
    pub env: Vec<String>,
    pub dir: String,
    pub user: String,
    pub mounts: Vec<Wanted>,
    /// `bridge`, `none`, `host`, `container:NAME` or a network.
    pub network: String,
    /// Empty for the container's id.
    pub hostname: String,
    /// (name, address).
    pub hosts: Vec<(String, String)>,
    pub is_privileged: bool,
    pub ulimits: Vec<String>,
    pub shm_size: u64,
    /// `SOURCE_DATE_EPOCH`.
    pub latest: Option<i64>,
    /// They do not count unless an `ARG` declares them (Dockerfile reference, "Predefined ARGs").
    pub proxies: Unkeyed<Vec<String>>,
    /// They decide how fast a step runs and whether it ends, and differ between machines that share a cache.
    pub limits: Unkeyed<StepLimits>,
}

/// As in [`skep_backend::build::StepOptions`].
pub struct StepLimits {
    pub cgroup_parent: String,
    pub memory: i64,
    pub memory_swap: i64,
    pub cpu_shares: u64,
    pub cpu_period: u64,
    pub cpu_quota: i64,
    pub cpus: String,
    pub memory_nodes: String,
}

/// A container that is removed when this is dropped, with its processes.
pub struct StepContainer {
    pub id: ContainerId,
    builder: NodeBuilder,
    is_removed: bool,
}

/// A file for each container, by which the next daemon finds those that this one could not remove.
fn marker(root: &Path, id: ContainerId) -> PathBuf {
    root.join("containers").join(id.to_string())
}

/// Containers that an earlier daemon did not remove.
pub fn left(root: &Path) -> Vec<ContainerId> {
    let files = fs::read_dir(root.join("containers")).into_iter().flatten().flatten();
    files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect()
}

/// Removes a container of a build.
pub async fn remove(builder: &NodeBuilder, id: ContainerId) {
    let removed = builder.host.discard(id).await;
    if let Err(error) = removed
        && !matches!(error, EngineError::NoSuchContainer(_))
    {
        tracing::warn!(container.id = %id, %error, "cannot remove the container of a build; tried again at the next start");
        return;
    }
    // It may not exist.
    let _ = tokio::fs::remove_file(marker(&builder.builds.0.root, id)).await;
}

impl StepContainer {
    /// What to say if the kernel has killed one of its processes, or refused a new one.
    pub fn shortage(&self) -> Option<String> {
        let containers = &self.builder.runner.containers;
        if !containers.inspect(self.id).ok()?.state.oom_killed {
            let text = "it has met the node's limit of processes and threads: run fewer jobs at once";
            return containers.is_out_of_processes(self.id).then(|| text.to_owned());
        }
        Some(match containers.memory_of_step(self.id) {
            Some((limit, true)) => format!("out of memory at its limit of {}", bytes(limit)),
            Some((limit, false)) => format!(
                "out of memory: builds get what the node's containers leave, now {}. Build on a larger node, add swap, \
                 or push the image from elsewhere",
                bytes(limit)
            ),
            None => "out of memory, and a build is the first to be killed".to_owned(),
        })
    }

    /// Removes the container, and returns when that is done. The removal continues when the build is cancelled.
    pub async fn remove(mut self) {
        self.is_removed = true;
        let builder = self.builder.clone();
        let id = self.id;
        // Fails when the daemon ends, and the next one removes it.
        let _ = skep_io::task::spawn(async move { remove(&builder, id).await }).await;
    }
}

impl Drop for StepContainer {
    fn drop(&mut self) {
        // Without a runtime the daemon ends, and the next one removes it.
        if let (false, Ok(runtime)) = (self.is_removed, tokio::runtime::Handle::try_current()) {
            let builder = self.builder.clone();
            let id = self.id;
            runtime.spawn(async move { remove(&builder, id).await });
        }
    }
}

impl NodeBuilder {
    /// Runs the command to its end; returns the exit code and the container, which still has its files.
    pub(super) async fn run_command(
        &self,
        step: &RunStep,
        prepared: &Prepared,
        hold: &Hold,
        running: impl FnOnce(ContainerId),
        output: impl Fn(bool, Bytes),
    ) -> Result<(i32, StepContainer), BuildError> {
        let id = ContainerId::random(&mut rand::rng());
        let script = step.script.clone().map(|ScriptFile { target, text }| ContainerFile {
            target,
            uid: 0,
            gid: 0,
            mode: 0o755,
            data: text.into(),
        });
        let files = prepared.files.iter().cloned().chain(script).collect();
        let runner = &self.runner;
        // Of the stage's image a step has the files alone: no volumes and no health check.
        let mut image = self.images().as_image(hold, &Draft::scratch(Platform::host()));
        image.layers.clone_from(&step.below.folders.0);
        if image.layers.is_empty() {
            image.layers.push(mount_point(&self.builds.0.root));
        }
        let mut config = config(id, &image.id, self.network_mode(&step.network)?, step, prepared)?;
        if config.cgroup.parent.is_empty() {
            match runner.containers.cgroup_of_builds().await {
                Ok(parent) => config.cgroup.parent = parent,
                Err(error) => tracing::warn!(%error, "a build runs without a limit of memory"),
            }
        }
        let checked = runner.containers.check_limits(config).await;
        let (config, _) =
            checked.map_err(|error| errors::engine(&EngineError::from(skep_runner::RunError::from(error))))?;
        let mark = marker(&self.builds.0.root, id);
        let marked = async {
            tokio::fs::create_dir_all(mark.parent().unwrap_or(&mark)).await?;
            tokio::fs::write(&mark, "").await
        };
        marked.await.map_err(|error| errors::io("recording a container", &error))?;
        let container = StepContainer { id, builder: self.clone(), is_removed: false };
        let failed = |error: EngineError| errors::engine(&error);
        // In a task of its own that has the guard: a container that appears after the build was cancelled is removed, too.
        let creating = runner.clone();
        let created =
            skep_io::task::spawn(async move { creating.create(config, &image).await.map(|_| container) }).await;
        let created = created.map_err(|_| BuildError::new(BuildErrorKind::Internal, "the daemon is stopping"))?;
        let container = created.map_err(|error| failed(error.into()))?;
        let wanted = StreamSelection { stdin: false, stdout: true, stderr: true };
        let internal = |error| failed(EngineError::from(skep_runner::RunError::Container(error)));
        let mut output_of_step = runner.containers.attach(id, wanted).await.map_err(internal)?.output.fuse();
        let ended = runner.containers.wait(id, WaitCondition::NextExit).map_err(internal)?;
        let lock = runner.lock(Owner::Container(id)).await;
        let found = runner.containers.inspect(id).map_err(internal)?;
        let mut start = self.host.connect(&found).await.map_err(failed)?;
        start.files = files;
        runner.start(lock, start).await.map_err(|error| failed(error.into()))?;
        running(id);
        let pass = |piece: std::io::Result<skep_proto::model::engine::Output>| {
            if let Ok(piece) = piece {
                output(piece.stream == OutputStream::Stderr, piece.bytes);
            }
        };
        let mut ended = std::pin::pin!(ended);
        let (code, error) = loop {
            tokio::select! {
                biased;
                Some(piece) = output_of_step.next() => pass(piece),
                result = &mut ended => break result,
            }
        };
        let rest = async {
            while let Some(piece) = output_of_step.next().await {
                pass(piece);
            }
        };
        // An open stream is no reason to wait longer: the processes are gone soon.
        let _ = tokio::time::timeout(STREAM_TIMEOUT, rest).await;
        if !error.is_empty() {
            return Err(BuildError::new(BuildErrorKind::Failed, error));
        }
        Ok((code, container))
    }

    fn network_mode(&self, name: &str) -> Result<NetworkMode, BuildError> {
        Ok(match (name, name.strip_prefix("container:")) {
            (_, Some(other)) => {
                let found = self.runner.containers.find(other);
                NetworkMode::Container(
                    found.map_err(|error| errors::engine(&skep_runner::RunError::from(error).into()))?,
                )
            }
            ("bridge", None) => NetworkMode::Bridge,
            ("none", None) => NetworkMode::None,
            ("host", None) => NetworkMode::Host,
            (name, None) => {
                NetworkMode::Networks(vec![NetworkEndpoint { network: name.to_owned(), ..NetworkEndpoint::default() }])
            }
        })
    }
}

fn config(
    id: ContainerId,
    image: &str,
    network: NetworkMode,
    step: &RunStep,
    prepared: &Prepared,
) -> Result<ContainerConfig, BuildError> {
    let StepLimits { cgroup_parent, memory, memory_swap, cpu_shares, cpu_period, cpu_quota, cpus, memory_nodes } =
        &step.limits.0;
    let hosts = step.hosts.iter().map(|(name, address)| format!("{address} {name}")).collect();
    let limits = Limits { memory: *memory, ..Limits::default() };
    let mut env = [&step.env[..], &step.proxies.0, &prepared.env].concat();
    if !step.hostname.is_empty() && !env.iter().any(|entry| entry.starts_with("HOSTNAME=")) {
        // Without a value it removes the engine's own variable, which BuildKit's steps do not have.
        env.push("HOSTNAME".to_owned());
    }
    Ok(ContainerConfig {
        id,
        name: format!("build-{}", &id.to_string()[..12]),
        spec: ContainerSpec {
            image: image.to_owned(),
            // An empty entry point: the words are the whole command.
            command: vec![String::new()],
            args: step.words.clone(),
            env,
            dir: step.dir.clone(),
            user: step.user.clone(),
            hostname: step.hostname.clone(),
            mounts: prepared.mounts.clone(),
            hosts,
            ulimits: step.ulimits.iter().map(|limit| ulimit(limit)).collect::<Result<_, _>>()?,
            ..ContainerSpec::default()
        },
        resources: Resources { limits: (*memory > 0).then_some(limits), reservations: None },
        cgroup: CgroupSettings {
            parent: cgroup_parent.clone(),
            cpu_shares: *cpu_shares,
            cpu_quota: *cpu_quota,
            cpu_period: *cpu_period,
            cpus: cpus.clone(),
            memory_nodes: memory_nodes.clone(),
            memory_swap: *memory_swap,
            oom_score_adj: OOM_SCORE,
            ..CgroupSettings::default()
        },
        network,
        links: Vec::new(),
        ports: Vec::new(),
        exposed: Vec::new(),
        auto_remove: false,
        restart: ContainerRestart::No,
        privileged: step.is_privileged,
        isolation: Isolation { shm_size: step.shm_size, ..Isolation::default() },
        stdin_once: false,
        attach: AttachedStreams { stdin: false, stdout: true, stderr: true },
        log: Some(Driver { name: "none".to_owned(), ..Driver::default() }),
        task: None,
        console_size: TerminalSize::default(),
        origin: None,
        identity: None,
        volume_driver: String::new(),
        posted: String::new(),
    })
}

/// `nofile=1024:2048`.
fn ulimit(text: &str) -> Result<Ulimit, BuildError> {
    let wrong = || BuildError::new(BuildErrorKind::Invalid, format!("invalid ulimit argument: {text}"));
    let (name, limits) = text.split_once('=').ok_or_else(wrong)?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let number = |text: &str| text.parse().map_err(|_| wrong());
    Ok(Ulimit { name: name.to_owned(), soft: number(soft)?, hard: number(hard)? })
}

/// The network of a step. `host` must be allowed by the client.
pub fn network(instruction: &str, default: &str, entitlements: &[String]) -> Result<String, BuildError> {
    match if matches!(instruction, "" | "default") { default } else { instruction } {
        "" | "default" => Ok("bridge".to_owned()),
        "host" if !entitlements.iter().any(|allowed| allowed == "network.host") => {
            Err(errors::invalid("network.host is not allowed: add --allow network.host to the build"))
        }
        name => Ok(name.to_owned()),
    }
}
