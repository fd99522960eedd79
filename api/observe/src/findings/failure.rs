//! Why a task ended, or does not start.

use skep_proto::model::{Task, TaskState};
use skep_proto::reference::without_digest;

/// A task that its node cannot start and tries again: it has an error before it runs.
pub fn is_stuck(task: &Task) -> bool {
    (TaskState::Assigned..TaskState::Running).contains(&task.status.state) && !task.status.error.is_empty()
}

/// In a few words, for the end of a sentence.
pub fn reason(task: &Task) -> String {
    match missing_image(task) {
        Some(image) => format!("the image {image} cannot be pulled"),
        None => end_of(task),
    }
}

/// The image that a task needs and its node cannot get.
pub fn missing_image(task: &Task) -> Option<&str> {
    let has_run = task.status.state == TaskState::Failed || task.status.exit_code.is_some();
    let error = error_of(task).to_lowercase();
    let is_about_image = ["image", "registry", "manifest", "/v2/", "pull"].iter().any(|word| error.contains(word));
    (!has_run && is_about_image).then(|| task.spec.containers.first().map_or("", |c| without_digest(&c.image)))
}

/// The error without the agent's prefix, and without the steps of Docker's text for a program that cannot be started.
pub fn error_of(task: &Task) -> &str {
    let error = task.status.error.trim_start_matches("task: ");
    match error.split_once("unable to start container process: ") {
        Some((_, cause)) => cause.trim_end_matches(": unknown"),
        None => error,
    }
}

/// Why a task ended.
pub fn end_of(task: &Task) -> String {
    let error = error_of(task);
    match task.status.exit_code {
        _ if error.contains("OOMKilled") => "out of memory".into(),
        Some(137) => "killed (exit code 137)".into(),
        Some(code) if code != 0 => {
            // The agent's text is `non-zero exit (CODE): MORE`.
            let more = error.split_once("): ").map(|(_, more)| format!(", {more}")).unwrap_or_default();
            format!("exit code {code}{more}")
        }
        Some(_) | None if error.is_empty() => "it ended".into(),
        Some(_) | None => error.to_owned(),
    }
}
