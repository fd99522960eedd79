//! A task in the store: a small `Copy` row, and a *rare part* ([`TaskExtra`]) that most tasks do not have.

use std::net::Ipv4Addr;
use std::num::NonZeroU32;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use skep_proto::model::service::Protocol;
use skep_proto::model::{ContainerId, TaskId, TaskState};

use super::refs::{NetworkRef, NodeRef, Reference, ServiceRef, TaskRef};
use super::status::Codes;

/// The part of a task that planners filter by. It has no `String`, `Vec` or `Arc`, so that a page of rows is copied by
/// memcpy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TaskRow {
    pub id: TaskId,
    /// Raft index of the last change.
    pub version: u64,
    /// Raft index of the creation, which orders the tasks of a slot.
    pub created_index: u64,
    /// Time of the creating entry, milliseconds since the epoch.
    pub created_ms: u64,
    /// Time of the last changing entry.
    pub updated_ms: u64,
    /// When the observed state was reached, by the clock of its writer.
    pub status_ms: u64,
    /// The service's `spec_version` that the task was created from.
    pub spec_version: u64,
    /// The task's service; `None` for the attachment of a plain container.
    pub service: Option<ServiceRef>,
    pub node: Option<NodeRef>,
    /// The first network and the IPv4 address on it. An IPv6 address on it is in a separate table.
    pub attachment: Option<Attachment>,
    /// Address of the task's link to its node, which the routing mesh connects to. Reported by the node's agent.
    pub mesh: Option<Ipv4Addr>,
    /// Slot of a replicated service, from 1; 0 for a global service.
    pub slot: u32,
    /// How often this position was used.
    pub generation: NonZeroU32,
    /// Exit code, or [`TaskRow::NO_EXIT`].
    pub exit: i32,
    pub desired: TaskState,
    /// Observed state.
    pub state: TaskState,
}

const _: () = assert!(size_of::<TaskRow>() <= 128, "a task row is copied with its page: keep it small");

/// A task's address on its first network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attachment {
    pub network: NetworkRef,
    /// Its prefix length is that of the subnet.
    pub address: Ipv4Addr,
}

impl TaskRow {
    /// Stands for the exit code of a task that has not ended.
    pub const NO_EXIT: i32 = i32::MIN;

    /// The reference to this row at `handle`.
    pub fn reference(&self, handle: u32) -> TaskRef {
        TaskRef::new(handle, self.generation)
    }

    /// The exit code of the first container, if the task has ended.
    pub fn exit_code(&self) -> Option<i32> {
        (self.exit != Self::NO_EXIT).then_some(self.exit)
    }

    /// Whether it will never run (again): it has ended, or was stopped before it was assigned to a node.
    pub fn is_dead(&self) -> bool {
        self.state.is_terminal() || (self.state < TaskState::Assigned && self.desired > TaskState::Running)
    }

    /// Whether it is wanted and runs or may still run: what orchestrators count.
    pub fn is_live(&self) -> bool {
        self.desired <= TaskState::Running && !self.state.is_terminal()
    }

    /// Whether it was not asked to stop. It may have ended by itself.
    pub fn is_wanted(&self) -> bool {
        self.desired <= TaskState::Running
    }

    /// Whether it uses resources of its node.
    pub fn occupies_node(&self) -> bool {
        self.node.is_some() && self.state >= TaskState::Assigned && !self.state.is_terminal()
    }

    /// Whether it runs and is not being stopped.
    pub fn is_running(&self) -> bool {
        self.state == TaskState::Running && self.desired == TaskState::Running
    }

    /// Whether it ended successfully by itself, which completes a slot of a job.
    pub fn has_completed(&self) -> bool {
        self.state == TaskState::Complete && self.desired <= TaskState::Running
    }

    /// Whether it runs a pre-deploy step. It is in a slot only to be placed like that slot's task.
    pub fn is_step(&self) -> bool {
        skep_proto::model::pre_deploy::is_step(self.spec_version)
    }

    /// Identifies the slot among those of its service: its number, or the node's handle for a global service.
    pub fn slot_key(&self) -> u32 {
        match (self.slot, self.node) {
            (0, Some(node)) => node.handle(),
            (0, None) => u32::MAX,
            (slot, _) => slot,
        }
    }
}

/// The part that most tasks do not have.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct TaskExtra {
    /// If the desired state is ready: when it becomes running, in milliseconds since the epoch. 0 if the task waits for
    /// another condition.
    pub start_ms: u64,
    /// When a failed task had started to run, by its node's clock, in milliseconds since the epoch; 0 if it never ran.
    pub started_ms: u64,
    /// Times of the restarts in this slot that count against the policy's limit, oldest first.
    pub restarts: Vec<u64>,
    /// The message of its state, if it is not the usual text.
    pub message: String,
    /// The text of the task's reason. Decisions read [`super::State::reason`] instead.
    pub error: String,
    /// The codes are not serialised with this struct, which keeps the format of 0.3.0. A snapshot stores them
    /// separately.
    #[serde(skip)]
    pub codes: Codes,
    /// Addresses on further networks, of both families.
    pub attachments: Vec<ExtraAttachment>,
    /// Ports that the task publishes on its node.
    pub host_ports: Vec<HostPort>,
}

impl TaskExtra {
    /// Whether it contains nothing, so that it need not be stored.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Addresses on a network for which the row has no room.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ExtraAttachment {
    pub network: NetworkRef,
    /// Addresses with prefix length.
    pub addresses: Vec<IpNet>,
}

/// The attachment of a plain container to a network, which a task without a service represents.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attached {
    pub network: NetworkRef,
    pub container: ContainerId,
    /// The container's name, which is resolvable on the network.
    pub name: String,
    /// Further names.
    pub aliases: Vec<String>,
    /// The requested address; `None` for any.
    pub address: Option<Ipv4Addr>,
}

/// A port that a task publishes on its node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HostPort {
    /// Text from the spec, without effect.
    pub name: String,
    pub protocol: Protocol,
    pub target: u16,
    pub published: u16,
}

/// The usual text of a state (Docker's). It is not stored, but shown when there is no other message.
pub fn usual_message(state: TaskState) -> &'static str {
    match state {
        TaskState::New => "created",
        TaskState::Pending => "pending task scheduling",
        TaskState::Assigned => "scheduler assigned task to node",
        TaskState::Accepted => "accepted",
        TaskState::Preparing => "preparing",
        TaskState::Ready => "prepared",
        TaskState::Starting => "starting",
        TaskState::Running | TaskState::Failed => "started",
        TaskState::Complete => "finished",
        TaskState::Shutdown => "shutdown",
        TaskState::Rejected => "preparing",
        TaskState::Remove => "remove",
        TaskState::Orphaned => "the node was lost",
    }
}
