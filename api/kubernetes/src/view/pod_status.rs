//! The status of a pod, from the state of its task.

use serde_json::{Value, json};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::pod::Role;
use skep_proto::model::status::{ContainerRun, PodContainerState, PodContainerStatus, Reason, TaskPhase};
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
    let is_bound = task.status.state > TaskState::Pending || task.status.reason.is_none();
    if is_bound { task.node } else { None }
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
    let state = task.status.state;
    let at = time(task.status.at);
    let restarts = task.restart.map_or(0, |restart| restart.count);
    let created = time(created_at(task));
    let is_ended = state.is_terminal();
    let step = if is_ended { None } else { task.status.pod.as_ref().map(|pod| pod.phase) };
    let is_ready = task.is_ready();
    let is_initialized = state == TaskState::Running || step.is_some_and(|step| step != TaskPhase::Initializing);
    // A pod whose init container fails again and again has never run.
    let is_stuck = |task: &Task| task.status.pod.as_ref().is_some_and(|pod| pod.phase == TaskPhase::Initializing);
    let is_stuck = !is_initialized && (is_stuck(task) || context.last_run.as_ref().is_some_and(is_stuck));
    let phase = match state {
        _ if is_initialized => "Running",
        _ if is_stuck && (!is_ended || (!context.is_job && is_restarted(task))) => "Pending",
        // As in Kubernetes, also between two runs of its containers.
        _ if (!context.is_job && is_restarted(task)) || (restarts > 0 && !is_ended) => "Running",
        // It never started.
        TaskState::Rejected => "Pending",
        TaskState::Complete => "Succeeded",
        _ if is_ended => "Failed",
        _ => "Pending",
    };
    let is_main = |spec: &ContainerSpec| spec.pod.as_ref().is_none_or(|pod| pod.role == Role::Main);
    let statuses = |wanted: bool| -> Vec<Value> {
        let all = task.spec.containers.iter().enumerate().filter(|(_, spec)| is_main(spec) == wanted);
        let shown = Containers { task, last_run: context.last_run.as_ref(), step, is_initialized, is_stuck, restarts };
        all.map(|(index, spec)| shown.status(index, spec, wanted)).collect()
    };
    let condition = |kind: &str, holds: bool| {
        json!({"type": kind, "status": if holds { "True" } else { "False" }, "lastTransitionTime": at,
            "lastProbeTime": null})
    };
    let is_past_init = lacks_variable(task) && has_turn(task, 0);
    let mut conditions = vec![
        condition("Initialized", is_past_init || (!is_stuck && (is_initialized || is_ended || restarts > 0))),
        condition("Ready", is_ready),
        condition("ContainersReady", is_ready),
        condition("PodScheduled", bound_node(task).is_some()),
    ];
    let incomplete: Vec<_> = task.spec.containers.iter().enumerate().filter_map(|(index, spec)| {
let has_succeeded = matches!(reported(task, index).and_then(|own| own.state), Some(PodContainerState::Ended { run }) if run.exit_code == 0);
(!is_main(spec) && !has_succeeded).then_some(spec.name.as_str())
}).collect();
    if conditions[0]["status"] == "False" && !incomplete.is_empty() {
        conditions[0]["reason"] = json!("ContainersNotInitialized");
        conditions[0]["message"] = json!(format!("containers with incomplete status: [{}]", incomplete.join(" ")));
    }
    if state == TaskState::Complete {
        conditions[..3].iter_mut().for_each(|condition| condition["reason"] = json!("PodCompleted"));
    }
    if bound_node(task).is_none() && !task.status.message.is_empty() {
        conditions[3]["reason"] = json!("Unschedulable");
        conditions[3]["message"] =
            json!(task.status.reason.as_ref().map_or_else(|| task.status.message.clone(), explain));
    }
    let addresses = match task.spec.networks.iter().any(|network| network.target == "host") {
        true => context.host.clone().into_iter().collect::<Vec<_>>(),
        false => task.attachments.iter().take(1).flat_map(|a| &a.addresses).map(|a| a.addr().to_string()).collect(),
    };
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
    if let Some(reason) = &task.status.reason {
        status["message"] = json!(explain(reason));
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

/// A reason's sentence, with advice where the manifest can help.
pub fn explain(reason: &Reason) -> String {
    match reason {
        Reason::BindSourceMissing { .. } => {
            format!("{reason}; create it on the node, or give the hostPath the type DirectoryOrCreate")
        }
        _ => reason.to_string(),
    }
}

/// What the statuses of a pod's containers have in common.
struct Containers<'a> {
    task: &'a Task,
    last_run: Option<&'a Task>,
    /// `None` before the first container is started, and after the task's end.
    step: Option<TaskPhase>,
    is_initialized: bool,
    /// It has not got past its init containers, in this task or the one before.
    is_stuck: bool,
    /// By earlier tasks of the pod.
    restarts: u32,
}

impl Containers<'_> {
    fn status(&self, index: usize, spec: &ContainerSpec, is_main: bool) -> Value {
        let task = self.task;
        let name = if spec.name.is_empty() { meta::dns_label(&own_name(task)) } else { spec.name.clone() };
        let id = ContainerId::of_task(task.id, index);
        let (image, image_id) = name_and_id(&spec.image);
        let reported = reported(task, index);
        // After the end of a task, the report of a container that was stopped with it may be older.
        let is_final = |own: &&PodContainerStatus| {
            matches!(own.state, Some(PodContainerState::Ended { run }) if run.exit_code == 0 && !is_main)
                || own.state == Some(PodContainerState::Waiting) && self.is_stuck
        };
        let live = reported.filter(|own| self.step.is_some() || is_final(own));
        let (mut state, is_started, is_ready) = match live.and_then(|own| Some((own, own.state?))) {
            Some((own, state)) => {
                let is_init = spec.pod.as_ref().is_some_and(|pod| pod.role == Role::Init);
                let has_succeeded = matches!(state, PodContainerState::Ended { run } if run.exit_code == 0);
                // The task may still wait for a health check of an image, which the probes do not include.
                let is_ready = own.is_ready && (task.is_ready() || self.step != Some(TaskPhase::Ready));
                (self.own_state(state, index), own.is_started, if is_init { has_succeeded } else { is_ready })
            }
            None => (self.shared_state(index, is_main), self.is_initialized, task.is_ready()),
        };
        // The tasks before this one ended before they started this container.
        let before = self.last_run.filter(|before| {
            self::reported(before, index).is_none_or(|own| own.state != Some(PodContainerState::Waiting))
        });
        let mut last_state = match (reported.and_then(|own| own.last_run), before) {
            (Some(run), _) => terminated(run),
            (None, Some(before)) => ended(before, index),
            (None, None) => json!({}),
        };
        if let Some(own) = reported.filter(|own| !own.message.is_empty()) {
            let end = state.get_mut("terminated").or_else(|| last_state.get_mut("terminated"));
            if let Some(end) = end {
                end["message"] = json!(own.message);
            }
        }
        let earlier = if self.last_run.is_some() && before.is_none() { 0 } else { self.restarts };
        json!({"name": name, "image": image, "imageID": image_id, "containerID": format!("skep://{id}"),
            "ready": is_ready, "started": is_started, "state": state, "lastState": last_state,
            "restartCount": earlier.saturating_add(reported.map_or(0, |own| own.restarts))})
    }

    fn own_state(&self, state: PodContainerState, index: usize) -> Value {
        match state {
            PodContainerState::Waiting if lacks_data(self.task) => self.waiting_for_data(index),
            PodContainerState::Waiting => self.waiting("PodInitializing"),
            PodContainerState::Running { started_at } => json!({"running": {"startedAt": time(started_at)}}),
            PodContainerState::BackingOff => self.waiting("CrashLoopBackOff"),
            PodContainerState::Ended { run } => terminated(run),
        }
    }

    /// From the state of the whole task, while the node reports none of this container.
    fn shared_state(&self, index: usize, is_main: bool) -> Value {
        let Self { task, step, is_initialized, restarts, .. } = *self;
        let state = task.status.state;
        let at = time(task.status.at);
        let is_uncreated = state == TaskState::Rejected || (state == TaskState::Preparing && restarts == 0);
        match &task.status.reason {
            _ if is_main && step == Some(TaskPhase::BackingOff) => self.waiting("CrashLoopBackOff"),
            _ if is_main && step == Some(TaskPhase::Initializing) => self.waiting("PodInitializing"),
            _ if is_main && is_initialized => json!({"running": {"startedAt": at}}),
            _ if state < TaskState::Running && lacks_data(task) => self.waiting_for_data(index),
            Some(reason) if is_uncreated && is_about_another(reason, task, index) => {
                json!({"waiting": {"reason": "ContainerCreating"}})
            }
            Some(reason) if is_uncreated => self.waiting(why_not_created(reason)),
            _ if is_initialized || state == TaskState::Complete => {
                json!({"terminated": {"exitCode": 0, "reason": "Completed", "startedAt": time(task.meta.created_at),
                    "finishedAt": at}})
            }
            _ if state.is_terminal() => ended(task, index),
            _ if self.has_not_had_its_turn(index) => json!({"waiting": {"reason": "PodInitializing"}}),
            _ if restarts > 0 && state < TaskState::Starting => {
                let name = Origin::of_task(task).pod_name(task);
                let message = format!("back-off restarting failed containers of pod {name}");
                json!({"waiting": {"reason": "CrashLoopBackOff", "message": message}})
            }
            _ if state == TaskState::Starting => json!({"running": {"startedAt": at}}),
            _ => json!({"waiting": {"reason": "ContainerCreating"}}),
        }
    }

    /// The kubelet mounts all volumes before any container, and reads the variables of each at its turn.
    fn waiting_for_data(&self, index: usize) -> Value {
        let has_init = self.task.spec.containers.iter().any(|spec| role(spec) != Role::Main);
        if lacks_variable(self.task) && has_turn(self.task, index) {
            return self.waiting("CreateContainerConfigError");
        }
        json!({"waiting": {"reason": if has_init { "PodInitializing" } else { "ContainerCreating" }}})
    }

    /// Whether it waits for an init container.
    fn has_not_had_its_turn(&self, index: usize) -> bool {
        let has_init =
            || self.task.spec.containers.iter().any(|spec| spec.pod.as_ref().is_some_and(|pod| pod.role == Role::Init));
        match self.last_run.and_then(|before| reported(before, index)) {
            Some(own) => own.state == Some(PodContainerState::Waiting),
            None => self.restarts == 0 && has_init(),
        }
    }

    fn waiting(&self, reason: &str) -> Value {
        let message = self.task.status.reason.as_ref().map(explain).unwrap_or_default();
        json!({"waiting": {"reason": reason, "message": message}})
    }
}

fn reported(task: &Task, index: usize) -> Option<&PodContainerStatus> {
    task.status.pod.as_ref()?.containers.get(index)
}

fn role(spec: &ContainerSpec) -> Role {
    spec.pod.as_ref().map_or(Role::Main, |pod| pod.role)
}

/// Whether the init containers and sidecars before a container are done.
fn has_turn(task: &Task, index: usize) -> bool {
    let containers = &task.spec.containers;
    let is_main = containers.get(index).is_none_or(|spec| role(spec) == Role::Main);
    let mut before = containers.iter().enumerate().filter(|(other, _)| is_main || *other < index);
    before.all(|(other, spec)| match (role(spec), reported(task, other)) {
        (Role::Main, _) => true,
        (_, None) => false,
        (Role::Sidecar, Some(own)) => own.is_started,
        (Role::Init, Some(own)) => matches!(own.state, Some(PodContainerState::Ended { run }) if run.exit_code == 0),
    })
}

/// Whether the pod waits for a ConfigMap or Secret.
pub fn lacks_data(task: &Task) -> bool {
    matches!(task.status.reason, Some(Reason::DataMissing { .. }))
}

/// Whether it is one that a volume needs.
pub fn lacks_volume(task: &Task) -> bool {
    let Some(Reason::DataMissing { is_secret, name, .. }) = &task.status.reason else { return false };
    // All volumes were there when its first container started.
    task.status.pod.is_none()
        && task.spec.containers.iter().filter_map(PodDetails::of).any(|pod| pod.mounts(*is_secret, name))
}

fn lacks_variable(task: &Task) -> bool {
    lacks_data(task) && !lacks_volume(task)
}

/// Whether the reason names the image of another container of the pod.
fn is_about_another(reason: &Reason, task: &Task, index: usize) -> bool {
    let Reason::ImageUnavailable { image, .. } = reason else { return false };
    let containers = &task.spec.containers;
    containers[index].image != *image && containers.iter().any(|other| other.image == *image)
}

/// The kubelet's word.
fn why_not_created(reason: &Reason) -> &'static str {
    match reason {
        Reason::DataMissing { .. } | Reason::RunsAsRoot { .. } => "CreateContainerConfigError",
        Reason::ImageUnavailable { .. } => "ErrImagePull",
        _ => "CreateContainerError",
    }
}

fn terminated(run: ContainerRun) -> Value {
    let reason = match run.exit_code {
        _ if run.is_out_of_memory => "OOMKilled",
        0 => "Completed",
        _ => "Error",
    };
    json!({"terminated": {"exitCode": run.exit_code, "reason": reason, "startedAt": time(run.started_at),
        "finishedAt": time(run.finished_at)}})
}

/// How a container of an ended task ended. Without a report of its own, that is how the task ended.
fn ended(task: &Task, index: usize) -> Value {
    let status = &task.status;
    let run = match reported(task, index).and_then(|own| own.state) {
        Some(PodContainerState::Ended { run }) => run,
        _ => ContainerRun {
            exit_code: status.exit_code.unwrap_or(i32::from(status.state != TaskState::Complete)),
            is_out_of_memory: status.reason.as_ref().is_some_and(Reason::is_out_of_memory),
            started_at: task.meta.created_at,
            finished_at: status.at,
        },
    };
    let mut state = terminated(run);
    match reported(task, index).filter(|own| !own.message.is_empty()) {
        Some(own) => state["terminated"]["message"] = json!(own.message),
        None if run.exit_code != 0 || status.pod.is_none() => state["terminated"]["message"] = json!(status.error()),
        None => {}
    }
    state
}

fn own_name(task: &Task) -> String {
    Origin::of_task(task).name
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_proto::model::pod::PodContainer;
    use skep_proto::model::status::{PodStatus, legacy};
    use skep_proto::model::{Meta, TaskId, TaskSpec, TaskStatus};

    use super::*;

    /// A pod with the main containers `a` and `b`.
    fn shown(state: TaskState, reason: Option<Reason>, pod: Option<PodStatus>) -> Value {
        of(&task(state, reason, pod), &Context::default())
    }

    fn task(state: TaskState, reason: Option<Reason>, pod: Option<PodStatus>) -> Task {
        let details = PodContainer { details: Some(Box::default()), ..PodContainer::default() };
        let container = |name: &str| ContainerSpec {
            name: name.into(),
            image: name.into(),
            pod: Some(details.clone()),
            ..Default::default()
        };
        Task {
            id: TaskId(1),
            meta: Meta::default(),
            service: None,
            service_name: "web".into(),
            service_labels: Default::default(),
            slot: 1,
            node: Some(NodeId(1)),
            spec: Arc::new(TaskSpec { containers: vec![container("a"), container("b")], ..TaskSpec::default() }),
            spec_version: 1,
            desired: TaskState::Running,
            status: TaskStatus { reason, pod, ..TaskStatus::new(state, Timestamp(0)) },
            attachments: Vec::new(),
            ports: Vec::new(),
            restart: None,
        }
    }

    fn each(status: &Value, pointer: &str) -> Value {
        let all = status["containerStatuses"].as_array().unwrap().iter();
        all.map(|container| container.pointer(pointer).cloned().unwrap_or_default()).collect()
    }

    #[test]
    fn a_missing_host_path_is_no_failed_pull_whatever_its_name() {
        let waiting =
            |reason| shown(TaskState::Rejected, Some(reason), None)["containerStatuses"][0]["state"]["waiting"].clone();
        let missing = Reason::BindSourceMissing { path: "/srv/images".into() };
        let message = format!("{missing}; create it on the node, or give the hostPath the type DirectoryOrCreate");
        assert_eq!(waiting(missing), json!({"reason": "CreateContainerError", "message": message}));
        let unavailable = Reason::ImageUnavailable { image: String::new(), detail: "manifest unknown".into() };
        assert_eq!(waiting(unavailable)["reason"], "ErrImagePull");
        let no_data = Reason::DataMissing { is_secret: false, name: "images".into(), key: None };
        assert_eq!(waiting(no_data)["reason"], "CreateContainerConfigError");
    }

    #[test]
    fn a_missing_secret_is_shown_for_the_container_whose_turn_it_is() {
        let reason = Reason::DataMissing { is_secret: true, name: "redis".into(), key: None };
        let mut task = task(TaskState::Preparing, Some(reason), None);
        Arc::make_mut(&mut task.spec).containers[1].pod.as_mut().unwrap().role = Role::Init;
        let shown = |task: &Task| {
            let status = of(task, &Context::default());
            let reason = |list: &str| status[list][0]["state"]["waiting"]["reason"].clone();
            let initialized = &status["conditions"][0]["status"];
            json!([status["phase"], initialized, reason("initContainerStatuses"), reason("containerStatuses")])
        };
        assert_eq!(shown(&task), json!(["Pending", "False", "CreateContainerConfigError", "PodInitializing"]));
        let at = Timestamp(0);
        let run = ContainerRun { exit_code: 0, is_out_of_memory: false, started_at: at, finished_at: at };
        let containers = [PodContainerState::Waiting, PodContainerState::Ended { run }]
            .map(|state| PodContainerStatus { state: Some(state), ..Default::default() });
        task.status.state = TaskState::Starting;
        task.status.pod = Some(PodStatus { phase: TaskPhase::Initializing, containers: containers.into() });
        assert_eq!(shown(&task), json!(["Pending", "True", null, "CreateContainerConfigError"]));
    }

    #[test]
    fn a_failed_pull_is_shown_for_the_container_with_that_image() {
        let reason = Reason::ImageUnavailable { image: "b".into(), detail: "manifest unknown".into() };
        let status = shown(TaskState::Rejected, Some(reason), None);
        assert_eq!(each(&status, "/state/waiting/reason"), json!(["ContainerCreating", "ErrImagePull"]));
    }

    #[test]
    fn each_container_has_its_own_state_readiness_and_exit_code() {
        let at = Timestamp(0);
        let run = |exit_code| ContainerRun { exit_code, is_out_of_memory: false, started_at: at, finished_at: at };
        let only = |state| PodContainerStatus { state: Some(state), ..Default::default() };
        let containers = vec![
            PodContainerStatus {
                is_started: true,
                is_ready: true,
                ..only(PodContainerState::Running { started_at: at })
            },
            PodContainerStatus { restarts: 2, last_run: Some(run(3)), ..only(PodContainerState::BackingOff) },
        ];
        let status = shown(TaskState::Running, None, Some(PodStatus { phase: TaskPhase::BackingOff, containers }));
        assert_eq!(each(&status, "/ready"), json!([true, false]));
        assert_eq!(each(&status, "/state/waiting/reason"), json!([null, "CrashLoopBackOff"]));
        assert_eq!(each(&status, "/restartCount"), json!([0, 2]));
        assert_eq!(each(&status, "/lastState/terminated/exitCode"), json!([null, 3]));
        let containers = [143, 3].map(|code| only(PodContainerState::Ended { run: run(code) })).into();
        let status = shown(TaskState::Failed, None, Some(PodStatus { phase: TaskPhase::Ready, containers }));
        assert_eq!(each(&status, "/state/terminated/exitCode"), json!([143, 3]));
    }

    #[test]
    fn a_running_pod_is_ready_only_if_its_node_says_so() {
        for (message, is_ready) in [("ready", true), ("not ready", false), ("ready; restarts: ?", false), ("", false)] {
            let status = shown(TaskState::Running, None, legacy::pod_status(message));
            assert_eq!(each(&status, "/ready"), json!([is_ready, is_ready]), "{message:?}");
            assert_eq!(status["conditions"][1]["status"] == "True", is_ready, "{message:?}");
        }
    }
}
