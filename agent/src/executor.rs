//! The operations on one task: the border between the decisions of the agent and the work on the node.
//!
//! Every operation can be repeated after a success, a failure, or a restart of the process: it brings the node to the
//! named state and finds out by itself what is left to do. Operations on one task never overlap; those on different
//! tasks do.

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use skep_proto::labels::{NODE_ID_LABEL, SERVICE_ID_LABEL, TASK_ID_LABEL};
use skep_proto::model::compose::ComposeService;
use skep_proto::model::service::PortConfig;
use skep_proto::model::session::{AssignedSpec, AssignedTask};
use skep_proto::model::status::{PodStatus, Reason};
use skep_proto::model::transfer::TaskImage;
use skep_proto::model::{ContainerId, HealthStatus, Labels, NodeId, TaskId, TaskStatus};

pub mod fake;
pub mod files;
pub mod node;

/// A task with its spec.
#[derive(Debug, Clone, PartialEq)]
pub struct TaskUnit {
    pub task: AssignedTask,
    pub spec: Arc<AssignedSpec>,
}

impl TaskUnit {
    /// Name of the task and its first container, in Swarm's form: `SERVICE.SLOT.TASKID`, for a global service
    /// `SERVICE.NODEID.TASKID`.
    pub fn name(&self, node: NodeId) -> String {
        let service = &self.spec.service_name;
        match self.task.slot {
            0 => format!("{service}.{node}.{}", self.task.id),
            slot => format!("{service}.{slot}.{}", self.task.id),
        }
    }

    pub fn container_id(&self, index: usize) -> ContainerId {
        ContainerId::of_task(self.task.id, index)
    }

    /// Whether it is the task of `skep service run` with input or a terminal.
    pub fn is_interactive(&self) -> bool {
        self.spec.service_labels.contains_key(skep_proto::labels::RUN_OF_LABEL)
            && self.spec.task.containers.first().is_some_and(|first| first.open_stdin || first.tty)
    }

    pub fn compose_service(&self) -> Option<ComposeService<'_>> {
        ComposeService::of_task(&self.spec.service_name, &self.spec.service_labels, &self.spec.task)
    }

    /// The labels that Docker adds to a task's container. They replace labels of the spec.
    pub fn swarm_labels(&self, node: NodeId) -> Labels {
        [
            (NODE_ID_LABEL, node.to_string()),
            (SERVICE_ID_LABEL, self.task.spec.service.to_string()),
            ("com.docker.swarm.service.name", self.spec.service_name.clone()),
            ("com.docker.swarm.task", String::new()),
            (TASK_ID_LABEL, self.task.id.to_string()),
            ("com.docker.swarm.task.name", self.name(node)),
        ]
        .map(|(key, value)| (key.to_owned(), value))
        .into()
    }
}

/// The observed state of a task's containers as a whole. They run from the start of the first one, and have ended when
/// the end of one of them ends the task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Containers {
    Absent,
    /// They exist and were never started.
    Created,
    Running(Running),
    /// They ran or could not be started, and are started again only with an [`Exit::cause`].
    Ended(Exit),
}

/// The state of running containers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Running {
    /// Pid of the first container's init, in the node's pid namespace.
    pub pid: u32,
    /// Address on the task link, where the routing mesh reaches the task.
    pub mesh: Option<IpAddr>,
    /// Ports published in host mode, with their numbers on the node.
    pub host_ports: Vec<PortConfig>,
    /// The worst health among the containers that have a health check or probes. It is [`HealthStatus::Starting`] while
    /// containers are still to be started.
    pub health: Option<HealthStatus>,
    /// A readiness probe fails: the task must get no new connections.
    pub unready: bool,
    /// Some containers start later. This process must have prepared the task by then.
    pub unfinished: bool,
    /// Why a container whose turn has come cannot start.
    pub awaited: Option<Reason>,
    /// Only for a pod with details, or a task that restarts in place.
    pub pod: Option<PodStatus>,
}

impl Running {
    /// The part whose changes [`Executor::wait`] returns.
    pub fn seen(&self) -> Seen {
        Seen { health: self.health, unready: self.unready, pod: self.pod.clone(), awaited: self.awaited.clone() }
    }
}

/// The part of [`Running`] that changes while the containers run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Seen {
    pub pod: Option<PodStatus>,
    /// See [`Running::health`].
    pub health: Option<HealthStatus>,
    /// See [`Running::unready`].
    pub unready: bool,
    pub awaited: Option<Reason>,
}

/// How containers ended.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Exit {
    /// Exit code of the container that ended first; signal + 128 when one killed it.
    pub code: i32,
    /// A reason beside the exit code, for people (`out of memory`, `shim died`); empty without one.
    pub error: String,
    /// It was unhealthy before it ended.
    pub unhealthy: bool,
    pub is_out_of_memory: bool,
    /// It was stopped for a cause outside of the task, so that it has neither completed nor failed.
    pub is_interrupted: bool,
    /// `None` unless the container can be restarted in place.
    pub cause: Option<Cause>,
    /// As [`Running::pod`].
    pub pod: Option<PodStatus>,
}

/// Why the container of a task that restarts in place does not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Its program has ended.
    Exited,
    /// Its machine went down.
    Reboot,
    /// A client has stopped it.
    Stopped,
    /// A client waits for its start.
    StartRequested,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Used {
    /// Since the start.
    pub cpu: std::time::Duration,
    /// Bytes, without the file cache that the kernel can drop.
    pub memory: u64,
}

/// A running container that writes to the storage of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Writer {
    /// `None` for one that Compose has started.
    pub task: Option<TaskId>,
    pub name: String,
    pub source: skep_proto::model::mount_source::MountSource,
}

/// Runs tasks on the node.
#[async_trait]
pub trait Executor: Send + Sync + 'static {
    /// Every task that has containers, a sandbox or volumes on this node.
    async fn tasks(&self) -> Result<Vec<TaskId>, ExecutorError>;

    /// What the running containers of these tasks use.
    async fn usage(&self, _tasks: Vec<TaskId>) -> std::collections::BTreeMap<TaskId, Used> {
        Default::default()
    }

    /// The state of a task's containers. Running ones are adopted: a later [`Self::wait`] returns their end.
    async fn observe(&self, unit: &TaskUnit) -> Result<Containers, ExecutorError>;

    /// Prepares what the task needs before its containers can be created: images, sandbox, secrets.
    ///
    /// # Cancel safety
    /// Safe.
    async fn prepare(&self, unit: &TaskUnit) -> Result<(), ExecutorError>;

    /// Gets an image for a task that will come.
    ///
    /// # Cancel safety
    /// Safe.
    async fn fetch_image(&self, image: &TaskImage) -> Result<(), ExecutorError>;

    /// What a task that connects at its start must still wait for; `None` if it can be created.
    async fn awaited(&self, _unit: &TaskUnit) -> Option<Reason> {
        None
    }

    /// Those of the stack's other services, and of a Compose project with its name. The task's containers exist.
    fn other_writers(&self, _unit: &TaskUnit) -> Vec<Writer> {
        Vec::new()
    }

    /// Creates the containers without starting them.
    async fn create(&self, unit: &TaskUnit) -> Result<(), ExecutorError>;

    /// Starts the first containers and returns once they run. [`Self::wait`] starts those that follow an init
    /// container.
    async fn start(&self, unit: &TaskUnit) -> Result<Running, ExecutorError>;

    /// Returns the state of the containers once they have ended or differ from `seen`. Starts further containers when
    /// their turn comes.
    ///
    /// # Cancel safety
    /// Safe.
    async fn wait(&self, unit: &TaskUnit, seen: Seen) -> Result<Containers, ExecutorError>;

    /// Starts the container of a prepared task again, with its files.
    async fn restart(&self, unit: &TaskUnit) -> Result<(), ExecutorError>;

    /// Resolves when a client has changed the cause of an end, or has removed the container.
    ///
    /// # Cancel safety
    /// Safe.
    async fn wait_for_request(&self, _unit: &TaskUnit, _seen: Cause) {
        std::future::pending().await
    }

    /// Whether the task accepts connections on a port of the address that routes lead to.
    ///
    /// # Cancel safety
    /// Safe.
    async fn accepts(&self, _task: TaskId, _port: u16) -> bool {
        true
    }

    /// The status with which the task answers a page there; `None` without an answer.
    ///
    /// # Cancel safety
    /// Safe.
    async fn answer(&self, _task: TaskId, _page: &skep_proto::model::awaited_ports::Page) -> Option<u16> {
        Some(200)
    }

    /// Stops the containers: stop signal, grace, SIGKILL. Returns when they have ended.
    async fn stop(&self, unit: &TaskUnit) -> Result<Exit, ExecutorError>;

    /// Keeps the cause and the last output of a task that has failed or was rejected, beyond its removal.
    async fn record_failure(&self, _unit: &TaskUnit, _status: &TaskStatus) {}

    /// Releases what only a running task needs (sandbox, addresses, mounts). The ended containers and their logs stay.
    async fn release(&self, task: TaskId) -> Result<(), ExecutorError>;

    /// Removes everything of the task, also running containers.
    async fn remove(&self, task: TaskId) -> Result<(), ExecutorError>;

    /// Removes images that no task in `keep` names and that were not used for long. Called periodically.
    async fn collect(&self, keep: &[TaskUnit]) -> Result<(), ExecutorError>;
}

/// Why an operation failed. The task reports the reason.
#[derive(Debug, thiserror::Error)]
pub enum ExecutorError {
    /// A repetition may succeed.
    #[error("{0}")]
    Temporary(Reason),
    /// A repetition cannot succeed.
    #[error("{0}")]
    Permanent(Reason),
}

impl ExecutorError {
    /// For a cause without a code of its own.
    pub fn temporary(detail: String) -> Self {
        Self::Temporary(Reason::Other { detail })
    }

    /// For a cause without a code of its own.
    pub fn permanent(detail: String) -> Self {
        Self::Permanent(Reason::Other { detail })
    }

    pub fn into_reason(self) -> Reason {
        match self {
            Self::Temporary(reason) | Self::Permanent(reason) => reason,
        }
    }

    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Temporary(_) => true,
            Self::Permanent(_) => false,
        }
    }
}
