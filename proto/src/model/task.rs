//! Tasks: each is one attempt to run a service's containers on a node.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::container::Driver;
use super::kube::details::PodDetails;
use super::service::PortConfig;
use super::status::{PodStatus, Reason, TaskPhase};
use super::{ContainerSpec, Labels, Meta, NetworkId, NodeId, ServiceId, TaskId, Timestamp};

/// The specification of a task.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskSpec {
    /// The containers, which share one sandbox. Through Docker's API there is always exactly one.
    pub containers: Vec<ContainerSpec>,
    /// Limits and reservations of the whole task.
    pub resources: Resources,
    /// When and how often a finished task is replaced; `None` for the defaults.
    pub restart: Option<RestartPolicy>,
    pub placement: Placement,
    /// Networks of the sandbox; empty for the node's default bridge.
    pub networks: Vec<NetworkAttachmentSpec>,
    /// `None` for the node's.
    pub log_driver: Option<Driver>,
    /// Incremented to replace all tasks without another change.
    pub force_update: u64,
    /// They run once, in order, before the first task of a new spec. Stored since cluster version 11.
    pub pre_deploy: Vec<super::pre_deploy::PreDeployStep>,
    /// Compose's life cycle: the node applies `restart` to the task's only container, and the task continues. Its
    /// status then has a [`PodStatus`], and a reason while it is not ready. Stored since cluster version 16.
    pub restarts_in_place: bool,
}

impl TaskSpec {
    /// Whether a node can apply its restart policy: one that Compose's `restart` can express.
    pub fn can_restart_in_place(&self) -> bool {
        let is_plain = |policy: &RestartPolicy| {
            policy.delay.is_none_or(|delay| delay == RestartPolicy::DEFAULT_DELAY)
                && policy.window.is_none_or(|window| window.is_zero())
                && (policy.condition == RestartCondition::OnFailure || policy.max_attempts.is_none_or(|most| most == 0))
        };
        self.containers.len() == 1 && PodDetails::of_task(self).is_none() && self.restart.as_ref().is_none_or(is_plain)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Enforced by cgroups.
    pub limits: Option<Limits>,
    /// Considered by the scheduler.
    pub reservations: Option<Reservations>,
}

/// Limits that the kernel enforces. Zero means none.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    pub nano_cpus: i64,
    /// Bytes.
    pub memory: i64,
    /// Processes and threads.
    pub pids: i64,
}

/// Resources that the scheduler reserves. Zero means none.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Reservations {
    pub nano_cpus: i64,
    /// Bytes.
    pub memory: i64,
    /// Generic resources by kind.
    pub generic: BTreeMap<String, u64>,
}

/// When a finished task is replaced. An absent field means Docker's default, and is also shown as absent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// Delay before the replacement starts; 5 s by default.
    pub delay: Option<Duration>,
    /// Limit on replacements within the window; unlimited by default and for 0.
    pub max_attempts: Option<u64>,
    /// Period in which attempts are counted; by default and for 0, the whole lifetime of the service.
    pub window: Option<Duration>,
}

impl RestartPolicy {
    pub const DEFAULT_DELAY: Duration = Duration::from_secs(5);

    /// Whether the task is meant never to end. A long delay is how Swarm's users repeat a command.
    pub fn keeps_running(&self) -> bool {
        self.condition == RestartCondition::Any && self.delay.is_none_or(|delay| delay < Duration::from_secs(60))
    }
}

/// After which exits a task is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RestartCondition {
    None,
    OnFailure,
    /// After every exit.
    #[default]
    Any,
}

/// Where a task may run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Placement {
    /// Expressions like `node.role==worker`, all of which must match.
    pub constraints: Vec<String>,
    /// Node labels (`node.labels.zone`) across whose values tasks are spread, the most important first.
    pub preferences: Vec<String>,
    /// Limit on the service's tasks on one node; 0 for none.
    pub max_replicas: u64,
    /// Platforms of the image; empty for any.
    pub platforms: Vec<Platform>,
}

/// An operating system and architecture. Empty text means any.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Platform {
    /// `amd64`, `arm64`; also in uname's form (`x86_64`, `aarch64`).
    pub architecture: String,
    /// `linux`.
    pub os: String,
}

/// A request to join a network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkAttachmentSpec {
    /// Id of a cluster network, or name of a node-local one (`host`, `bridge`).
    pub target: String,
    /// Additional DNS names of the service on this network.
    pub aliases: Vec<String>,
    pub driver_options: BTreeMap<String, String>,
}

/// The state of a task. States only advance, in this order.
///
/// | from | to | set by |
/// |---|---|---|
/// | - | new | orchestrator |
/// | new | pending | allocator |
/// | pending | assigned | scheduler |
/// | new | running | allocator, for a task without a service: the network attachment of a plain container |
/// | assigned … running | the next ones, and every terminal state | the agent of its node |
/// | any | orphaned | node liveness, when its node is permanently lost |
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    /// Created by an orchestrator.
    New,
    /// Has its addresses, and waits for a node.
    Pending,
    Assigned,
    /// The node has received it.
    Accepted,
    /// The node pulls images and prepares mounts.
    Preparing,
    /// Prepared, and waits for the desired state `Running`.
    Ready,
    Starting,
    /// Running, and ready: healthy if it has a health check, or else listening if it has a route.
    Running,
    /// Ended by itself with exit code 0.
    Complete,
    /// Stopped on request.
    Shutdown,
    /// Ended by itself with an error.
    Failed,
    /// Could not be started on its node.
    Rejected,
    /// Only as a desired state: stop the task, then delete it.
    Remove,
    /// Its node is permanently lost.
    Orphaned,
}

impl TaskState {
    pub const ALL: [Self; 14] = [
        Self::New,
        Self::Pending,
        Self::Assigned,
        Self::Accepted,
        Self::Preparing,
        Self::Ready,
        Self::Starting,
        Self::Running,
        Self::Complete,
        Self::Shutdown,
        Self::Failed,
        Self::Rejected,
        Self::Remove,
        Self::Orphaned,
    ];

    /// Whether the task will never run again.
    pub fn is_terminal(self) -> bool {
        self > Self::Running
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Pending => "pending",
            Self::Assigned => "assigned",
            Self::Accepted => "accepted",
            Self::Preparing => "preparing",
            Self::Ready => "ready",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Remove => "remove",
            Self::Orphaned => "orphaned",
        }
    }
}

/// The replicated part of a task's observed state. Pids, container ids, health output and progress are in
/// [`super::session::TaskVitals`], which only the manager with the node's session has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskStatus {
    pub state: TaskState,
    /// When the task reached the state, by the clock of the node that set it.
    pub at: Timestamp,
    /// Swarm's word for the state, for display. See [`Self::description`].
    pub message: String,
    /// Why the task failed or waits.
    pub reason: Option<Reason>,
    /// The containers of a pod with details or of a task that restarts in place, once its node has started one.
    pub pod: Option<PodStatus>,
    /// Exit code of the first container, if it has ended.
    pub exit_code: Option<i32>,
    /// Ports published in host mode, with the chosen numbers.
    pub host_ports: Vec<PortConfig>,
}

impl TaskStatus {
    pub fn new(state: TaskState, at: Timestamp) -> Self {
        Self { state, at, message: String::new(), reason: None, pod: None, exit_code: None, host_ports: Vec::new() }
    }

    /// Docker's `Status.Message`, for display.
    pub fn description(&self) -> Cow<'_, str> {
        match &self.pod {
            Some(pod) if !self.state.is_terminal() => pod.to_string().into(),
            Some(_) | None => self.message.as_str().into(),
        }
    }

    /// Docker's `Status.Err`, for display; empty without a reason.
    pub fn error(&self) -> String {
        self.reason.as_ref().map(ToString::to_string).unwrap_or_default()
    }
}

/// The pod that a task continues. Kubernetes restarts the containers of a pod, which keeps its name; here a new task
/// replaces one that ended by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PodRestart {
    /// The pod's first task, whose id names the pod. It may have been deleted.
    pub first: TaskId,
    /// When the first task was created.
    pub created_at: Timestamp,
    /// Number of restarts. A task that could not be started does not count.
    pub count: u32,
}

/// A task as the API and sessions use it. The store has a more compact form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    pub id: TaskId,
    pub meta: Meta,
    /// `None` for a task that attaches a plain container to a network.
    pub service: Option<ServiceId>,
    /// The service's name when the task was created, for container names.
    pub service_name: String,
    /// The service's labels, for container labels.
    pub service_labels: Labels,
    /// Slot of a replicated service; 0 for a global one.
    pub slot: u32,
    pub node: Option<NodeId>,
    pub spec: Arc<TaskSpec>,
    /// The service's `spec_version` with which it was created.
    pub spec_version: u64,
    /// Desired state.
    pub desired: TaskState,
    /// Observed state.
    pub status: TaskStatus,
    /// Network attachments, set by the allocator.
    pub attachments: Vec<NetworkAttachment>,
    /// The service's resolved ports.
    pub ports: Vec<PortConfig>,
    /// `None` for the first task of a pod.
    pub restart: Option<PodRestart>,
}

impl Task {
    /// The id that names the task's pod: that of the pod's first task.
    pub fn pod_id(&self) -> TaskId {
        self.restart.map_or(self.id, |restart| restart.first)
    }

    /// The container of a live task that restarts in place, once it has been started.
    pub fn in_place(&self) -> Option<&PodStatus> {
        if self.spec.restarts_in_place && !self.status.state.is_terminal() { self.status.pod.as_ref() } else { None }
    }

    /// Whether a client has stopped its container, and can start it again.
    pub fn is_stopped(&self) -> bool {
        self.in_place().is_some_and(|status| status.phase == TaskPhase::Stopped)
    }

    /// Whether it runs, and is known to be ready.
    pub fn is_ready(&self) -> bool {
        self.status.state == TaskState::Running && PodStatus::is_ready(self.status.pod.as_ref(), &self.spec)
    }
}

/// The attachment of a task to a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkAttachment {
    pub network: NetworkId,
    /// Addresses with the prefix length; at most one for each address family.
    pub addresses: Vec<IpNet>,
    /// Additional DNS names.
    pub aliases: Vec<String>,
}
