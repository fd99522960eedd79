//! Runs tasks on this node: [`NodeExecutor`] implements [`Executor`] with the [`Runner`].
//!
//! What is made is named after the task, so that each operation finds what an earlier one, or an earlier process, left.

mod docker_socket;
mod errors;
mod files;
mod history;
mod images;
mod in_place;
mod interruption;
mod lifecycle;
mod listening;
mod plan;
mod pod;
mod pod_files;
mod pod_variables;
mod resources;
mod restart;
mod scratch;
mod sent_files;
mod takeover;
mod task_network;
mod termination;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::try_join_all;
use parking_lot::{Mutex, MutexGuard};
use skep_engine::containers::{ContainerFile, Intent};
use skep_engine::images::{ImagePeers, ImageRef};
use skep_proto::model::engine::Container;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::status::Reason;
use skep_proto::model::transfer::TaskImage;
use skep_proto::model::{ContainerId, ContainerSpec, NodeDescription, NodeId, TaskId, TaskStatus};
use tokio::sync::Semaphore;

use self::pod::watchers::Watchers;
use skep_proto::chain;

use crate::executor::files::Files;
use crate::executor::{Cause, Containers, Executor, ExecutorError, Exit, Running, Seen, TaskUnit};
use skep_runner::{Connection, Owner, RunError, Runner};

/// What the executor works with.
pub struct ExecutorParts {
    pub runner: Runner,
    /// Other nodes that may have a task's image.
    pub peers: Arc<dyn ImagePeers>,
    pub node: NodeId,
    /// For templates.
    pub description: NodeDescription,
    /// Secrets and configs of the node's tasks.
    pub files: Files,
    /// The daemon's root directory, whose disk must not fill.
    pub root: PathBuf,
    /// The socket that tasks get in place of Docker's, if the node lacks that.
    pub api_socket: PathBuf,
    /// The same, with the containers of applied services on other nodes.
    pub cluster_socket: PathBuf,
    /// Docker's path leads to this daemon.
    pub serves_docker_socket: bool,
    /// Containers of tasks that are created or started at a time.
    pub parallel_starts: usize,
    /// Named generic resources of the node, as (kind, name).
    pub named_resources: Vec<(String, String)>,
}

/// Runs tasks on this node.
pub struct NodeExecutor {
    runner: Runner,
    peers: Arc<dyn ImagePeers>,
    node: NodeId,
    description: NodeDescription,
    files: Files,
    root: PathBuf,
    api_socket: PathBuf,
    cluster_socket: PathBuf,
    serves_docker_socket: bool,
    named_resources: Vec<(String, String)>,
    starts: Arc<Semaphore>,
    prepared: Mutex<BTreeMap<TaskId, Prepared>>,
    tag_checks: images::TagChecks,
    fetches: images::Fetches,
    /// One task at a time chooses among the named resources.
    choosing: tokio::sync::Mutex<()>,
    watchers: Watchers,
    restart_pauses: restart::Pauses,
    /// Pods with details that this process has seen running. After a reboot their containers are not restarted in place.
    live_pods: Mutex<BTreeSet<TaskId>>,
}

/// The result of preparing a task. It exists only in this process: another one prepares again and finds the same.
#[derive(Clone)]
struct Prepared {
    /// One for each container, which holds its layers; then those with sent files.
    images: Vec<ImageRef>,
    connection: Connection,
    /// The containers with their templates expanded, and the files for each.
    containers: Vec<(ContainerSpec, Vec<ContainerFile>)>,
}

impl NodeExecutor {
    pub fn new(parts: ExecutorParts) -> Self {
        let ExecutorParts {
            runner,
            peers,
            node,
            description,
            files,
            root,
            api_socket,
            cluster_socket,
            serves_docker_socket,
            parallel_starts,
            named_resources,
        } = parts;
        Self {
            runner,
            peers,
            node,
            description,
            files,
            root,
            api_socket,
            cluster_socket,
            serves_docker_socket,
            named_resources,
            starts: Arc::new(Semaphore::new(parallel_starts.max(1))),
            prepared: Mutex::default(),
            tag_checks: images::TagChecks::default(),
            fetches: images::Fetches::default(),
            choosing: tokio::sync::Mutex::default(),
            watchers: Watchers::default(),
            restart_pauses: restart::Pauses::default(),
            live_pods: Mutex::default(),
        }
    }

    fn prepared(&self) -> MutexGuard<'_, BTreeMap<TaskId, Prepared>> {
        // Changed by single inserts and removals.
        self.prepared.lock()
    }

    fn live_pods(&self) -> MutexGuard<'_, BTreeSet<TaskId>> {
        self.live_pods.lock()
    }

    fn prepared_of(&self, unit: &TaskUnit) -> Result<Prepared, ExecutorError> {
        let prepared = self.prepared().get(&unit.task.id).cloned();
        prepared.ok_or_else(|| ExecutorError::temporary("the task is not prepared".into()))
    }

    fn check_volumes(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let (paths, volumes): (Vec<_>, Vec<_>) =
            unit.task.recorded_volumes.iter().partition(|name| name.starts_with('/'));
        if let Some(path) = paths.into_iter().find(|path| !std::path::Path::new(path).exists()) {
            return Err(ExecutorError::Permanent(Reason::BindSourceMissing { path: path.clone() }));
        }
        let lost = volumes.into_iter().find(|name| self.runner.volumes.get(name).is_err());
        lost.map_or(Ok(()), |lost| Err(ExecutorError::Permanent(Reason::VolumeMissing { volume: lost.clone() })))
    }

    async fn connect(&self, unit: &TaskUnit) -> Result<Connection, ExecutorError> {
        // An earlier process may have made it by other assignments, which must not prevent a restart.
        if unit.spec.task.restarts_in_place
            && let Some(sandbox) = self.runner.network.sandbox(Owner::Task(unit.task.id)).await
        {
            return Ok(Connection::Sandbox(sandbox));
        }
        let mut open = Vec::new();
        for attachment in &unit.task.attachments {
            if !self.runner.network.is_internal(attachment.network).await.map_err(RunError::from)? {
                open.push(attachment.network);
            }
        }
        let mut connection = plan::connection(unit, self.node, |network| !open.contains(&network))?;
        if let Connection::Sandbox(request) = &mut connection {
            request.join(self.joined_bridges(unit));
        }
        let connection = self.runner.connect(connection).await.map_err(RunError::from)?;
        Ok(if unit.spec.task.has_host_relay() { Connection::Host } else { connection })
    }

    /// The containers of a task that exist, with those that its spec no longer names.
    fn containers_of(&self, task: TaskId) -> Vec<Container> {
        self.runner.containers.select(|config| Owner::of(config) == Owner::Task(task))
    }
}

#[async_trait]
impl Executor for NodeExecutor {
    async fn usage(&self, tasks: Vec<TaskId>) -> std::collections::BTreeMap<TaskId, super::Used> {
        let of_task = |task| self.containers_of(task).into_iter().map(move |container| (task, container.config.id));
        let mut all = std::collections::BTreeMap::<TaskId, super::Used>::new();
        for (task, used) in self.runner.containers.used_by(tasks.into_iter().flat_map(of_task).collect()).await {
            let sum = all.entry(task).or_default();
            sum.cpu += std::time::Duration::from_nanos(used.cpu);
            sum.memory += used.memory;
        }
        all
    }

    async fn tasks(&self) -> Result<Vec<TaskId>, ExecutorError> {
        let containers = self.runner.containers.list(true);
        let sandboxes = self.runner.network.sandboxes().await;
        let owners = containers.iter().map(|found| Owner::of(&found.config)).chain(sandboxes.iter().map(|s| s.owner));
        let mut tasks: Vec<TaskId> = owners
            .filter_map(|owner| match owner {
                Owner::Task(task) => Some(task),
                Owner::Container(_) => None,
            })
            .chain(scratch::tasks(&self.runner.volumes))
            .collect();
        tasks.sort_unstable();
        tasks.dedup();
        Ok(tasks)
    }

    async fn observe(&self, unit: &TaskUnit) -> Result<Containers, ExecutorError> {
        self.adopt_identity(unit);
        self.observe_and_stop(unit).await
    }

    async fn prepare(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let specs = &unit.spec.task.containers;
        if specs.is_empty() {
            return Err(ExecutorError::permanent("the task has no container".into()));
        }
        let contents = self.files.get(&files::ids(unit)).await.map_err(|id| files::missing(unit, id))?;
        let context = plan::context(unit, self.node, &self.description);
        let sent = self.files.arrived(&pod::contents::ids(unit.task.id, &unit.spec.task)).await;
        let mut expanded = self.expanded(unit, &sent)?;
        let mut held = Vec::new();
        // A container that has run holds its image and has its sent files, so it needs no registry and no other node.
        let new = if self.is_restartable(unit) { 0 } else { specs.len() };
        for spec in expanded.iter_mut().take(new) {
            sent_files::place_copies(spec, self.node).await;
            held.extend(self.fetch_sent_files(unit, spec).await?);
        }
        for pod in expanded.iter().filter_map(PodDetails::of) {
            pod.folders.iter().try_for_each(|folder| pod_files::sources(unit, &sent).tree(pod, folder).map(drop))?;
        }
        self.check_first_variables(unit)?;
        let containers = expanded
            .into_iter()
            .map(|spec| files::of_container(&spec, &context, &contents).map(|files| (spec, files)))
            .collect::<Result<_, _>>()?;
        let mut images = try_join_all(specs.iter().take(new).map(|spec| self.resolve_image(spec.into()))).await?;
        images.append(&mut held);
        self.mark_images(unit).await;
        let connection = match unit.spec.task.connects_at_start() {
            // The managers name the recorded volumes only until the task is ready.
            true => self.check_volumes(unit).map(|()| Connection::None)?,
            false => self.connect(unit).await?,
        };
        self.prepared().insert(unit.task.id, Prepared { images, connection, containers });
        Ok(())
    }

    async fn fetch_image(&self, image: &TaskImage) -> Result<(), ExecutorError> {
        self.resolve_image(image.clone()).await.map(drop)
    }

    async fn awaited(&self, unit: &TaskUnit) -> Option<Reason> {
        self.awaited_network(unit).await.or_else(|| self.awaited_predecessor(unit))
    }

    fn other_writers(&self, unit: &TaskUnit) -> Vec<super::Writer> {
        self.writers_beside(unit)
    }

    async fn create(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        self.check_volumes(unit)?;
        self.copy_volumes(unit).await?;
        self.connect_at_start(unit).await?;
        let prepared = self.prepared_of(unit)?;
        let _permit = self.starts.acquire().await.map_err(|_| RunError::Stopping)?;
        for index in 0..unit.spec.task.containers.len() {
            self.create_container(unit, &prepared, index).await?;
            // Before anything starts, so that the task is rejected and no restart is counted.
            self.refuse_root(unit, index)?;
        }
        Ok(())
    }

    async fn start(&self, unit: &TaskUnit) -> Result<Running, ExecutorError> {
        // Another process may have created the containers.
        self.connect_at_start(unit).await?;
        if unit.spec.task.restarts_in_place {
            self.runner.containers.change_intent(unit.container_id(0), |_| Some(Intent::Policy));
        }
        self.start_next(unit).await.map_err(|error| match self.has_lost_network(unit) {
            // The next observation finds the task interrupted.
            true => ExecutorError::Temporary(error.into_reason()),
            false => error,
        })?;
        match self.task_state(unit).await {
            Containers::Running(running) => Ok(running),
            // A ConfigMap or Secret was deleted after the task was prepared.
            Containers::Created => {
                self.check_first_variables(unit)?;
                Err(ExecutorError::temporary("no container of the task could be started".into()))
            }
            // It ran and has ended meanwhile: `wait` returns how.
            Containers::Absent | Containers::Ended(_) => Ok(self.sandbox_state(unit.task.id).await),
        }
    }

    async fn wait(&self, unit: &TaskUnit, seen: Seen) -> Result<Containers, ExecutorError> {
        self.wait_for_change(unit, seen).await
    }

    async fn restart(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        self.restart_in_place(unit).await
    }

    async fn wait_for_request(&self, unit: &TaskUnit, seen: Cause) {
        self.wait_for_other_intent(unit, seen).await;
    }

    async fn accepts(&self, task: TaskId, port: u16) -> bool {
        let Some(sandbox) = self.runner.network.sandbox(self.owner_of_network(task)).await else { return false };
        // No route can lead to a task without this address.
        let Some(address) = sandbox.mesh_address() else { return true };
        let pid = self.containers_of(task).iter().map(|container| container.state.pid).max().unwrap_or_default();
        listening::accepts(Some(&sandbox.netns), pid, (address, port).into()).await
    }

    async fn answer(&self, task: TaskId, page: &skep_proto::model::awaited_ports::Page) -> Option<u16> {
        let sandbox = self.runner.network.sandbox(self.owner_of_network(task)).await?;
        skep_runner::page::status(&sandbox.netns, sandbox.mesh_address()?, page, listening::PAGE_TIMEOUT).await
    }

    async fn stop(&self, unit: &TaskUnit) -> Result<Exit, ExecutorError> {
        let exit = self.stop_all(unit).await?;
        self.undo_files_of_step(unit).await;
        Ok(exit)
    }

    async fn record_failure(&self, unit: &TaskUnit, status: &TaskStatus) {
        self.undo_files_of_step(unit).await;
        self.record_end(unit, status).await;
    }

    async fn release(&self, task: TaskId) -> Result<(), ExecutorError> {
        self.runner.containers.change_intent(ContainerId::of_task(task, 0), |_| None);
        self.runner.containers.retire_namesakes(ContainerId::of_task(task, 0));
        self.prepared().remove(&task);
        self.live_pods().remove(&task);
        self.watchers.forget_task(task);
        let owner = Owner::Task(task);
        let _lock = self.runner.lock(owner).await;
        self.runner.release(owner, &self.containers_of(task)).await.map_err(RunError::from)?;
        Ok(scratch::remove(&self.runner.volumes, task).await?)
    }

    async fn remove(&self, task: TaskId) -> Result<(), ExecutorError> {
        self.prepared().remove(&task);
        self.live_pods().remove(&task);
        self.watchers.forget_task(task);
        let owner = Owner::Task(task);
        // A start in progress ends first.
        let _lock = self.runner.lock(owner).await;
        let containers = self.containers_of(task);
        self.restart_pauses.forget(containers.iter().map(|container| container.config.id));
        for container in &containers {
            let removed = self.runner.remove(container).await;
            removed.map_err(|error| ExecutorError::temporary(chain(&error)))?;
        }
        self.runner.release(owner, &[]).await.map_err(RunError::from)?;
        Ok(scratch::remove(&self.runner.volumes, task).await?)
    }

    async fn collect(&self, _keep: &[TaskUnit]) -> Result<(), ExecutorError> {
        self.collect_trees().await;
        // Images of containers and prepared tasks are held by leases.
        self.collect_images().await
    }
}
