//! Derives from a service's tasks why it does not run, and whether another attempt will follow.

use std::time::Duration;

use skep_docker_json::types::service::{RestartPolicy, Service};
use skep_docker_json::types::task::Task;
use skep_proto::labels::SCHEDULE_LABEL;
use skep_proto::model::status::Reason;

/// Time for the cluster to create a new task, after the delay of the restart policy.
const GRACE: Duration = Duration::from_secs(10);
/// Default delay of the restart policy.
const DELAY: Duration = Duration::from_secs(5);

/// Whether it is a job with a schedule, which decides when it runs.
pub fn is_scheduled(service: &Service) -> bool {
    service.spec.mode.is_job() && service.spec.labels.contains_key(SCHEDULE_LABEL)
}

/// The tasks that must run or complete. A global service needs those that are `live`.
pub fn wanted(service: &Service, live: usize) -> usize {
    let mode = &service.spec.mode;
    let replicas = mode.replicated.as_ref().and_then(|mode| mode.replicas);
    let counted = replicas.or(mode.replicated_job.as_ref().and_then(|mode| mode.total_completions));
    counted.map_or(live.max(1), |count| usize::try_from(count).unwrap_or(usize::MAX))
}

fn restart_policy(service: &Service) -> RestartPolicy {
    service.spec.task_template.restart_policy.clone().unwrap_or_default()
}

fn has_failed(task: &Task) -> bool {
    matches!(task.status.state.as_str(), "failed" | "rejected")
}

pub fn newest_failed<'a>(tasks: impl Iterator<Item = &'a Task>) -> Option<&'a Task> {
    tasks.filter(|task| has_failed(task)).max_by_key(|task| task.status.timestamp.parse::<jiff::Timestamp>().ok())
}

/// The newest failed task, unless another one runs in its slot.
pub fn failed<'a>(tasks: &[&'a Task]) -> Option<&'a Task> {
    let newest = newest_failed(tasks.iter().copied())?;
    let runs =
        |task: &&Task| task.status.state == "running" && task.slot == newest.slot && task.node_id == newest.node_id;
    (!tasks.iter().any(runs)).then_some(newest)
}

/// A short reason for the end of a failed task.
pub fn end_of(task: &Task) -> String {
    let code = task.status.container_status.as_ref().map_or(0, |status| status.exit_code);
    match task.status.reason() {
        None | Some(Reason::Exited { .. }) if code != 0 => format!("exited with {code}"),
        _ => task.status.err.clone(),
    }
}

/// The time without a new task after which the restart policy allows no further attempt. `None` while another attempt
/// is possible.
pub fn given_up(service: &Service, tasks: &[&Task]) -> Option<Duration> {
    if !tasks.iter().any(|task| has_failed(task)) || !tasks.iter().all(|task| task.has_ended()) {
        return None;
    }
    let policy = restart_policy(service);
    if policy.condition == "none" {
        return Some(Duration::ZERO);
    }
    // Without a limit, attempts never end.
    policy.max_attempts.filter(|most| *most > 0)?;
    Some(policy.delay.and_then(|nanos| u64::try_from(nanos).ok()).map_or(DELAY, Duration::from_nanos) + GRACE)
}

/// Explains a service whose command ends without an error, and is started again.
pub fn early_exit(service: &Service, tasks: &[&Task]) -> Option<String> {
    let has = |state: &str| tasks.iter().any(|task| task.status.state == state);
    let is_restarted = ["", "any"].contains(&&*restart_policy(service).condition) && !service.spec.mode.is_job();
    (is_restarted && has("complete") && !has("running"))
        .then(|| "its command exits with 0; one that runs once needs --mode replicated-job".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn task(state: &str, slot: u64, code: i64) -> Task {
        let mut status =
            json!({"State": state, "Err": "task: non-zero exit (64)", "ContainerStatus": {"ExitCode": code}});
        status["Reason"] = json!({"Code": "Exited", "ExitCode": 64, "IsOutOfMemory": false, "Detail": ""});
        from_value(json!({"Slot": slot, "Status": status})).unwrap()
    }

    fn service(policy: Value) -> Service {
        from_value(json!({"Spec": {"Mode": {"ReplicatedJob": {}}, "TaskTemplate": {"RestartPolicy": policy}}})).unwrap()
    }

    #[test]
    fn a_failed_task_is_reported_until_another_one_runs_in_its_slot() {
        let bad = task("failed", 1, 64);
        let up = task("running", 1, 0);
        assert_eq!(failed(&[&bad]).map(end_of).as_deref(), Some("exited with 64"));
        assert!(failed(&[&bad, &up]).is_none());
        assert!(failed(&[&up]).is_none());
    }

    #[test]
    fn a_service_without_further_attempts_is_recognised() {
        let bad = task("failed", 1, 1);
        let starting = task("starting", 1, 0);
        let once = service(json!({"Condition": "none"}));
        assert_eq!(given_up(&once, &[&bad]), Some(Duration::ZERO));
        assert_eq!(given_up(&once, &[&bad, &starting]), None);
        let limited = service(json!({"Condition": "on-failure", "MaxAttempts": 2, "Delay": 1_000_000_000}));
        assert_eq!(given_up(&limited, &[&bad]), Some(Duration::from_secs(11)));
        assert_eq!(given_up(&service(json!({"Condition": "on-failure"})), &[&bad]), None);
        assert_eq!(given_up(&once, &[&task("complete", 1, 0)]), None);
    }

    #[test]
    fn a_command_that_exits_with_0_is_explained_if_it_is_restarted() {
        let explain = |condition| {
            let mut replicated = service(json!({"Condition": condition}));
            replicated.spec.mode.replicated_job = None;
            early_exit(&replicated, &[&task("complete", 1, 0)])
        };
        assert_eq!(["any", "none"].map(|condition| explain(condition).is_some()), [true, false]);
    }
}
