//! A node in memory for tests. It outlives the agents that use it, as a real one does; it can be slow, fail and be
//! inspected.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::status::{PodContainerStatus, TaskPhase};
use skep_proto::model::transfer::TaskImage;
use tokio::sync::watch;

use super::*;

/// Linux has lower pids (`PID_MAX_LIMIT`).
const PIDS: u128 = 1 << 22;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Op {
    Prepare,
    Create,
    Start,
    Restart,
    Stop,
    Release,
    Remove,
}

pub struct FakeNode {
    inner: Mutex<Inner>,
    changed: watch::Sender<u64>,
    /// Duration of each operation: half before its effect, half after.
    slowness: Duration,
    /// Address of each task on its node for the routing mesh.
    mesh: Option<IpAddr>,
}

#[derive(Default)]
struct Inner {
    tasks: BTreeMap<TaskId, FakeTask>,
    started: BTreeMap<TaskId, u32>,
    failures: BTreeMap<(TaskId, Op), VecDeque<ExecutorError>>,
    log: Vec<(TaskId, Op)>,
    busy: BTreeSet<TaskId>,
    overlaps: u32,
    writers: Vec<Writer>,
    closed: BTreeSet<(TaskId, u16)>,
    first_health: BTreeMap<TaskId, HealthStatus>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct FakeTask {
    pub sandbox: bool,
    pub containers: Containers,
}

impl FakeNode {
    /// Each operation takes the time `slowness`.
    pub fn new(slowness: Duration) -> Arc<Self> {
        Self::with_mesh(slowness, None)
    }

    /// As [`Self::new`], with an address for the routing mesh that all tasks report.
    pub fn with_mesh(slowness: Duration, mesh: Option<IpAddr>) -> Arc<Self> {
        Arc::new(Self { inner: Mutex::default(), changed: watch::Sender::new(0), slowness, mesh })
    }

    fn running(&self, task: TaskId) -> Running {
        let pid = u32::try_from(task.0 % PIDS).expect("it is below the limit");
        Running { pid, mesh: self.mesh, ..Running::default() }
    }

    fn containers(&self, unit: &TaskUnit) -> Containers {
        let inner = self.inner();
        let id = unit.task.id;
        let restarts = inner.started.get(&id).map_or(0, |starts| starts - 1);
        let containers = vec![PodContainerStatus { restarts, ..PodContainerStatus::default() }];
        let has_status = unit.spec.task.restarts_in_place || PodDetails::of_task(&unit.spec.task).is_some();
        let pod = has_status.then_some(PodStatus { phase: TaskPhase::Ready, containers });
        match inner.tasks.get(&id).map_or(Containers::Absent, |task| task.containers.clone()) {
            Containers::Running(running) if pod.is_some() => Containers::Running(Running { pod, ..running }),
            Containers::Ended(exit) if pod.is_some() => Containers::Ended(Exit { pod, ..exit }),
            other => other,
        }
    }

    /// The next operations of this kind on the task fail with `errors`, one after the other.
    pub fn fail(&self, task: u128, op: Op, errors: impl IntoIterator<Item = ExecutorError>) {
        self.inner().failures.entry((TaskId(task), op)).or_default().extend(errors);
    }

    /// The running containers of the task end by themselves.
    pub fn end(&self, task: TaskId, exit: Exit) {
        if let Some(task) = self.inner().tasks.get_mut(&task)
            && matches!(task.containers, Containers::Running(_))
        {
            task.containers = Containers::Ended(exit);
        }
        self.changed.send_modify(|n| *n += 1);
    }

    /// The task has this health after each restart.
    pub fn start_with_health(&self, task: TaskId, health: HealthStatus) {
        self.inner().first_health.insert(task, health);
    }

    /// The health of the task's running containers changes.
    pub fn set_health(&self, task: TaskId, health: HealthStatus) {
        if let Some(FakeTask { containers: Containers::Running(running), .. }) = self.inner().tasks.get_mut(&task) {
            running.health = Some(health);
        }
        self.changed.send_modify(|n| *n += 1);
    }

    /// All ports accept connections until they are closed.
    pub fn set_closed(&self, task: TaskId, port: u16, is_closed: bool) {
        let closed = &mut self.inner().closed;
        _ = if is_closed { closed.insert((task, port)) } else { closed.remove(&(task, port)) };
    }

    pub fn set_writers(&self, writers: Vec<Writer>) {
        self.inner().writers = writers;
    }

    /// Another client removes all containers of the task.
    pub fn lose(&self, task: TaskId) {
        self.inner().tasks.remove(&task);
        self.changed.send_modify(|n| *n += 1);
    }

    pub fn task(&self, task: u128) -> Option<FakeTask> {
        self.inner().tasks.get(&TaskId(task)).cloned()
    }

    pub fn is_running(&self, task: u128) -> bool {
        matches!(self.task(task), Some(FakeTask { containers: Containers::Running(_), .. }))
    }

    pub fn log(&self, task: u128) -> Vec<Op> {
        self.inner().log.iter().filter(|(id, _)| *id == TaskId(task)).map(|(_, op)| *op).collect()
    }

    /// Number of starts of each task's containers.
    pub fn starts(&self) -> BTreeMap<TaskId, u32> {
        self.inner().started.clone()
    }

    /// How often two operations on one task overlapped.
    pub fn overlaps(&self) -> u32 {
        self.inner().overlaps
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    async fn run<T>(&self, task: TaskId, op: Op, effect: impl FnOnce(&mut Inner) -> T) -> Result<T, ExecutorError> {
        let _busy = Busy::new(self, task);
        self.inner().log.push((task, op));
        tokio::time::sleep(self.slowness / 2).await;
        if let Some(error) = self.inner().failures.get_mut(&(task, op)).and_then(VecDeque::pop_front) {
            return Err(error);
        }
        let result = effect(&mut self.inner());
        self.changed.send_modify(|n| *n += 1);
        tokio::time::sleep(self.slowness / 2).await;
        Ok(result)
    }
}

/// Exists while an operation on the task runs.
struct Busy<'a>(&'a FakeNode, TaskId);

impl<'a> Busy<'a> {
    fn new(node: &'a FakeNode, task: TaskId) -> Self {
        let mut inner = node.inner();
        if !inner.busy.insert(task) {
            inner.overlaps += 1;
        }
        Self(node, task)
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.inner().busy.remove(&self.1);
    }
}

fn gone() -> ExecutorError {
    ExecutorError::temporary("no such container".into())
}

#[async_trait]
impl Executor for FakeNode {
    async fn tasks(&self) -> Result<Vec<TaskId>, ExecutorError> {
        Ok(self.inner().tasks.keys().copied().collect())
    }

    async fn observe(&self, unit: &TaskUnit) -> Result<Containers, ExecutorError> {
        Ok(self.containers(unit))
    }

    async fn prepare(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let id = unit.task.id;
        self.run(id, Op::Prepare, |inner| {
            inner.tasks.entry(id).or_insert(FakeTask { sandbox: true, containers: Containers::Absent }).sandbox = true;
        })
        .await
    }

    async fn fetch_image(&self, _: &TaskImage) -> Result<(), ExecutorError> {
        Ok(())
    }

    fn other_writers(&self, _: &TaskUnit) -> Vec<Writer> {
        self.inner().writers.clone()
    }

    async fn create(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let id = unit.task.id;
        self.run(id, Op::Create, |inner| {
            let task = inner.tasks.get_mut(&id).filter(|task| task.sandbox).ok_or_else(gone)?;
            if task.containers == Containers::Absent {
                task.containers = Containers::Created;
            }
            Ok(())
        })
        .await?
    }

    async fn start(&self, unit: &TaskUnit) -> Result<Running, ExecutorError> {
        let id = unit.task.id;
        self.run(id, Op::Start, |inner| {
            let task = inner.tasks.get_mut(&id).filter(|task| task.sandbox).ok_or_else(gone)?;
            match &task.containers {
                Containers::Absent => return Err(gone()),
                Containers::Created => {
                    task.containers = Containers::Running(self.running(id));
                    *inner.started.entry(id).or_default() += 1;
                }
                Containers::Running(_) => {}
                Containers::Ended(_) => return Err(ExecutorError::permanent("it has ended".into())),
            }
            Ok(self.running(id))
        })
        .await?
    }

    async fn wait(&self, unit: &TaskUnit, seen: Seen) -> Result<Containers, ExecutorError> {
        let mut changes = self.changed.subscribe();
        loop {
            match self.containers(unit) {
                Containers::Running(running) if running.seen() == seen => {}
                found @ (Containers::Running(_) | Containers::Ended(_)) => return Ok(found),
                _ => return Err(gone()),
            }
            changes.changed().await.expect("self holds the sender");
        }
    }

    async fn restart(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let id = unit.task.id;
        self.run(id, Op::Restart, |inner| {
            let running = Running { health: inner.first_health.get(&id).copied(), ..self.running(id) };
            inner.tasks.get_mut(&id).ok_or_else(gone)?.containers = Containers::Running(running);
            *inner.started.entry(id).or_default() += 1;
            Ok(())
        })
        .await?
    }

    async fn accepts(&self, task: TaskId, port: u16) -> bool {
        !self.inner().closed.contains(&(task, port))
    }

    async fn stop(&self, unit: &TaskUnit) -> Result<Exit, ExecutorError> {
        let id = unit.task.id;
        self.run(id, Op::Stop, |inner| match inner.tasks.get_mut(&id) {
            Some(FakeTask { containers: Containers::Ended(exit), .. }) => Ok(exit.clone()),
            Some(task) => {
                let unhealthy =
                    matches!(&task.containers, Containers::Running(r) if r.health == Some(HealthStatus::Unhealthy));
                let exit = Exit { code: 137, unhealthy, ..Exit::default() };
                task.containers = Containers::Ended(exit.clone());
                Ok(exit)
            }
            None => Err(gone()),
        })
        .await?
    }

    async fn release(&self, task: TaskId) -> Result<(), ExecutorError> {
        self.run(task, Op::Release, |inner| {
            if let Some(task) = inner.tasks.get_mut(&task) {
                task.sandbox = false;
            }
        })
        .await
    }

    async fn remove(&self, task: TaskId) -> Result<(), ExecutorError> {
        self.run(task, Op::Remove, |inner| {
            inner.tasks.remove(&task);
        })
        .await
    }

    async fn collect(&self, _: &[TaskUnit]) -> Result<(), ExecutorError> {
        Ok(())
    }
}
