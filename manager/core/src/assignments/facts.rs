//! Tasks as sessions read them.

use std::net::IpAddr;

use skep_proto::model::task::NetworkAttachment;
use skep_proto::model::{NodeId, ServiceId, TaskId, TaskState};

use crate::store::{Reference, State, TaskRow};

/// What sessions read of a task. It holds no text but names and aliases, so that it is cheap to make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskFacts {
    /// Position of its row in the store, by which changes name it. It is reused after the task is removed.
    pub handle: u32,
    pub id: TaskId,
    /// `None` for the attachment of a plain container.
    pub service: Option<ServiceId>,
    /// Name of the plain container; `None` for a task of a service.
    pub name: Option<String>,
    pub node: Option<NodeId>,
    /// 0 for a task of a global service.
    pub slot: u32,
    /// The service's `spec_version` that the task was created from.
    pub spec_version: u64,
    pub desired: TaskState,
    /// Observed state.
    pub state: TaskState,
    pub attachments: Vec<NetworkAttachment>,
    /// Address of its link to its node, which the routing mesh connects to.
    pub mesh: Option<IpAddr>,
    /// The first task of the pod that it continues; `None` for the first task itself.
    pub pod: Option<TaskId>,
}

impl TaskFacts {
    /// The task whose row has that position.
    pub fn at(state: &State, handle: u32) -> Option<Self> {
        state.row_at(handle).map(|row| Self::of_row(state, handle, row))
    }

    pub fn find(state: &State, id: TaskId) -> Option<Self> {
        Self::at(state, state.reference(id)?.handle())
    }

    /// All tasks of a node, including terminated ones.
    pub fn on_node(state: &State, node: NodeId) -> Vec<Self> {
        let Some(node) = state.nodes().reference(node) else { return Vec::new() };
        state.rows_on_node(node).map(|(handle, row)| Self::of_row(state, handle, row)).collect()
    }

    /// All tasks of a service, including terminated ones.
    pub fn of_service(state: &State, service: ServiceId) -> Vec<Self> {
        let Some(service) = state.services().reference(service) else { return Vec::new() };
        state.rows_of_service(service).map(|(handle, row)| Self::of_row(state, handle, row)).collect()
    }

    /// The attachments of plain containers.
    pub fn without_service(state: &State) -> Vec<Self> {
        state.attachments_of_containers().map(|one| Self::of_row(state, one.handle, one.row)).collect()
    }

    fn of_row(state: &State, handle: u32, row: &TaskRow) -> Self {
        Self {
            handle,
            id: row.id,
            service: row.service.and_then(|service| state.services().lookup(service)).map(|service| service.id),
            name: state.attached(handle).map(|attached| attached.name.clone()),
            node: row.node.and_then(|node| state.nodes().lookup(node)).map(|node| node.id),
            slot: row.slot,
            spec_version: row.spec_version,
            desired: row.desired,
            state: row.state,
            attachments: state.attachments(handle, row),
            mesh: row.mesh.map(Into::into),
            pod: state.pod_restart(handle, row).map(|pod| pod.first).filter(|first| *first != row.id),
        }
    }
}
