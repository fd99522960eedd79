//! A task's status. It is sent with codes and with sentences. The sentence is read where a code is absent, or unknown
//! to this release.

use prost::Message as _;
use skep_proto::model::status::{
    ContainerRun, Filter, FilterCount, MissingDriver, NodeNames, PodContainerState, PodContainerStatus, PodStatus,
    Reason, Rejections, TaskPhase, VolumeProblem, legacy,
};
use skep_proto::model::{TaskState, TaskStatus, Timestamp};
use skep_proto::text::clip;

use super::error::At;
use super::field::{Field, choice, message, record, required};
use super::{DecodeError, WireForm};
use crate::objects as wire;

#[cfg(test)]
mod tests;

/// Converts an enum with named fields to a message whose `oneof code` has a nested message for each variant.
macro_rules! variants {
    ($name:ident in $module:ident: $($variant:ident { $($field:ident),* })+) => {
        impl From<&$name> for wire::$name {
            fn from(value: &$name) -> Self {
                let code = match value {
                    $($name::$variant { $($field),* } => {
                        wire::$module::Code::$variant(wire::$module::$variant { $($field: $field.to_wire()),* })
                    })+
                };
                Self { code: Some(code) }
            }
        }

        impl TryFrom<wire::$name> for $name {
            type Error = DecodeError;
            fn try_from(message: wire::$name) -> Result<Self, DecodeError> {
                Ok(match required(message.code)? {
                    $(wire::$module::Code::$variant(wire::$module::$variant { $($field),* }) => {
                        Self::$variant { $($field: Field::from_wire($field).at(stringify!($field))?),* }
                    })+
                })
            }
        }

        message!($name);
    };
}

variants! { Reason in reason:
    NotAllocated { detail }
    NoSuitableNode { rejections }
    VolumeUnavailable { volume, problem, is_pinned }
    VolumeMoving { volume, from, to }
    VolumeMoveInterrupted { volume, node }
    VolumeRecovering { volume, is_failover }
    DisruptionBudget { budget, desired, healthy }
    ImageUnavailable { image, detail }
    BindSourceMissing { path }
    VolumeMissing { volume }
    DataMissing { is_secret, name, key }
    RunsAsRoot { user_name }
    StartFailed { exit_code, detail }
    Exited { exit_code, is_out_of_memory, detail }
    Unhealthy { is_out_of_memory, detail }
    NotListening { port, seconds, has_ended }
    BadAnswer { route, status }
    Other { detail }
}
variants! { VolumeProblem in volume_problem:
    NodesUnsuitable { nodes, rejections, move_failure }
    NodeRemoved { node }
    Lost { node }
    RecoveryFailed { node, detail }
    Ambiguous { nodes }
    Split { nodes, other_volume, other_nodes }
}
record!(Rejections { counts });
record!(FilterCount { filter, nodes, drivers });
record!(MissingDriver { kind, name });
record!(NodeNames { names, has_more });
choice!(Filter {
    Ready,
    Disk,
    Resources,
    Plugins,
    Constraints,
    Platform,
    Privileged,
    Device,
    Socket,
    HostPorts,
    MaxReplicas,
    PodAffinity,
    PodAntiAffinity,
    HostPaths,
    Beside,
    Apart,
    Skew,
});
record!(PodStatus { phase, containers });
choice!(TaskPhase { Ready, Initializing, Unready, BackingOff, Stopped });
record!(PodContainerStatus { state, is_started, is_ready, restarts, last_run, message });
variants! { PodContainerState in pod_container_state:
    Waiting {}
    Running { started_at }
    BackingOff {}
    Ended { run }
}
record!(ContainerRun { exit_code, is_out_of_memory, started_at, finished_at });

/// A reason or a pod's status for the store; empty for none, and beyond the size limit.
pub fn encode_code<T: WireForm>(value: Option<&T>) -> Box<[u8]> {
    within_limit(value).map(|message| message.encode_to_vec().into()).unwrap_or_default()
}

/// The reason from the bytes of [`encode_code`], or else its sentence as plain text.
pub fn decode_reason(code: &[u8], sentence: &str) -> Option<Reason> {
    stored(code).or_else(|| Reason::of_text(sentence))
}

/// A pod's status from the bytes of [`encode_code`], or else from the task's message.
pub fn decode_pod_status(code: &[u8], message: &str) -> Option<PodStatus> {
    stored(code).or_else(|| legacy::pod_status(message))
}

fn stored<T: WireForm>(code: &[u8]) -> Option<T> {
    if code.is_empty() { None } else { super::decode(code).ok() }
}

/// Errors quote what users wrote, and a batch of statuses must fit into one message. So only the clipped sentence of a
/// very large value is sent.
fn within_limit<T: WireForm>(value: Option<&T>) -> Option<T::Message> {
    value.map(T::Message::from).filter(|message| message.encoded_len() <= T::MAX_BYTES)
}

/// Clips the text that a node's reason quotes, so that the reason keeps its code within the size limit.
fn clipped(mut reason: Reason) -> Reason {
    if let Reason::BindSourceMissing { path: text }
    | Reason::ImageUnavailable { detail: text, .. }
    | Reason::StartFailed { detail: text, .. }
    | Reason::Exited { detail: text, .. }
    | Reason::Unhealthy { detail: text, .. } = &mut reason
    {
        let length = clip(text.as_str()).len();
        text.truncate(length);
    }
    reason
}

fn received<T: WireForm>(message: Option<T::Message>) -> Option<T> {
    message.filter(|message| message.encoded_len() <= T::MAX_BYTES)?.try_into().ok()
}

impl From<&TaskStatus> for wire::TaskStatus {
    fn from(status: &TaskStatus) -> Self {
        let TaskStatus { state, at, message: _, reason, pod, exit_code, host_ports } = status;
        Self {
            state: state.to_wire(),
            at: at.to_wire(),
            message: clip(&status.description()).to_owned(),
            error: clip(&status.error()).to_owned(),
            exit_code: *exit_code,
            host_ports: host_ports.to_wire(),
            reason: within_limit(reason.clone().map(clipped).as_ref()),
            pod: within_limit(pod.as_ref()),
        }
    }
}

impl TryFrom<wire::TaskStatus> for TaskStatus {
    type Error = DecodeError;
    fn try_from(status: wire::TaskStatus) -> Result<Self, DecodeError> {
        let wire::TaskStatus { state, at, message, error, exit_code, host_ports, reason, pod } = status;
        let state = TaskState::from_wire(state).at("state")?;
        // A status on a node's disk may have texts of any length.
        let message = clip(&message);
        let error = clip(&error);
        let is_live = !state.is_terminal();
        let pod = received(pod).or_else(|| if is_live { legacy::pod_status(message) } else { None });
        Ok(Self {
            state,
            at: Timestamp(at),
            message: if is_live && pod.is_some() { String::new() } else { message.to_owned() },
            reason: received(reason).or_else(|| Reason::of_text(error)),
            pod,
            exit_code,
            host_ports: Vec::from_wire(host_ports).at("host_ports")?,
        })
    }
}

message!(TaskStatus);
