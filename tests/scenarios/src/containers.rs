//! The containers of one machine: the agent's fake node, in which the scenario's programs run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_agent::executor::fake::FakeNode;
use skep_agent::executor::{Cause, Containers, Executor, ExecutorError, Exit, Running, Seen, TaskUnit};
use skep_control::RemoteError;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::awaited_ports::Page;
use skep_proto::model::container::{Healthcheck, MountKind};
use skep_proto::model::stack::storage::SLOT;
use skep_proto::model::status::Reason;
use skep_proto::model::transfer::TaskImage;
use skep_proto::model::{ContainerId, HealthStatus, NodeId, TaskId};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::program::{Program, Programs};

/// How long each operation on a container takes.
const OPERATION: Duration = Duration::from_millis(20);
/// Docker's defaults for a health check.
const INTERVAL: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_secs(5);
const RETRIES: u32 = 3;

pub struct Engine {
    own: Weak<Self>,
    id: NodeId,
    node: Arc<FakeNode>,
    cluster: Arc<Cluster>,
    programs: Arc<Mutex<Programs>>,
    runs: Mutex<BTreeMap<TaskId, Run>>,
    /// For each volume, the images of the containers that have started with the right to write to it, and
    /// the rows that they have written.
    pub volumes: Mutex<BTreeMap<String, Vec<String>>>,
}

/// A program that runs.
struct Run {
    unit: TaskUnit,
    program: Program,
    /// The task in whose network namespace it is.
    network: TaskId,
    process: JoinHandle<()>,
    began: Instant,
}

impl Engine {
    pub fn new(id: NodeId, cluster: Arc<Cluster>, programs: Arc<Mutex<Programs>>) -> Arc<Self> {
        let node = FakeNode::new(OPERATION);
        let runs = Mutex::default();
        let volumes = Mutex::default();
        Arc::new_cyclic(|own| Self { own: own.clone(), id, node, cluster, programs, runs, volumes })
    }

    /// Ends the programs of a service, or all, as an event from outside would.
    pub fn end_all(&self, service: Option<&str>, code: i32, cause: Cause) -> usize {
        let mut units = self.running();
        units.retain(|unit| service.is_none_or(|service| unit.spec.service_name == service));
        units.iter().for_each(|unit| self.end(unit, Exit { code, cause: Some(cause), ..Exit::default() }));
        units.len()
    }

    pub fn running(&self) -> Vec<TaskUnit> {
        self.runs.lock().values().map(|run| run.unit.clone()).collect()
    }

    /// Has each container of a service add a row to its writable volumes. Returns the number of containers.
    pub fn write(&self, service: &str, row: &str) -> usize {
        let mut units = self.running();
        units.retain(|unit| unit.spec.service_name == service);
        for (name, _) in units.iter().flat_map(volumes_of).filter(|(_, writes)| *writes) {
            self.volumes.lock().entry(name).or_default().push(row.to_owned());
        }
        units.len()
    }

    /// All that the volumes of a container hold.
    pub fn content(&self, unit: &TaskUnit) -> Vec<String> {
        let volumes = self.volumes.lock();
        volumes_of(unit).filter_map(|(name, _)| volumes.get(&name)).flatten().cloned().collect()
    }

    pub fn uses(&self, volume: &str) -> bool {
        self.runs.lock().values().any(|run| volumes_of(&run.unit).any(|(name, _)| name == volume))
    }

    pub fn remove_volume(&self, name: &str) -> Result<(), RemoteError> {
        if self.uses(name) {
            return Err(RemoteError::Refused(format!("remove {name}: volume is in use")));
        }
        self.volumes.lock().remove(name);
        let names = self.volumes.lock().keys().cloned().collect();
        self.cluster.change(|world| world.update_node(self.id, |node| node.description.local_volumes = names));
        Ok(())
    }

    /// The open ports in the network namespace of each running container.
    pub fn listening(&self) -> BTreeMap<String, BTreeSet<u16>> {
        let tasks: Vec<_> = self.runs.lock().keys().copied().collect();
        tasks.into_iter().map(|task| (ContainerId::of_task(task, 0).to_string(), self.ports(task))).collect()
    }

    /// The routes of those pages that its containers answer without an error.
    pub fn answered(&self, pages: &BTreeMap<String, Vec<Page>>) -> BTreeMap<String, BTreeSet<String>> {
        let tasks: Vec<_> = self.runs.lock().keys().copied().collect();
        let of_task = |task| {
            let (id, pages) = pages.get_key_value(&ContainerId::of_task(task, 0).to_string())?;
            let good = pages.iter().filter(|page| self.status(task, page).is_some_and(|status| status < 500));
            Some((id.clone(), good.map(|page| page.route.clone()).collect()))
        };
        tasks.into_iter().filter_map(of_task).collect()
    }

    fn status(&self, task: TaskId, page: &Page) -> Option<u16> {
        self.ports(task).get(&page.port)?;
        let runs = self.runs.lock();
        let Run { program, began, .. } = runs.get(&task)?;
        program.answers.iter().rfind(|(_, after)| began.elapsed() >= *after).map(|(status, _)| *status)
    }

    fn ports(&self, task: TaskId) -> BTreeSet<u16> {
        let runs = self.runs.lock();
        let journal = self.cluster.journal.lock();
        let network = runs.get(&task).map(|run| run.network);
        let open = runs.iter().filter(|(id, run)| Some(run.network) == network && journal.is_open(**id));
        open.filter_map(|(_, run)| run.program.listens.map(|(port, _)| port)).collect()
    }

    fn program(&self, unit: &TaskUnit) -> Program {
        self.programs.lock().of(&unit.spec.task.containers[0])
    }

    /// The newest running task of the service whose network the task joins.
    fn network_of(&self, unit: &TaskUnit) -> Option<TaskId> {
        let Some(owner) = unit.spec.task.shared_network() else { return Some(unit.task.id) };
        let runs = self.runs.lock();
        let units = runs.values().map(|run| &run.unit).filter(|other| other.spec.service_name == owner);
        units.max_by_key(|other| other.task.spec.version).map(|other| other.task.id)
    }

    fn note(&self, unit: &TaskUnit, what: &str) {
        let service = &unit.spec.service_name;
        let image = &unit.spec.task.containers[0].image;
        let slot = if unit.task.slot > 1 { format!(".{}", unit.task.slot) } else { String::new() };
        let step = if skep_proto::model::pre_deploy::is_step(unit.task.spec.version) { " pre-deploy" } else { "" };
        let text = format!("{service}{slot}{step} ({image}) {what}");
        self.cluster.journal.lock().add(self.cluster.now(), unit.task.id, service, text);
    }

    fn launch(&self, unit: &TaskUnit) {
        let id = unit.task.id;
        let program = self.program(unit);
        let Some(own) = self.own.upgrade() else { return };
        let network = self.network_of(unit).unwrap_or(id);
        if check_of(unit).is_some() {
            self.node.set_health(id, HealthStatus::Starting);
        }
        let process = tokio::spawn(own.run(unit.clone(), program.clone()));
        self.runs.lock().insert(id, Run { unit: unit.clone(), program, network, process, began: Instant::now() });
    }

    async fn run(self: Arc<Self>, unit: TaskUnit, program: Program) {
        let listen = async {
            if let Some((_, after)) = program.listens {
                sleep(after).await;
                self.cluster.journal.lock().open(unit.task.id, &unit.spec.service_name);
            }
            if let Some(service) = &program.needs {
                sleep(Duration::from_secs(1)).await;
                let stack = unit.spec.service_labels.get(STACK_LABEL).cloned().unwrap_or_default();
                if !self.cluster.journal.lock().listens(&format!("{stack}_{service}")) {
                    self.exit(&unit, 1);
                }
            }
        };
        let exit = async {
            if let Some((code, after)) = program.exits {
                sleep(after).await;
                self.exit(&unit, code);
            }
        };
        let check = async {
            if let Some(check) = check_of(&unit) {
                self.check(unit.task.id, check, &program).await;
            }
        };
        futures_util::future::join3(listen, exit, check).await;
    }

    /// As Docker: failures in the start period do not count, and the first success ends that period.
    async fn check(&self, task: TaskId, check: &Healthcheck, program: &Program) {
        let or = |time: Duration, default| if time.is_zero() { default } else { time };
        let began = Instant::now();
        let mut failures = 0;
        let mut was_healthy = false;
        while !was_healthy || program.healthy.end != Duration::MAX {
            let is_starting = !was_healthy && began.elapsed() < check.start_period;
            sleep(if is_starting { or(check.start_interval, START_INTERVAL) } else { or(check.interval, INTERVAL) })
                .await;
            if program.healthy.contains(&began.elapsed()) {
                failures = 0;
                was_healthy = true;
                self.node.set_health(task, HealthStatus::Healthy);
            } else if !is_starting {
                failures += 1;
                if failures == if check.retries == 0 { RETRIES } else { check.retries } {
                    self.node.set_health(task, HealthStatus::Unhealthy);
                }
            }
        }
    }

    fn exit(&self, unit: &TaskUnit, code: i32) {
        self.note(unit, &format!("exits with {code}"));
        self.end(unit, Exit { code, cause: Some(Cause::Exited), ..Exit::default() });
    }

    fn end(&self, unit: &TaskUnit, exit: Exit) {
        self.kill(unit.task.id);
        self.node.end(unit.task.id, exit);
    }

    fn kill(&self, task: TaskId) {
        self.runs.lock().remove(&task).into_iter().for_each(|run| run.process.abort());
        self.cluster.journal.lock().close(task);
    }
}

fn check_of(unit: &TaskUnit) -> Option<&Healthcheck> {
    unit.spec.task.containers[0].healthcheck.as_ref().filter(|check| check.test.len() > 1)
}

/// The named volumes of a task, and whether it can write to them.
fn volumes_of(unit: &TaskUnit) -> impl Iterator<Item = (String, bool)> {
    let mounts = unit.spec.task.containers[0].mounts.iter();
    let volumes = mounts.filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty());
    volumes.map(|mount| (mount.source.replace(SLOT, &unit.task.slot.to_string()), !mount.read_only))
}

#[async_trait]
impl Executor for Engine {
    async fn tasks(&self) -> Result<Vec<TaskId>, ExecutorError> {
        self.node.tasks().await
    }

    async fn observe(&self, unit: &TaskUnit) -> Result<Containers, ExecutorError> {
        self.node.observe(unit).await
    }

    async fn prepare(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let program = self.program(unit);
        if program.is_missing {
            return Err(ExecutorError::permanent(format!("No such image: {}", unit.spec.task.containers[0].image)));
        }
        sleep(program.pull_time).await;
        self.node.prepare(unit).await
    }

    async fn fetch_image(&self, image: &TaskImage) -> Result<(), ExecutorError> {
        self.node.fetch_image(image).await
    }

    async fn awaited(&self, unit: &TaskUnit) -> Option<Reason> {
        self.network_of(unit).is_none().then(|| Reason::other("waiting for the task whose network it shares"))
    }

    async fn create(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let names = {
            let mut volumes = self.volumes.lock();
            let known = volumes.len();
            volumes_of(unit).for_each(|(name, _)| _ = volumes.entry(name).or_default());
            (volumes.len() > known).then(|| volumes.keys().cloned().collect())
        };
        if let Some(names) = names {
            self.cluster.change(|world| world.update_node(self.id, |node| node.description.local_volumes = names));
        }
        self.node.create(unit).await
    }

    async fn start(&self, unit: &TaskUnit) -> Result<Running, ExecutorError> {
        let running = self.node.start(unit).await?;
        for (name, _) in volumes_of(unit).filter(|(_, writes)| *writes) {
            self.volumes.lock().entry(name).or_default().push(unit.spec.task.containers[0].image.clone());
        }
        self.note(unit, "starts");
        self.launch(unit);
        Ok(Running { health: check_of(unit).map(|_| HealthStatus::Starting), ..running })
    }

    async fn restart(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        self.node.restart(unit).await?;
        self.note(unit, "restarts");
        self.launch(unit);
        Ok(())
    }

    async fn wait(&self, unit: &TaskUnit, seen: Seen) -> Result<Containers, ExecutorError> {
        self.node.wait(unit, seen).await
    }

    async fn accepts(&self, task: TaskId, port: u16) -> bool {
        self.ports(task).contains(&port)
    }

    async fn answer(&self, task: TaskId, page: &Page) -> Option<u16> {
        self.status(task, page)
    }

    async fn stop(&self, unit: &TaskUnit) -> Result<Exit, ExecutorError> {
        if self.node.is_running(unit.task.id.0) {
            sleep(self.program(unit).stop_time).await;
            self.note(unit, "stops");
        }
        self.kill(unit.task.id);
        self.node.stop(unit).await
    }

    /// The containers in its network namespace end with it.
    async fn release(&self, task: TaskId) -> Result<(), ExecutorError> {
        let joined: Vec<_> =
            self.runs.lock().values().filter(|run| run.network == task).map(|run| run.unit.clone()).collect();
        for unit in joined {
            self.note(&unit, "loses its network");
            self.end(&unit, Exit { code: 143, is_interrupted: true, ..Exit::default() });
        }
        self.node.release(task).await
    }

    async fn remove(&self, task: TaskId) -> Result<(), ExecutorError> {
        self.kill(task);
        self.release(task).await?;
        self.node.remove(task).await
    }

    async fn collect(&self, keep: &[TaskUnit]) -> Result<(), ExecutorError> {
        self.node.collect(keep).await
    }
}
