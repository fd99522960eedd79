//! Reads the sentences of a task's status.
//!
//! A pod's status is read from its message where it has no code: in stored entries and snapshots from before codes
//! existed, and if the code is too large to be sent. An error text without a code stays plain text.

use super::{ContainerRun, PodContainerStatus, PodStatus, TaskPhase};
use crate::model::Timestamp;
use crate::text::MAX_STATUS_TEXT;

#[cfg(test)]
mod tests;

/// The status of a pod from a task's message; `None` for any other message.
///
/// Raft's state machine asks this for entries without codes, so accepting other messages than these would change
/// the state that a stored log replays to.
pub fn pod_status(message: &str) -> Option<PodStatus> {
    let (message, ends) = message.split_once("; ends:").unwrap_or((message, ""));
    let (phase, restarts) = message.split_once("; restarts:").unwrap_or((message, ""));
    let phase = TaskPhase::ALL.into_iter().find(|known| known.as_str() == phase)?;
    let container = |count: &str| Some(PodContainerStatus { restarts: count.parse().ok()?, ..Default::default() });
    let mut containers: Vec<_> = restarts.split_whitespace().map(container).collect::<Option<_>>()?;
    // A message has no room for the restarts of more containers.
    for (index, run) in ends.split_whitespace().filter_map(run).filter(|(index, _)| *index < MAX_STATUS_TEXT / 2) {
        containers.resize(containers.len().max(index + 1), PodContainerStatus::default());
        containers[index].last_run = Some(run);
    }
    Some(PodStatus { phase, containers })
}

/// For display: Docker's text for a process that cannot be started, without the steps before the cause.
pub fn without_runtime_steps(detail: &str) -> &str {
    let cause = detail.split_once("unable to start container process: ");
    cause.map_or(detail, |(_, cause)| cause.trim_end_matches(": unknown"))
}

/// `INDEX,CODE,START,END[,oom]`.
fn run(text: &str) -> Option<(usize, ContainerRun)> {
    let plain = text.strip_suffix(",oom");
    let parts: Vec<&str> = plain.unwrap_or(text).split(',').collect();
    let [index, code, started, finished] = parts.as_slice() else { return None };
    let run = ContainerRun {
        exit_code: code.parse().ok()?,
        is_out_of_memory: plain.is_some(),
        started_at: Timestamp(started.parse().ok()?),
        finished_at: Timestamp(finished.parse().ok()?),
    };
    Some((index.parse().ok()?, run))
}
