//! The status of a workload, counted from the tasks of its service.

use std::collections::BTreeMap;

use serde::Serialize;
use skep_proto::model::kube::order::{Order, PAUSED, Pace};
use skep_proto::model::service::UpdateState;
use skep_proto::model::{Service, ServiceMode, Task, TaskState, Timestamp};

use super::meta::time;
use super::origin::Origin;
use super::run::run_name;

/// Tasks of a service by what they mean for a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    pub desired: u64,
    /// Tasks that have neither ended nor been asked to stop.
    pub live: u64,
    /// Live tasks with the current template.
    pub updated: u64,
    pub ready: u64,
    pub ready_updated: u64,
    /// Ready for `minReadySeconds`.
    pub available: u64,
    pub succeeded: u64,
    pub failed: u64,
    /// The latest change of a live task.
    pub changed_at: Timestamp,
    /// When the first task of the current template was created.
    pub began_at: Option<Timestamp>,
    /// When the last one of them ended.
    pub ended_at: Option<Timestamp>,
}

impl Counts {
    /// `version` is that of the tasks with the current template.
    pub fn of(service: &Service, tasks: &[Task], version: u64) -> Self {
        let mut counts = Self { changed_at: service.meta.created_at, ..Self::default() };
        for task in tasks {
            let state = task.status.state;
            let is_updated = task.spec_version == version;
            if is_updated {
                let created = task.meta.created_at;
                counts.began_at = Some(counts.began_at.map_or(created, |began| began.min(created)));
            }
            if state.is_terminal() {
                counts.ended_at = counts.ended_at.max(is_updated.then_some(task.status.at));
                counts.succeeded += u64::from(is_updated && state == TaskState::Complete);
                counts.failed += u64::from(is_updated && matches!(state, TaskState::Failed | TaskState::Rejected));
            } else if task.desired < TaskState::Shutdown {
                let is_ready = task.is_ready();
                counts.live += 1;
                counts.updated += u64::from(is_updated);
                counts.ready += u64::from(is_ready);
                let is_young = is_updated && Pace::available_at(service, task.meta.updated_at).is_some();
                counts.available += u64::from(is_ready && !is_young);
                counts.ready_updated += u64::from(is_ready && is_updated);
                counts.changed_at = counts.changed_at.max(task.status.at);
            }
        }
        counts.desired = match service.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            ServiceMode::Global | ServiceMode::GlobalJob => counts.live,
            ServiceMode::ReplicatedJob { total_completions, .. } => total_completions,
        };
        counts
    }
}

/// One task for each member of a StatefulSet, or node of a DaemonSet. An update prepares the next task of a slot while
/// the present one runs, and the newer one counts. Of two daemons that both run, the older one does.
pub fn members(tasks: &[Task]) -> Vec<Task> {
    let mut newest: BTreeMap<_, &Task> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.desired < TaskState::Shutdown && !task.status.state.is_terminal()) {
        let known = newest.entry((task.slot, if task.slot == 0 { task.node } else { None })).or_insert(task);
        let surges = task.slot == 0 && task.desired == TaskState::Running && known.desired == TaskState::Running;
        if (task.meta.created_at > known.meta.created_at) != surges {
            *known = task;
        }
    }
    newest.into_values().cloned().collect()
}

/// `status` of a workload, with the fields of apps/v1 and batch/v1.
#[derive(Debug, Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub enum Status {
    Deployment {
        observed_generation: u64,
        replicas: u64,
        updated_replicas: u64,
        ready_replicas: u64,
        available_replicas: u64,
        unavailable_replicas: u64,
        conditions: [Condition; 2],
    },
    StatefulSet {
        observed_generation: u64,
        replicas: u64,
        ready_replicas: u64,
        available_replicas: u64,
        current_replicas: u64,
        updated_replicas: u64,
        current_revision: String,
        update_revision: String,
    },
    DaemonSet {
        observed_generation: u64,
        desired_number_scheduled: u64,
        current_number_scheduled: u64,
        number_misscheduled: u64,
        number_ready: u64,
        number_available: u64,
        number_unavailable: u64,
        updated_number_scheduled: u64,
    },
    /// Also of a ReplicationController.
    ReplicaSet {
        observed_generation: u64,
        replicas: u64,
        fully_labeled_replicas: u64,
        ready_replicas: u64,
        available_replicas: u64,
    },
    Job {
        active: u64,
        ready: u64,
        succeeded: u64,
        failed: u64,
        start_time: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        completion_time: Option<String>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        conditions: Vec<Condition>,
    },
    CronJob {
        active: Vec<Run>,
        last_schedule_time: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        last_successful_time: Option<String>,
    },
    /// The following are of workloads whose service does not exist yet, and have only the required fields.
    NoDaemons {
        desired_number_scheduled: u64,
        current_number_scheduled: u64,
        number_misscheduled: u64,
        number_ready: u64,
    },
    NoReplicas {
        replicas: u64,
    },
    NoRuns {},
    Suspended {
        conditions: [Condition; 1],
    },
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    r#type: &'static str,
    status: &'static str,
    reason: &'static str,
    message: String,
    last_transition_time: String,
    #[serde(flatten)]
    checked_at: CheckedAt,
}

/// Deployments and Jobs name it differently.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
enum CheckedAt {
    LastUpdateTime(String),
    LastProbeTime(String),
}

/// A reference to the Job of a run.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Run {
    api_version: &'static str,
    kind: &'static str,
    namespace: String,
    name: String,
}

/// `generation` is the one that the workload's service has. `revisions` are those of its oldest pod and of its template.
pub fn of(kind: &str, service: &Service, counts: Counts, generation: u64, revisions: [String; 2]) -> Status {
    let [current_revision, update_revision] = revisions;
    let Counts { desired, live, updated, ready, available, .. } = counts;
    match kind {
        "Deployment" => Status::Deployment {
            observed_generation: generation,
            replicas: live,
            updated_replicas: updated,
            ready_replicas: ready,
            available_replicas: available,
            unavailable_replicas: desired.max(live).saturating_sub(available),
            conditions: conditions(service, counts),
        },
        "StatefulSet" => Status::StatefulSet {
            observed_generation: generation,
            replicas: live,
            ready_replicas: ready,
            available_replicas: available,
            current_replicas: if updated == live { live } else { live - updated },
            updated_replicas: updated,
            // While they differ, `kubectl rollout status` waits.
            current_revision,
            update_revision,
        },
        "DaemonSet" => Status::DaemonSet {
            observed_generation: generation,
            desired_number_scheduled: desired,
            current_number_scheduled: live,
            number_misscheduled: 0,
            number_ready: ready,
            number_available: available,
            number_unavailable: desired.saturating_sub(available),
            updated_number_scheduled: updated,
        },
        "Job" => job(service, counts),
        "CronJob" => {
            let Origin { namespace, name, .. } = Origin::of(service);
            let run =
                Run { api_version: "batch/v1", kind: "Job", namespace, name: run_name(&name, service.iteration()) };
            let of_this_run = if counts.succeeded >= desired { counts.ended_at } else { None };
            let last_successful_time = of_this_run.or(service.runs.and_then(|runs| runs.succeeded_at)).map(time);
            let last_schedule_time = service.runs.and_then(|runs| runs.last_at).map(time);
            Status::CronJob {
                active: (live > 0).then_some(run).into_iter().collect(),
                last_schedule_time,
                last_successful_time,
            }
        }
        _ => Status::ReplicaSet {
            observed_generation: generation,
            replicas: live,
            fully_labeled_replicas: live,
            ready_replicas: ready,
            available_replicas: available,
        },
    }
}

/// A workload whose service does not exist yet.
pub fn none(kind: &str) -> Status {
    match kind {
        "DaemonSet" => Status::NoDaemons {
            desired_number_scheduled: 0,
            current_number_scheduled: 0,
            number_misscheduled: 0,
            number_ready: 0,
        },
        "Job" | "CronJob" => Status::NoRuns {},
        _ => Status::NoReplicas { replicas: 0 },
    }
}

pub fn suspended(since: Timestamp) -> Status {
    let suspended = condition("Suspended", true, "JobSuspended", "Job suspended", since);
    Status::Suspended { conditions: [Condition { checked_at: CheckedAt::LastProbeTime(time(since)), ..suspended }] }
}

fn condition(kind: &'static str, holds: bool, reason: &'static str, message: &str, at: Timestamp) -> Condition {
    let status = if holds { "True" } else { "False" };
    let message = message.to_owned();
    let checked_at = CheckedAt::LastUpdateTime(time(at));
    Condition { r#type: kind, status, reason, message, last_transition_time: time(at), checked_at }
}

fn conditions(service: &Service, counts: Counts) -> [Condition; 2] {
    let Counts { desired, live, updated, available, changed_at, .. } = counts;
    let is_done = updated == desired && available == desired && live == desired;
    let needed = match Pace::of(service) {
        // `Recreate`.
        Some(_) if service.spec.update.as_ref().is_some_and(|update| update.parallelism == 0) => desired,
        Some(pace) => pace.min_available(desired),
        None => desired - desired / 4,
    };
    let is_available = available >= needed;
    let (reason, message) = match is_available {
        true => ("MinimumReplicasAvailable", "Deployment has minimum availability."),
        false => ("MinimumReplicasUnavailable", "Deployment does not have minimum availability."),
    };
    let available = condition("Available", is_available, reason, message, changed_at);
    let update = service.update_status.as_ref();
    let paused = update.filter(|update| matches!(update.state, UpdateState::Paused | UpdateState::RollbackPaused));
    let progressing = match paused {
        // `kubectl rollout status` ends at this reason.
        Some(update) => condition("Progressing", false, "ProgressDeadlineExceeded", &update.message, update.started_at),
        None if Order::of(&service.spec).partition == Some(PAUSED) => Condition {
            status: "Unknown",
            ..condition("Progressing", false, "DeploymentPaused", "Deployment is paused", changed_at)
        },
        None if is_done || (updated == live && update.is_some_and(|update| update.completed_at.is_some())) => {
            let text = "The new pods have replaced the old ones.";
            condition("Progressing", true, "NewReplicaSetAvailable", text, changed_at)
        }
        None => condition("Progressing", true, "ReplicaSetUpdated", "Pods are being started.", changed_at),
    };
    [available, progressing]
}

pub fn job(service: &Service, counts: Counts) -> Status {
    let Counts { desired, live, ready, succeeded, failed, began_at, ended_at, .. } = counts;
    let began_at = began_at.unwrap_or(service.meta.created_at);
    let changed_at = ended_at.unwrap_or(began_at);
    let attempts = service.spec.task.restart.as_ref().and_then(|restart| restart.max_attempts).unwrap_or(0);
    let is_complete = desired > 0 && succeeded >= desired;
    let deadline = if service.runs.is_none() { Order::of(&service.spec).deadline } else { None };
    let is_late = deadline.is_some_and(|time| ended_at.is_some_and(|at| at >= service.meta.created_at.after(time)));
    let end = match is_complete {
        true => Some(("Complete", "CompletionsReached", "All pods succeeded.")),
        false if live == 0 && failed > attempts => {
            Some(("Failed", "BackoffLimitExceeded", "Job has reached the specified backoff limit"))
        }
        false if live == 0 && is_late => {
            Some(("Failed", "DeadlineExceeded", "Job was active longer than specified deadline"))
        }
        false => None,
    };
    let ended = |(kind, reason, message)| Condition {
        checked_at: CheckedAt::LastProbeTime(time(changed_at)),
        ..condition(kind, true, reason, message, changed_at)
    };
    Status::Job {
        active: live,
        ready,
        succeeded,
        failed,
        start_time: time(began_at),
        completion_time: is_complete.then(|| time(changed_at)),
        conditions: end.map(ended).into_iter().collect(),
    }
}
