//! A machine's containers: the agent's fake node, with programs that behave as their image's name says.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use parking_lot::Mutex;
use skep_agent::executor::fake::FakeNode;
use skep_agent::executor::files::Files;
use skep_agent::executor::{Cause, Containers, Executor, ExecutorError, Exit, Running, Seen, TaskUnit};
use skep_proto::model::session::FileId;
use skep_proto::model::transfer::TaskImage;
use skep_proto::model::{HealthStatus, TaskId, TaskSpec};

use super::routes::Routes;
use super::volumes::Volumes;
use crate::sys;

/// How long a program runs until it ends or is healthy.
const WARM_UP: Duration = Duration::from_millis(1500);
/// How long a conversion of data takes.
const CONVERSION: Duration = Duration::from_secs(40);
/// Docker's default grace period, after which a program that ignores its signal is killed.
const GRACE: Duration = Duration::from_secs(10);
/// The versions of a database have one repository, so the tag names their program.
pub const DATABASE: &str = "database:";

/// What an image does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    Serves,
    /// It has a health check, which soon passes.
    WarmsUp,
    /// It has a health check, which passes when it has converted its data.
    Converts,
    IgnoresSignals,
    Completes,
    Crashes,
    NeverHealthy,
    /// No registry has it.
    Missing,
    /// It cannot start, with an error that is longer than any message may be.
    Verbose,
}

impl Program {
    pub const GOOD: [Self; 3] = [Self::Serves, Self::WarmsUp, Self::IgnoresSignals];
    pub const BAD: [Self; 4] = [Self::Crashes, Self::NeverHealthy, Self::Missing, Self::Verbose];

    pub fn image(self) -> &'static str {
        match self {
            Self::Serves => "serves",
            Self::WarmsUp => "warms-up",
            Self::Converts => "converts",
            Self::IgnoresSignals => "ignores-signals",
            Self::Completes => "completes",
            Self::Crashes => "crashes",
            Self::NeverHealthy => "never-healthy",
            Self::Missing => "missing",
            Self::Verbose => "verbose",
        }
    }

    pub fn of(spec: &TaskSpec) -> Self {
        Self::of_image(&spec.containers[0].image)
    }

    pub fn of_image(image: &str) -> Self {
        let mut all = Self::GOOD.into_iter().chain(Self::BAD).chain([Self::Completes, Self::Converts]);
        all.find(|program| image.trim_start_matches(DATABASE).starts_with(program.image())).unwrap_or(Self::Missing)
    }

    pub fn works(self) -> bool {
        !Self::BAD.contains(&self)
    }

    fn has_health_check(self) -> bool {
        matches!(self, Self::WarmsUp | Self::Converts | Self::NeverHealthy)
    }
}

/// What an agent did to a container.
pub enum Deed {
    Started(TaskUnit),
    /// It ran, and was not unhealthy.
    Stopped(TaskUnit),
    StoppedUnhealthy(TaskUnit),
    /// It was not started, because one of its networks did not appear in the view.
    LackedNetwork(TaskUnit),
}

impl fmt::Display for Deed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, unit) = match self {
            Self::Started(unit) => ("started", unit),
            Self::Stopped(unit) => ("stops", unit),
            Self::StoppedUnhealthy(unit) => ("stops the unhealthy", unit),
            Self::LackedNetwork(unit) => ("lacks a network for", unit),
        };
        write!(f, "{verb} {}.{} {}", unit.spec.service_name, unit.task.slot, unit.task.id)
    }
}

pub struct Runtime {
    node: Arc<FakeNode>,
    routes: Arc<Routes>,
    pub disk: Volumes,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// Containers that run, with the time of their start.
    running: BTreeMap<TaskId, (TaskUnit, Duration)>,
    deeds: Vec<Deed>,
    /// Those of the present daemon.
    files: Files,
}

impl Runtime {
    pub fn new(slowness: Duration, mesh: IpAddr, routes: Arc<Routes>) -> Self {
        let node = FakeNode::with_mesh(slowness, Some(mesh));
        Self { disk: Volumes::new(Arc::clone(&node), mesh), node, routes, inner: Mutex::default() }
    }

    pub fn node(&self) -> &FakeNode {
        &self.node
    }

    pub fn files(&self) -> Files {
        self.inner.lock().files.clone()
    }

    pub fn set_files(&self, files: Files) {
        self.inner.lock().files = files;
    }

    pub fn volumes(&self) -> Vec<String> {
        self.disk.names()
    }

    pub fn running(&self) -> Vec<TaskUnit> {
        let inner = self.inner.lock();
        inner
            .running
            .values()
            .filter(|(unit, _)| self.node.is_running(unit.task.id.0))
            .map(|(u, _)| u.clone())
            .collect()
    }

    pub fn take_deeds(&self) -> Vec<Deed> {
        std::mem::take(&mut self.inner.lock().deeds)
    }

    pub fn kill(&self, task: TaskId) {
        self.node.end(task, Exit { code: 137, cause: Some(Cause::Exited), ..Exit::default() });
    }

    pub fn power_off(&self) {
        self.present()
            .into_iter()
            .for_each(|task| self.node.end(task, Exit { code: 255, cause: Some(Cause::Reboot), ..Exit::default() }));
    }

    /// They were on a disk that is replaced.
    pub fn lose_all(&self) {
        self.present().into_iter().for_each(|task| self.node.lose(task));
    }

    /// The tasks of which anything is left.
    pub fn present(&self) -> Vec<TaskId> {
        self.node.tasks().now_or_never().and_then(Result::ok).expect("the fake node answers at once")
    }

    /// Lets the programs do what is due, also while no daemon runs.
    pub fn advance(&self) {
        let mut inner = self.inner.lock();
        inner.running.retain(|id, _| self.node.is_running(id.0));
        let volumes = inner.running.values().flat_map(|(unit, _)| volumes_of(&unit.spec.task));
        volumes.filter(|name| !self.disk.is_frozen(name)).for_each(|name| self.disk.write(name));
        for (id, (unit, since)) in inner.running.iter().filter(|(_, (_, since))| sys::elapsed() >= *since + WARM_UP) {
            let is_starting = self.health(*id) == Some(Some(HealthStatus::Starting));
            match Program::of(&unit.spec.task) {
                Program::Completes => self.node.end(*id, Exit { cause: Some(Cause::Exited), ..Exit::default() }),
                Program::Crashes => self.node.end(*id, Exit { code: 1, cause: Some(Cause::Exited), ..Exit::default() }),
                Program::WarmsUp if is_starting => self.node.set_health(*id, HealthStatus::Healthy),
                Program::Converts if is_starting && sys::elapsed() >= *since + CONVERSION => {
                    self.node.set_health(*id, HealthStatus::Healthy);
                }
                Program::NeverHealthy if is_starting => self.node.set_health(*id, HealthStatus::Unhealthy),
                _ => {}
            }
        }
    }

    /// `None` unless it runs.
    fn health(&self, task: TaskId) -> Option<Option<HealthStatus>> {
        match self.node.task(task.0)?.containers {
            Containers::Running(running) => Some(running.health),
            Containers::Absent | Containers::Created | Containers::Ended(_) => None,
        }
    }

    /// Records the start of a container that runs, once. Its daemon may have ended before [`Executor::start`] returned.
    fn adopt(&self, unit: &TaskUnit) {
        let mut inner = self.inner.lock();
        let id = unit.task.id;
        if self.node.is_running(id.0) && !inner.running.contains_key(&id) {
            inner.running.insert(id, (unit.clone(), sys::elapsed()));
            volumes_of(&unit.spec.task).for_each(|name| self.disk.open_for(name, id));
            inner.deeds.push(Deed::Started(unit.clone()));
            if Program::of(&unit.spec.task).has_health_check() {
                self.node.set_health(id, HealthStatus::Starting);
            }
        }
    }

    fn record_stop(&self, task: TaskId) {
        let mut inner = self.inner.lock();
        let (Some(health), Some((unit, _))) = (self.health(task), inner.running.get(&task).cloned()) else { return };
        let is_unhealthy = health == Some(HealthStatus::Unhealthy);
        inner.deeds.push(if is_unhealthy { Deed::StoppedUnhealthy(unit) } else { Deed::Stopped(unit) });
    }
}

/// The names of the volumes that a task mounts.
pub fn volumes_of(spec: &TaskSpec) -> impl Iterator<Item = &String> {
    spec.containers.iter().flat_map(|container| &container.mounts).map(|mount| &mount.source)
}

/// The secrets that a task uses.
pub fn secrets_of(spec: &TaskSpec) -> impl Iterator<Item = FileId> {
    spec.containers.iter().flat_map(|container| &container.secrets).map(|secret| FileId::Secret(secret.id))
}

#[async_trait]
impl Executor for Runtime {
    async fn tasks(&self) -> Result<Vec<TaskId>, ExecutorError> {
        self.node.tasks().await
    }

    async fn observe(&self, unit: &TaskUnit) -> Result<Containers, ExecutorError> {
        self.adopt(unit);
        self.node.observe(unit).await
    }

    async fn prepare(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        match Program::of(&unit.spec.task) {
            Program::Missing => return Err(ExecutorError::permanent("no such image".into())),
            Program::Verbose => return Err(ExecutorError::permanent("no. ".repeat(5 << 18))),
            _ => {}
        }
        for attachment in &unit.task.attachments {
            if !self.routes.knows(attachment.network).await {
                self.inner.lock().deeds.push(Deed::LackedNetwork(unit.clone()));
                return Err(ExecutorError::permanent("no such network".into()));
            }
        }
        let secrets: Vec<FileId> = secrets_of(&unit.spec.task).collect();
        self.files().get(&secrets).await.map_err(|_| ExecutorError::permanent("no such secret".into()))?;
        self.node.prepare(unit).await
    }

    async fn fetch_image(&self, image: &TaskImage) -> Result<(), ExecutorError> {
        let is_missing = image.reference.starts_with(Program::Missing.image());
        if is_missing { Err(ExecutorError::permanent("no such image".into())) } else { Ok(()) }
    }

    async fn create(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        if unit.task.recorded_volumes.iter().any(|name| !self.volumes().contains(name)) {
            return Err(ExecutorError::permanent("a volume is missing".into()));
        }
        volumes_of(&unit.spec.task).for_each(|name| self.disk.create(name, unit.task.id));
        self.node.create(unit).await
    }

    async fn start(&self, unit: &TaskUnit) -> Result<Running, ExecutorError> {
        let mounted = self.disk.mount(volumes_of(&unit.spec.task)).await;
        let _mounted = mounted.ok_or_else(|| ExecutorError::temporary("a volume is sealed".into()))?;
        let running = self.node.start(unit).await?;
        self.adopt(unit);
        Ok(Running { health: self.health(unit.task.id).flatten(), ..running })
    }

    async fn restart(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let mounted = self.disk.mount(volumes_of(&unit.spec.task)).await;
        let _mounted = mounted.ok_or_else(|| ExecutorError::temporary("a volume is sealed".into()))?;
        if volumes_of(&unit.spec.task).any(|name| !self.volumes().contains(name)) {
            return Err(ExecutorError::permanent("a volume is missing".into()));
        }
        self.inner.lock().running.remove(&unit.task.id);
        self.node.restart(unit).await?;
        self.adopt(unit);
        Ok(())
    }

    async fn wait(&self, unit: &TaskUnit, seen: Seen) -> Result<Containers, ExecutorError> {
        self.node.wait(unit, seen).await
    }

    async fn stop(&self, unit: &TaskUnit) -> Result<Exit, ExecutorError> {
        self.record_stop(unit.task.id);
        if Program::of(&unit.spec.task) == Program::IgnoresSignals && self.node.is_running(unit.task.id.0) {
            tokio::time::sleep(GRACE).await;
        }
        self.node.stop(unit).await
    }

    async fn release(&self, task: TaskId) -> Result<(), ExecutorError> {
        self.node.release(task).await
    }

    async fn remove(&self, task: TaskId) -> Result<(), ExecutorError> {
        self.record_stop(task);
        self.node.remove(task).await
    }

    async fn collect(&self, keep: &[TaskUnit]) -> Result<(), ExecutorError> {
        self.node.collect(keep).await
    }
}
