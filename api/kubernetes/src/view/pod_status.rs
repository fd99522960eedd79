//! The status of a pod, from the state of its task.

use serde_json::{Value, json};
use skep_proto::model::kube::progress::{End, Phase, Progress};
use skep_proto::model::pod::Role;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{ContainerId, ContainerSpec, NodeId, Task, TaskState, Timestamp};

use super::image::name_and_id;
use super::meta::{self, time};
use super::origin::Origin;

/// When the pod of a task was created.
pub fn created_at(task: &Task) -> Timestamp {
    task.restart.map_or(task.meta.created_at, |restart| restart.created_at)
}

/// The node that a pod is bound to. The task of a DaemonSet names its node before the scheduler has accepted it.
pub fn bound_node(task: &Task) -> Option<NodeId> {
    task.node.filter(|_| task.status.state > TaskState::Pending || task.status.error.is_empty())
}

/// What the status of a pod shows besides its task.
#[derive(Default)]
pub struct Context {
    /// The task whose containers ran before, in the same pod.
    pub last_run: Option<Task>,
    /// Another pod follows one that failed.
    pub is_job: bool,
    pub host: Option<String>,
}

pub fn of(task: &Task, context: &Context) -> Value {
    let (state, at) = (task.status.state, time(task.status.at));
    let restarts = task.restart.map_or(0, |restart| restart.count);
    let created = time(created_at(task));
    let is_ended = state.is_terminal();
    let progress = Progress::parse(&task.status.message).filter(|_| !is_ended);
    let step = progress.as_ref().map(|progress| progress.phase);
    let is_ready = state == TaskState::Running && step.is_none_or(|step| step == Phase::Ready);
    let is_initialized = state == TaskState::Running || step.is_some_and(|step| step != Phase::Initializing);
    let error = &task.status.error;
    let phase = match state {
        _ if is_initialized => "Running",
        // As in Kubernetes, also between two runs of its containers.
        _ if (!context.is_job && is_restarted(task)) || (restarts > 0 && !is_ended) => "Running",
        // It never started.
        TaskState::Rejected => "Pending",
        TaskState::Complete => "Succeeded",
        _ if is_ended => "Failed",
        _ => "Pending",
    };
    let started = json!({"running": {"startedAt": at}});
    let waiting = |reason: &str| json!({"waiting": {"reason": reason, "message": error}});
    let container_state = |is_main: bool| match state {
        _ if is_main && step == Some(Phase::BackingOff) => waiting("CrashLoopBackOff"),
        _ if is_main && step == Some(Phase::Initializing) => waiting("PodInitializing"),
        _ if is_main && is_initialized => started.clone(),
        _ if !error.is_empty()
            && (state == TaskState::Rejected || (state == TaskState::Preparing && restarts == 0)) =>
        {
            waiting(why_not_created(error))
        }
        _ if is_initialized || state == TaskState::Complete => {
            json!({"terminated": {"exitCode": 0, "reason": "Completed", "startedAt": time(task.meta.created_at),
                "finishedAt": at}})
        }
        _ if is_ended => failed(task),
        _ if restarts > 0 && state < TaskState::Starting => {
            let name = Origin::of_task(task).pod_name(task);
            json!({"waiting": {"reason": "CrashLoopBackOff", "message": format!("back-off restarting failed containers of pod {name}")}})
        }
        _ if state == TaskState::Starting => json!({"running": {"startedAt": at}}),
        _ => json!({"waiting": {"reason": "ContainerCreating"}}),
    };
    let last_state = context.last_run.as_ref().map_or_else(|| json!({}), failed);
    let is_main = |spec: &ContainerSpec| spec.pod.as_ref().is_none_or(|pod| pod.role == Role::Main);
    let statuses = |wanted: bool| -> Vec<Value> {
        let all = task.spec.containers.iter().enumerate().filter(|(_, spec)| is_main(spec) == wanted);
        all.map(|(index, spec)| {
            let name = if spec.name.is_empty() { meta::dns_label(&own_name(task)) } else { spec.name.clone() };
            let id = ContainerId::of_task(task.id, index);
            let in_place = progress.as_ref().and_then(|progress| progress.restarts.get(index)).unwrap_or(&0);
            let end = progress.as_ref().and_then(|progress| progress.ends.get(&index));
            let (image, image_id) = name_and_id(&spec.image);
            json!({"name": name, "image": image, "imageID": image_id, "containerID": format!("skep://{id}"),
                "ready": is_ready, "started": is_initialized, "restartCount": restarts.saturating_add(*in_place), "state": container_state(wanted),
                "lastState": end.map_or_else(|| last_state.clone(), ended_in_place)})
        })
        .collect()
    };
    let condition = |kind: &str, holds: bool| {
        json!({"type": kind, "status": if holds { "True" } else { "False" }, "lastTransitionTime": at,
            "lastProbeTime": null})
    };
    let mut conditions = vec![
        condition("Initialized", is_initialized || is_ended || restarts > 0),
        condition("Ready", is_ready),
        condition("ContainersReady", is_ready),
        condition("PodScheduled", bound_node(task).is_some()),
    ];
    if bound_node(task).is_none() && !task.status.message.is_empty() {
        conditions[3]["reason"] = json!("Unschedulable");
        conditions[3]["message"] =
            json!(if task.status.error.is_empty() { &task.status.message } else { &task.status.error });
    }
    let mut addresses =
        Vec::from_iter(task.attachments.iter().take(1).flat_map(|a| &a.addresses).map(|a| a.addr().to_string()));
    addresses
        .extend(context.host.clone().filter(|_| task.spec.networks.iter().any(|network| network.target == "host")));
    let mut status = json!({"phase": phase, "conditions": conditions, "startTime": created});
    if bound_node(task).is_none() && restarts == 0 {
        return status;
    }
    status["containerStatuses"] = json!(statuses(true));
    let init = statuses(false);
    if !init.is_empty() {
        status["initContainerStatuses"] = json!(init);
    }
    if let Some(host) = &context.host {
        status["hostIP"] = json!(host);
        status["hostIPs"] = json!([{"ip": host}]);
    }
    if let Some(address) = addresses.first() {
        status["podIP"] = json!(address);
        status["podIPs"] = addresses.iter().map(|ip| json!({"ip": ip})).collect();
    }
    if !task.status.error.is_empty() {
        status["message"] = json!(task.status.error);
    }
    status
}

/// Whether the containers have ended and will be started again.
fn is_restarted(task: &Task) -> bool {
    let policy = task.spec.restart.as_ref();
    let is_limited = policy.is_some_and(|policy| policy.max_attempts.is_some_and(|limit| limit > 0));
    let is_wanted = match policy.map(|policy| policy.condition).unwrap_or_default() {
        RestartCondition::Any => matches!(task.status.state, TaskState::Complete | TaskState::Failed),
        RestartCondition::OnFailure => task.status.state == TaskState::Failed,
        RestartCondition::None => false,
    };
    is_wanted && !is_limited
}

/// By the node's text, which is the kubelet's.
fn why_not_created(error: &str) -> &'static str {
    let is_missing = error.contains("couldn't find key ")
        || (error.contains("\" not found") && ["configmap \"", "secret \""].iter().any(|kind| error.contains(kind)));
    if is_missing || error.contains("runAsNonRoot") {
        "CreateContainerConfigError"
    } else if error.contains("image") {
        "ErrImagePull"
    } else {
        "CreateContainerError"
    }
}

fn ended_in_place(end: &End) -> Value {
    json!({"terminated": {"exitCode": end.code, "reason": why_ended(end.code, end.is_out_of_memory),
        "startedAt": time(end.started_at), "finishedAt": time(end.finished_at)}})
}

fn why_ended(code: i32, is_out_of_memory: bool) -> &'static str {
    match code {
        _ if is_out_of_memory => "OOMKilled",
        0 => "Completed",
        _ => "Error",
    }
}

/// How the containers ended.
fn failed(task: &Task) -> Value {
    let code = task.status.exit_code.unwrap_or(i32::from(task.status.state != TaskState::Complete));
    let reason = why_ended(code, task.status.error.contains("OOMKilled"));
    json!({"terminated": {"exitCode": code, "reason": reason,
        "message": task.status.error, "startedAt": time(task.meta.created_at), "finishedAt": time(task.status.at)}})
}

fn own_name(task: &Task) -> String {
    Origin::of_task(task).name
}
