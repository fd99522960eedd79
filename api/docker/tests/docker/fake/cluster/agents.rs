//! Brings the tasks of all nodes to their desired states, with containers of the fake engines.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::StreamExt;
use skep_backend::Engine;
use skep_control::Documents;
use skep_manager::Manager;
use skep_manager::store::{Group, Proposals, Propose};
use skep_proto::model::engine::{ContainerConfig, ContainerRestart, NetworkMode, TaskOwner};
use skep_proto::model::status::Reason;
use skep_proto::model::stdio::{AttachedStreams, TerminalSize};
use skep_proto::model::{ContainerId, NodeId, Task, TaskState, TaskStatus};

use crate::fake::engine::{FakeEngine, run_task_container};
use crate::fake::now;

/// Runs as long as the manager.
pub async fn run(manager: Weak<Manager>, proposer: Proposals, engines: BTreeMap<NodeId, Arc<FakeEngine>>) {
    let Some(mut changes) = manager.upgrade().map(|manager| manager.control().follow().changes) else { return };
    while let Some(state) = manager.upgrade().map(|manager| manager.state()) {
        for task in state.tasks() {
            let Some(node) = task.node else { continue };
            let Some(status) = step(&task, node, &engines[&node]).await else { continue };
            let report = state.report_status(state.reference(task.id).unwrap(), &status).unwrap();
            if proposer.propose(Group::of(report)).await.is_err() {
                return;
            }
        }
        changes.next().await;
    }
}

/// `None` if the task is as desired.
async fn step(task: &Task, node: NodeId, engine: &FakeEngine) -> Option<TaskStatus> {
    let state = task.status.state;
    let status = |state| TaskStatus::new(state, now());
    match task.desired {
        _ if state < TaskState::Assigned || state.is_terminal() => None,
        TaskState::Ready if state < TaskState::Ready => Some(status(TaskState::Ready)),
        TaskState::Running if state < TaskState::Running => {
            Some(match run_task_container(engine, container(task, node)).await.1 {
                Some(error) => {
                    TaskStatus { reason: Some(Reason::other(error.to_string())), ..status(TaskState::Rejected) }
                }
                None => status(TaskState::Running),
            })
        }
        TaskState::Shutdown | TaskState::Remove => {
            // It may never have had a container.
            let _ = engine.remove(&ContainerId::of_task(task.id, 0).to_string(), true, true).await;
            Some(status(TaskState::Shutdown))
        }
        _ => None,
    }
}

fn container(task: &Task, node: NodeId) -> ContainerConfig {
    let slot = if task.slot == 0 { node.to_string() } else { task.slot.to_string() };
    ContainerConfig {
        id: ContainerId::of_task(task.id, 0),
        name: format!("{}.{slot}.{}", task.service_name, task.id),
        spec: task.spec.containers[0].clone(),
        resources: Default::default(),
        cgroup: Default::default(),
        network: NetworkMode::Bridge,
        ports: Vec::new(),
        links: Vec::new(),
        exposed: Vec::new(),
        auto_remove: false,
        restart: ContainerRestart::No,
        privileged: false,
        isolation: Default::default(),
        stdin_once: false,
        attach: AttachedStreams { stdin: false, stdout: true, stderr: true },
        log: None,
        task: task.service.map(|service| TaskOwner { task: task.id, service, node }),
        console_size: TerminalSize::default(),
        origin: None,
        identity: None,
        volume_driver: String::new(),
        posted: String::new(),
    }
}
