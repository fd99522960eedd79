//! Containers of the engine in memory.

use std::sync::Arc;

use futures_util::stream::{BoxStream, StreamExt};
use skep_backend::EngineError;
use skep_backend::engine::{AttachStreams, Attached, Created, WaitCondition, WaitHandle};
use skep_proto::model::container::MountKind;
use skep_proto::model::engine::{
    Container, ContainerConfig, ContainerState, ContainerStatus, EndpointState, EtcFiles, LogLine, LogQuery,
    NetworkEndpoint, NetworkMode, ResolvedMount, ResolvedProcess,
};
use tokio::io::DuplexStream;

use super::process::{Process, Run};
use super::{FakeEngine, State};
use crate::fake::now;

pub struct Entry {
    pub container: Container,
    process: Arc<Process>,
    stdin: Option<DuplexStream>,
}

impl FakeEngine {
    pub(super) fn find(state: &mut State, reference: &str) -> Result<usize, EngineError> {
        let fits = |e: &Entry| {
            let config = &e.container.config;
            config.name == reference.trim_start_matches('/') || config.id.to_string() == reference
        };
        if let Some(at) = state.containers.iter().position(fits) {
            return Ok(at);
        }
        let prefixed = |e: &Entry| reference.len() >= 4 && e.container.config.id.to_string().starts_with(reference);
        state.containers.iter().position(prefixed).ok_or_else(|| EngineError::NoSuchContainer(reference.to_owned()))
    }

    pub(super) fn with<T>(&self, reference: &str, act: impl FnOnce(&mut Entry) -> T) -> Result<T, EngineError> {
        let mut state = self.state.lock();
        let at = Self::find(&mut state, reference)?;
        let entry = &mut state.containers[at];
        // The process may have ended since the last call.
        let exit_code = entry.process.run.borrow().exit_code;
        if let (ContainerStatus::Running, Some(code)) = (entry.container.state.status, exit_code) {
            entry.container.state = ContainerState {
                status: ContainerStatus::Exited,
                pid: 0,
                exit_code: code,
                finished_at: Some(now()),
                ..entry.container.state.clone()
            };
        }
        Ok(act(entry))
    }

    pub(super) async fn containers(&self, all: bool) -> Result<Vec<Container>, EngineError> {
        let ids: Vec<_> = self.state.lock().containers.iter().map(|e| e.container.config.id.to_string()).collect();
        let mut list = Vec::new();
        for id in ids.iter().rev() {
            let container = self.with(id, |e| e.container.clone())?;
            if all || container.state.status == ContainerStatus::Running {
                list.push(container);
            }
        }
        Ok(list)
    }

    pub(super) async fn container(&self, reference: &str) -> Result<Container, EngineError> {
        self.with(reference, |e| e.container.clone())
    }

    pub(super) async fn create(&self, config: ContainerConfig) -> Result<Created, EngineError> {
        let mut state = self.state.lock();
        let name = config.spec.image.split('@').next().unwrap_or("").to_owned();
        let Some(image) = state.images.iter().find(|i| i.tags.contains(&name)) else {
            return Err(EngineError::NoSuchImage(config.spec.image));
        };
        let image_id = image.id.clone();
        if let NetworkMode::Networks(list) = &config.network
            && let Some(missing) = list.iter().find(|endpoint| endpoint.network.contains("nosuch"))
        {
            return Err(EngineError::NoSuchNetwork(missing.network.clone()));
        }
        if let Some(other) = state.containers.iter().find(|e| e.container.config.name == config.name) {
            return Err(EngineError::Conflict(format!(
                "Conflict. The container name \"/{}\" is already in use by container \"{}\". You have to remove (or rename) \
                 that container to be able to reuse that name.",
                config.name, other.container.config.id
            )));
        }
        let id = config.id;
        let container = new_container(config, image_id);
        let (process, stdin) = Process::new();
        state.containers.push(Entry { container, process, stdin: Some(stdin) });
        Ok(Created { id, warnings: Vec::new() })
    }

    pub(super) async fn start(&self, reference: &str) -> Result<bool, EngineError> {
        self.with(reference, |entry| {
            if entry.container.state.status == ContainerStatus::Running {
                return Ok(false);
            }
            let status = &mut entry.container.state;
            let words = &entry.container.process.command;
            if status.status == ContainerStatus::Exited {
                let (process, stdin) = Process::new();
                entry.process = process;
                entry.stdin = Some(stdin);
            }
            let stdin = entry.stdin.take().expect("a process starts once");
            if !entry.process.spawn(words, stdin) {
                entry.process.end(127);
                if entry.container.config.auto_remove {
                    entry.process.run.send_modify(|run| run.removed = true);
                }
                return Err(EngineError::StartFailed(format!(
                    "exec: \"{}\": executable file not found in $PATH: unknown",
                    words.first().cloned().unwrap_or_default()
                )));
            }
            status.status = ContainerStatus::Running;
            status.started_at = Some(now());
            status.pid = 4711;
            if entry.container.config.auto_remove {
                let mut run = entry.process.run.subscribe();
                let process = entry.process.clone();
                tokio::spawn(async move {
                    let _ = run.wait_for(|run| run.exit_code.is_some()).await;
                    process.run.send_modify(|run| run.removed = true);
                });
            }
            Ok(true)
        })?
    }

    pub(super) async fn stop(&self, reference: &str) -> Result<bool, EngineError> {
        self.with(reference, |e| {
            let running = e.container.state.status == ContainerStatus::Running;
            e.process.end(137);
            running
        })
    }

    pub(super) async fn kill(&self, reference: &str, signal: i32) -> Result<(), EngineError> {
        self.with(reference, |e| {
            if e.container.state.status != ContainerStatus::Running {
                let id = e.container.config.id;
                return Err(EngineError::Conflict(format!("Container {id} is not running")));
            }
            if signal == 9 || signal == 15 {
                e.process.end(128 + signal);
            }
            Ok(())
        })?
    }

    pub(super) async fn rename(&self, reference: &str, name: &str) -> Result<(), EngineError> {
        self.with(reference, |e| e.container.config.name = name.to_owned())
    }

    pub(super) async fn remove(&self, reference: &str, force: bool) -> Result<(), EngineError> {
        let (id, running) =
            self.with(reference, |e| (e.container.config.id, e.container.state.status == ContainerStatus::Running))?;
        if running && !force {
            return Err(EngineError::Conflict(format!(
                "You cannot remove a running container {id}. Stop the container before attempting removal or force remove"
            )));
        }
        let mut state = self.state.lock();
        if let Some(at) = state.containers.iter().position(|e| e.container.config.id == id) {
            let entry = state.containers.remove(at);
            entry.process.end(137);
            entry.process.run.send_modify(|run| run.removed = true);
        }
        Ok(())
    }

    pub(super) async fn wait(&self, reference: &str, condition: WaitCondition) -> Result<WaitHandle, EngineError> {
        let mut run = self.with(reference, |e| e.process.run.subscribe())?;
        Ok(Box::pin(async move {
            let removed = condition == WaitCondition::Removed;
            let has_ended = |run: &Run| if removed { run.removed } else { run.exit_code.is_some() };
            let code = run.wait_for(has_ended).await.map(|run| run.exit_code).unwrap_or(None);
            Ok((code.unwrap_or(0), String::new()))
        }))
    }

    pub(super) async fn attach(&self, reference: &str, request: AttachStreams) -> Result<Attached, EngineError> {
        self.with(reference, |e| {
            let from = if request.logs { 0 } else { e.process.run.borrow().pieces.len() };
            e.process.attach(e.container.config.spec.tty, request.stdin, from)
        })
    }

    pub(super) async fn logs(
        &self,
        reference: &str,
        query: LogQuery,
    ) -> Result<BoxStream<'static, std::io::Result<LogLine>>, EngineError> {
        let process = self.with(reference, |e| e.process.clone())?;
        let from = query.tail.map_or(0, |n| process.run.borrow().pieces.len().saturating_sub(n));
        Ok(process.pieces(from, query.follow).map(Ok).boxed())
    }

    pub(super) async fn top(&self, reference: &str) -> Result<(Vec<String>, Vec<Vec<String>>), EngineError> {
        self.with(reference, |e| {
            (vec!["PID".into(), "CMD".into()], vec![vec!["1".into(), e.container.process.path.clone()]])
        })
    }
}

/// A container that was created and has not started.
fn new_container(config: ContainerConfig, image_id: String) -> Container {
    let mut words = config.spec.command.clone();
    words.extend(config.spec.args.clone());
    let process = ResolvedProcess {
        path: words.first().cloned().unwrap_or_default(),
        args: words.iter().skip(1).cloned().collect(),
        env: config.spec.env.iter().filter(|entry| entry.contains('=')).cloned().collect(),
        command: words,
        labels: config.spec.labels.clone(),
        hostname: Some(&config.spec.hostname).filter(|name| !name.is_empty()).map_or(config.id.short(), Clone::clone),
        ..ResolvedProcess::default()
    };
    let mounts = config
        .spec
        .mounts
        .iter()
        .map(|m| ResolvedMount {
            kind: if m.kind == MountKind::Volume { "volume" } else { "bind" },
            name: if m.kind == MountKind::Volume { m.source.clone() } else { String::new() },
            source: m.source.clone().into(),
            target: m.target.clone(),
            writable: !m.read_only,
            propagation: String::new(),
        })
        .collect();
    let endpoints = match &config.network {
        NetworkMode::Networks(list) => list.clone(),
        _ => vec![NetworkEndpoint { network: "bridge".to_owned(), ..NetworkEndpoint::default() }],
    };
    let networks = endpoints
        .into_iter()
        .map(|endpoint| EndpointState {
            network_id: endpoint.network.clone(),
            network: endpoint.network,
            cluster_network: None,
            addresses: vec!["172.17.0.2/16".parse().unwrap()],
            gateways: vec!["172.17.0.1".parse().unwrap()],
            mac: endpoint.mac.unwrap_or([2, 66, 172, 17, 0, 2]),
            aliases: Vec::new(),
        })
        .collect();
    Container {
        ports: config.ports.clone(),
        exposed: config.exposed.clone(),
        config,
        created_at: now(),
        image_id,
        process,
        state: ContainerState {
            status: ContainerStatus::Created,
            pid: 0,
            exit_code: 0,
            error: String::new(),
            oom_killed: false,
            started_at: None,
            finished_at: None,
        },
        lacks_lease: false,
        linked_as: Vec::new(),
        execs: Vec::new(),
        health: None,
        restart_count: 0,
        mounts,
        networks,
        netns: None,
        log_path: Default::default(),
        overlay: Default::default(),
        etc: EtcFiles::default(),
    }
}
