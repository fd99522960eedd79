//! Why a task ended, or does not start.

use skep_proto::model::status::{Reason, legacy};
use skep_proto::model::{Task, TaskState};
use skep_proto::reference::without_digest;

/// A task that its node cannot start and tries again: it has a reason before it runs.
pub fn is_stuck(task: &Task) -> bool {
    (TaskState::Assigned..TaskState::Running).contains(&task.status.state) && task.status.reason.is_some()
}

/// In a few words, for the end of a sentence.
pub fn summary(task: &Task) -> String {
    match &task.status.reason {
        Some(Reason::ImageUnavailable { image, .. }) => {
            // A status that was stored without its code does not say which image it is.
            let first = if image.is_empty() { task.spec.containers.first() } else { None };
            format!("the image {} cannot be pulled", without_digest(first.map_or(image, |first| &first.image)))
        }
        Some(Reason::BindSourceMissing { path }) => format!("the bind source {path} does not exist"),
        _ => end_of(task),
    }
}

/// Why a task ended.
pub fn end_of(task: &Task) -> String {
    let exit_code = match (&task.status.reason, task.in_place()) {
        (Some(Reason::Exited { exit_code, .. }), _) => task.status.exit_code.or(Some(*exit_code)),
        (None, Some(status)) => status.last_crash().map(|run| run.exit_code),
        _ => task.status.exit_code,
    };
    match (&task.status.reason, exit_code) {
        (Some(reason), _) if reason.is_out_of_memory() => "out of memory".into(),
        (Some(Reason::NotListening { port, .. }), _) => format!("nothing listened on port {port}"),
        (Some(Reason::Unhealthy { detail, .. }), _) if detail.is_empty() => "unhealthy container".into(),
        (Some(Reason::Unhealthy { detail, .. }), _) => format!("unhealthy container: {detail}"),
        (_, Some(137)) => "killed (exit code 137)".into(),
        (Some(Reason::Exited { detail, .. }), Some(code)) if code != 0 && !detail.is_empty() => {
            format!("exit code {code}, {}", legacy::without_runtime_steps(detail))
        }
        (_, Some(code)) if code != 0 => format!("exit code {code}"),
        (Some(Reason::StartFailed { detail, .. }), _) => legacy::without_runtime_steps(detail).to_owned(),
        (Some(reason), _) => reason.to_string(),
        (None, _) => "it ended".into(),
    }
}
