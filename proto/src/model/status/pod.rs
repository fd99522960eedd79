//! The containers of a pod, which change while its task keeps its state.

use std::fmt;

use crate::model::kube::details::PodDetails;
use crate::model::{TaskSpec, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodStatus {
    pub phase: TaskPhase,
    /// In the order of the task's spec. It may be shorter if it was read from a message.
    pub containers: Vec<PodContainerStatus>,
}

/// Of a pod, or of a task whose node restarts its container in place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskPhase {
    Ready,
    /// A main container has not been started yet.
    Initializing,
    Unready,
    /// A container has ended, and waits for its restart.
    BackingOff,
    /// A client has stopped the container of a task that restarts in place.
    Stopped,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodContainerStatus {
    /// `None` if it was read from a message, which has only the phase of the whole pod.
    pub state: Option<PodContainerState>,
    /// It runs, and its startup probe has succeeded.
    pub is_started: bool,
    /// It is started, and its readiness probe succeeds.
    pub is_ready: bool,
    /// Restarts within this task.
    pub restarts: u32,
    /// The latest run after which it was, or will be, restarted within this task.
    pub last_run: Option<ContainerRun>,
    /// The termination message of a container that has ended and is not started again yet.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodContainerState {
    /// It has not been started yet.
    Waiting,
    Running {
        started_at: Timestamp,
    },
    /// It has ended, and waits for its restart.
    BackingOff,
    /// It is not started again in this task.
    Ended {
        run: ContainerRun,
    },
}

/// A run of a container that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerRun {
    pub exit_code: i32,
    pub is_out_of_memory: bool,
    pub started_at: Timestamp,
    pub finished_at: Timestamp,
}

impl PodStatus {
    /// Whether a running task is ready. A pod with details is not, unless its node has said so. Other tasks have no
    /// such status, and are running only once they are healthy.
    pub fn is_ready(status: Option<&Self>, spec: &TaskSpec) -> bool {
        match status {
            Some(status) => status.phase == TaskPhase::Ready,
            None => PodDetails::of_task(spec).is_none(),
        }
    }

    /// The latest run after which a container was, or will be, restarted, unless it was a success.
    pub fn last_crash(&self) -> Option<ContainerRun> {
        self.last_runs().map(|(_, run)| run).find(|run| run.exit_code != 0)
    }

    /// The number of restarts, with one that is pending.
    pub fn ends(&self) -> usize {
        let restarts: usize = self.containers.iter().map(|container| container.restarts as usize).sum();
        restarts + usize::from(self.phase == TaskPhase::BackingOff)
    }

    /// The containers that are restarted within this task, by index, with their last runs.
    pub fn last_runs(&self) -> impl Iterator<Item = (usize, ContainerRun)> + '_ {
        self.containers.iter().enumerate().filter_map(|(index, container)| Some((index, container.last_run?)))
    }
}

impl From<TaskPhase> for PodStatus {
    fn from(phase: TaskPhase) -> Self {
        Self { phase, containers: Vec::new() }
    }
}

impl TaskPhase {
    pub const ALL: [Self; 5] = [Self::Ready, Self::Initializing, Self::Unready, Self::BackingOff, Self::Stopped];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Initializing => "initializing",
            Self::Unready => "not ready",
            Self::BackingOff => "waiting for a restart",
            Self::Stopped => "stopped",
        }
    }
}

/// The message of the task's status. [`super::legacy::pod_status`] reads it, so its form is fixed.
impl fmt::Display for PodStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.phase.as_str())?;
        if self.containers.iter().any(|container| container.restarts > 0) {
            f.write_str("; restarts:")?;
            self.containers.iter().try_for_each(|container| write!(f, " {}", container.restarts))?;
        }
        if self.last_runs().next().is_some() {
            f.write_str("; ends:")?;
        }
        self.last_runs().try_for_each(|(index, run)| {
            let cause = if run.is_out_of_memory { ",oom" } else { "" };
            write!(f, " {index},{},{},{}{cause}", run.exit_code, run.started_at.0, run.finished_at.0)
        })
    }
}
