//! The status of a workload, counted from the tasks of its service.

use serde_json::{Value, json};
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
            let (state, is_updated) = (task.status.state, task.spec_version == version);
            if is_updated {
                let created = task.meta.created_at;
                counts.began_at = Some(counts.began_at.map_or(created, |began| began.min(created)));
            }
            if state.is_terminal() {
                counts.ended_at = counts.ended_at.max(Some(task.status.at).filter(|_| is_updated));
                counts.succeeded += u64::from(is_updated && state == TaskState::Complete);
                counts.failed += u64::from(is_updated && matches!(state, TaskState::Failed | TaskState::Rejected));
            } else if task.desired < TaskState::Shutdown {
                let is_ready = state == TaskState::Running;
                counts.live += 1;
                counts.updated += u64::from(is_updated);
                counts.ready += u64::from(is_ready);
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

/// `status` of a workload. `generation` is the one that its service has.
pub fn of(kind: &str, service: &Service, counts: Counts, generation: u64, revision: &str) -> Value {
    let Counts { desired, live, updated, ready, .. } = counts;
    match kind {
        "Deployment" => json!({"observedGeneration": generation, "replicas": live, "updatedReplicas": updated,
            "readyReplicas": ready, "availableReplicas": ready, "unavailableReplicas": desired.saturating_sub(ready),
            "conditions": conditions(service, counts)}),
        "StatefulSet" => {
            // While they differ, `kubectl rollout status` waits.
            let current = if updated == live { revision.to_owned() } else { format!("{revision}-before") };
            json!({"observedGeneration": generation, "replicas": live, "readyReplicas": ready, "availableReplicas": ready,
                "currentReplicas": live, "updatedReplicas": updated, "currentRevision": current,
                "updateRevision": revision})
        }
        "DaemonSet" => json!({"observedGeneration": generation, "desiredNumberScheduled": desired,
            "currentNumberScheduled": live, "numberMisscheduled": 0, "numberReady": ready, "numberAvailable": ready,
            "numberUnavailable": desired.saturating_sub(ready), "updatedNumberScheduled": updated}),
        "Job" => job(service, counts),
        "CronJob" => {
            let last = service.runs.and_then(|runs| runs.last_at).map(time);
            let origin = Origin::of(service);
            let run = json!({"apiVersion": "batch/v1", "kind": "Job", "namespace": origin.namespace,
                "name": run_name(&origin.name, service.iteration())});
            let active = if live > 0 { json!([run]) } else { json!([]) };
            json!({"active": active, "lastScheduleTime": last})
        }
        _ => json!({"observedGeneration": generation, "replicas": live, "fullyLabeledReplicas": live,
            "readyReplicas": ready, "availableReplicas": ready}),
    }
}

/// A workload whose service does not exist yet.
pub fn none(kind: &str) -> Value {
    match kind {
        "DaemonSet" => json!({"desiredNumberScheduled": 0, "currentNumberScheduled": 0, "numberMisscheduled": 0,
            "numberReady": 0}),
        "Job" | "CronJob" => json!({}),
        _ => json!({"replicas": 0}),
    }
}

fn condition(kind: &str, holds: bool, reason: &str, message: &str, at: Timestamp) -> Value {
    json!({"type": kind, "status": if holds { "True" } else { "False" }, "reason": reason, "message": message,
        "lastUpdateTime": time(at), "lastTransitionTime": time(at)})
}

fn conditions(service: &Service, counts: Counts) -> Value {
    let Counts { desired, live, updated, ready, changed_at, .. } = counts;
    // A quarter may be missing, as by the default strategy.
    let is_available = ready >= desired - desired / 4;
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
        None if updated == desired && ready == desired && live == desired => {
            let text = "The new pods have replaced the old ones.";
            condition("Progressing", true, "NewReplicaSetAvailable", text, changed_at)
        }
        None => condition("Progressing", true, "ReplicaSetUpdated", "Pods are being started.", changed_at),
    };
    json!([available, progressing])
}

pub fn job(service: &Service, counts: Counts) -> Value {
    let Counts { desired, live, ready, succeeded, failed, began_at, ended_at, .. } = counts;
    let began_at = began_at.unwrap_or(service.meta.created_at);
    let changed_at = ended_at.unwrap_or(began_at);
    let mut status = json!({"active": live, "ready": ready, "succeeded": succeeded, "failed": failed,
        "startTime": time(began_at)});
    let condition = |kind: &str, reason: &str, message: &str| {
        json!([{"type": kind, "status": "True", "reason": reason, "message": message, "lastProbeTime": time(changed_at),
            "lastTransitionTime": time(changed_at)}])
    };
    let attempts = service.spec.task.restart.as_ref().and_then(|restart| restart.max_attempts).unwrap_or(0);
    if desired > 0 && succeeded >= desired {
        status["completionTime"] = json!(time(changed_at));
        status["conditions"] = condition("Complete", "CompletionsReached", "All pods succeeded.");
    } else if live == 0 && failed > attempts {
        let text = "Job has reached the specified backoff limit";
        status["conditions"] = condition("Failed", "BackoffLimitExceeded", text);
    }
    status
}
