//! Why a task failed, waits, or stays on a node that it should leave.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Rejections, VolumeProblem};
use crate::labels::{START_TIMEOUT_LABEL, VOLUME_POLICY_LABEL};
use crate::model::volume::EMPTY;

/// In place of a detail, for viewers and webhooks.
pub const WITHHELD: &str = "only an admin sees the details";

/// A reason code with its subjects. A `detail` is free text, for display only.
///
/// The JSON form is `Status.Reason` of the Docker API. The sentences are Docker's, swarmkit's or the kubelet's where
/// clients match them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "Code", rename_all_fields = "PascalCase")]
pub enum Reason {
    /// The allocator has no address or port for the task.
    NotAllocated {
        detail: String,
    },
    NoSuitableNode {
        rejections: Rejections,
    },
    /// The task waits for an operator, or for the node with its volume. Without `is_pinned`, a label can allow a start
    /// without the data.
    VolumeUnavailable {
        volume: String,
        problem: Box<VolumeProblem>,
        is_pinned: bool,
    },
    /// Without `to`, the target is not chosen yet.
    VolumeMoving {
        volume: String,
        from: String,
        to: Option<String>,
    },
    /// The volume's node went down during a move.
    VolumeMoveInterrupted {
        volume: String,
        node: String,
    },
    /// A failover or a restore is pending or in progress.
    VolumeRecovering {
        volume: String,
        is_failover: bool,
    },
    /// The pod stays on its drained node.
    DisruptionBudget {
        budget: String,
        desired: u64,
        healthy: u64,
    },
    /// `image` is empty if the node did not report it.
    ImageUnavailable {
        image: String,
        detail: String,
    },
    BindSourceMissing {
        path: String,
    },
    /// The node should have the volume, and does not.
    VolumeMissing {
        volume: String,
    },
    /// A ConfigMap or Secret of a pod does not exist, or lacks `key`.
    DataMissing {
        is_secret: bool,
        name: String,
        key: Option<String>,
    },
    /// `runAsNonRoot` is set, and the container's user is root, or a name that cannot be checked.
    RunsAsRoot {
        user_name: Option<String>,
    },
    /// The process could not be started. The exit code is 127 if the program is missing, 126 if it cannot be executed.
    StartFailed {
        exit_code: i32,
        detail: String,
    },
    /// A container ended, which ended the task. That can be a failure with exit code 0.
    Exited {
        exit_code: i32,
        is_out_of_memory: bool,
        detail: String,
    },
    /// A health check, a probe or a hook failed.
    Unhealthy {
        is_out_of_memory: bool,
        detail: String,
    },
    /// It did not accept connections on an awaited port in time, or before it ended.
    NotListening {
        port: u16,
        seconds: u64,
        has_ended: bool,
    },
    /// It answers the first page of a route with an error of the server; without a `status`, it does not answer.
    BadAnswer {
        route: String,
        status: Option<u16>,
    },
    /// No decision depends on it, or this release does not know its code.
    Other {
        detail: String,
    },
}

impl Reason {
    pub fn other(detail: impl Into<String>) -> Self {
        Self::Other { detail: detail.into() }
    }

    /// The reason of a status that has an error text but no code; `None` for an empty text.
    pub fn of_text(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self::other(text))
    }

    /// The same without free text, which may quote a program's output, a command or the value of an option.
    #[must_use]
    pub fn for_viewers(self) -> Self {
        let withheld = |detail: String| if detail.is_empty() { detail } else { WITHHELD.to_owned() };
        match self {
            Self::ImageUnavailable { image, .. } => {
                Self::ImageUnavailable { image, detail: format!("an image cannot be pulled: {WITHHELD}") }
            }
            Self::StartFailed { exit_code, detail } => Self::StartFailed { exit_code, detail: withheld(detail) },
            Self::Exited { exit_code, is_out_of_memory, detail } => {
                let detail = if is_out_of_memory { "OOMKilled".to_owned() } else { withheld(detail) };
                Self::Exited { exit_code, is_out_of_memory, detail }
            }
            Self::Unhealthy { is_out_of_memory, detail } => {
                Self::Unhealthy { is_out_of_memory, detail: withheld(detail) }
            }
            Self::Other { detail } => Self::Other { detail: withheld(detail) },
            Self::NotAllocated { .. }
            | Self::NoSuitableNode { .. }
            | Self::VolumeUnavailable { .. }
            | Self::VolumeMoving { .. }
            | Self::VolumeMoveInterrupted { .. }
            | Self::VolumeRecovering { .. }
            | Self::DisruptionBudget { .. }
            | Self::BindSourceMissing { .. }
            | Self::VolumeMissing { .. }
            | Self::DataMissing { .. }
            | Self::RunsAsRoot { .. }
            | Self::NotListening { .. }
            | Self::BadAnswer { .. } => self,
        }
    }

    /// Whether the task continues by itself when a transfer of its volume is complete.
    pub fn is_volume_in_transit(&self) -> bool {
        matches!(self, Self::VolumeMoving { .. } | Self::VolumeRecovering { .. })
    }

    pub fn is_out_of_memory(&self) -> bool {
        matches!(self, Self::Exited { is_out_of_memory: true, .. } | Self::Unhealthy { is_out_of_memory: true, .. })
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let with_detail = |f: &mut fmt::Formatter<'_>, text: &str, detail: &str| match detail {
            "" => f.write_str(text),
            _ => write!(f, "{text}: {detail}"),
        };
        match self {
            Self::NotAllocated { detail }
            | Self::ImageUnavailable { detail, .. }
            | Self::Exited { exit_code: 0, detail, .. }
            | Self::Other { detail } => f.write_str(detail),
            Self::NoSuitableNode { rejections } => rejections.fmt(f),
            Self::VolumeUnavailable { volume, problem, is_pinned } => {
                write!(f, "the volume {volume} {problem}; `skep volume use {volume} NODE` chooses another copy")?;
                if *is_pinned {
                    return Ok(());
                }
                write!(f, "; the label {VOLUME_POLICY_LABEL}={EMPTY} lets the service start elsewhere without its data")
            }
            Self::VolumeMoving { volume, from, to } => {
                write!(f, "the volume {volume} is moving from node {from}")?;
                if let Some(node) = to {
                    write!(f, " to node {node}")?;
                }
                Ok(())
            }
            Self::VolumeMoveInterrupted { volume, node } => {
                write!(f, "the volume {volume} is on node {node}, which went down during its move")
            }
            Self::VolumeRecovering { volume, is_failover } => {
                let what = if *is_failover { "moving to a standby" } else { "being restored" };
                write!(f, "the volume {volume} is {what}")
            }
            Self::DisruptionBudget { budget, desired, healthy } => {
                write!(f, "the disruption budget {budget} needs {desired} healthy pods and has {healthy}")
            }
            Self::BindSourceMissing { path } => {
                write!(f, "invalid mount config for type \"bind\": bind source path does not exist: {path}")
            }
            Self::VolumeMissing { volume } => {
                write!(f, "the volume {volume} is missing on this node, and is not created again without its data")
            }
            Self::DataMissing { is_secret, name, key } => {
                let kind = if *is_secret { "secret" } else { "configmap" };
                match key {
                    Some(key) => write!(f, "couldn't find key {key} in {kind} {name:?}"),
                    None => write!(f, "{kind} {name:?} not found"),
                }
            }
            Self::RunsAsRoot { user_name } => {
                f.write_str("container has runAsNonRoot and image ")?;
                match user_name {
                    Some(name) => write!(f, "has non-numeric user ({name}), cannot verify user is non-root"),
                    None => f.write_str("will run as root"),
                }
            }
            Self::StartFailed { detail, .. } => write!(f, "starting container failed: {detail}"),
            Self::Exited { exit_code, detail, .. } => {
                with_detail(f, &format!("task: non-zero exit ({exit_code})"), detail)
            }
            Self::Unhealthy { detail, .. } => with_detail(f, "task: unhealthy container", detail),
            Self::BadAnswer { route, status: Some(status) } => write!(f, "it answers {route} with {status}"),
            Self::BadAnswer { route, status: None } => write!(f, "it does not answer {route}"),
            Self::NotListening { port, has_ended: true, .. } => {
                write!(f, "it ended before it listened on port {port}")
            }
            Self::NotListening { port, seconds, has_ended: false } => write!(
                f,
                "nothing listened on port {port} within {seconds} s: listen on all addresses, correct the port in the \
                 route or in ports, or raise the label {START_TIMEOUT_LABEL}"
            ),
        }
    }
}
