//! What a client that watches a release is shown.

use serde::{Deserialize, Serialize};
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::awaited_ports::AwaitedPorts;
use skep_proto::model::service::UpdateState;
use skep_proto::model::stack::release::State;
use skep_proto::model::status::{Reason, TaskPhase};
use skep_proto::model::{ContainerId, Task, TaskState, Timestamp};

use super::judge::{Verdict, judge};
use crate::release::{Member, StoredRelease};
use crate::view::View;

/// It is sent to clients, so fields may only be added.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleaseStatus {
    pub state: State,
    /// It has no verdict yet, and all its tasks are ready.
    pub is_serving: bool,
    pub services: Vec<ServiceStatus>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceStatus {
    pub name: String,
    pub wanted: u64,
    pub ready: u64,
    pub is_job: bool,
    pub is_scheduled: bool,
    /// Docker's word for the state of its update.
    pub update: String,
    /// The error of a task, what the service waits for, or a route to a closed port.
    pub trouble: String,
    /// The id of the task that failed last, unless another one runs in its slot.
    pub failed: Option<String>,
    pub restarts_after_success: bool,
}

impl ServiceStatus {
    pub fn is_ready(&self) -> bool {
        self.is_scheduled || self.ready >= self.wanted
    }

    /// `0/1 tasks running, exited with 64`.
    pub fn summary(&self) -> String {
        if self.is_scheduled {
            return "runs by its schedule".to_owned();
        }
        let what = if self.is_job { "completed" } else { "running" };
        let trouble = if self.trouble.is_empty() { String::new() } else { format!(", {}", self.trouble) };
        format!("{}/{} tasks {what}{trouble}", self.ready, self.wanted)
    }
}

pub fn of_release(state: &View, one: &StoredRelease, now: Timestamp) -> ReleaseStatus {
    let members = one.release.services.keys().filter_map(|name| Member::of(state, name, now));
    let show = |member: Member| {
        let mut status = of_service(state, &member);
        if one.release.state == State::Running && !member.is_ready() {
            let trouble = activity(state, &member).unwrap_or(&status.trouble);
            status.trouble = with_old_tasks(old_tasks(state, &member), trouble);
        }
        status.trouble = concealed(state, &member, status.trouble);
        status
    };
    ReleaseStatus {
        state: one.release.state.clone(),
        is_serving: is_serving(state, one, now),
        services: members.map(show).collect(),
    }
}

/// A node's error may quote any field of a spec, and verdicts end up in the logs of CI jobs.
pub(super) fn concealed(state: &View, member: &Member, text: String) -> String {
    if !text.is_empty()
        && let Some(name) = member.service.spec.annotations.labels.get(STACK_LABEL)
        && let Ok(stack) = state.stack(name)
    {
        return stack.conceal(&text);
    }
    text
}

fn is_serving(state: &View, one: &StoredRelease, now: Timestamp) -> bool {
    let (State::Running, Some(written)) = (&one.release.state, one.release.written) else { return false };
    matches!(judge(state, one, written.at, now), Verdict::Serving | Verdict::Succeeded)
}

pub(super) fn of_service(state: &View, member: &Member) -> ServiceStatus {
    let Member { service, rollout } = member;
    ServiceStatus {
        name: member.name().to_owned(),
        wanted: rollout.wanted,
        ready: rollout.ready,
        is_job: service.spec.mode.is_job(),
        is_scheduled: service.runs.is_some(),
        update: member.update().map(UpdateState::word).unwrap_or_default().to_owned(),
        trouble: if member.is_ready() { String::new() } else { trouble(state, member).unwrap_or_default() },
        failed: rollout.failed.map(|task| task.to_string()),
        restarts_after_success: rollout.restarts_after_success,
    }
}

/// Describes what the failed or waiting task of a service is doing now. Unlike [`trouble`], this text never becomes
/// part of a verdict, because a verdict outlasts the task.
fn activity(state: &View, member: &Member) -> Option<&'static str> {
    if member.rollout.may_be_converting {
        return None;
    }
    let task = state.task(member.rollout.failed.or(member.rollout.waiting)?)?;
    let is_up = task.in_place().is_some_and(|status| status.phase == TaskPhase::Unready);
    match task.status.reason {
        Some(Reason::Unhealthy { .. }) if is_up => Some("its container keeps running, but is not healthy yet"),
        None if task.status.state == TaskState::Preparing => Some("its node fetches the image or prepares mounts"),
        _ => None,
    }
}

/// How many tasks of earlier specs serve during an update.
fn old_tasks(state: &View, member: &Member) -> usize {
    if member.update() != Some(UpdateState::Updating) {
        return 0;
    }
    let serves = |task: &&Task| {
        // A pre-deploy step has a greater version than any spec.
        task.spec_version < member.service.spec_version && task.desired == TaskState::Running && task.is_ready()
    };
    state.tasks_of(member.service.id).iter().filter(serves).count()
}

/// Prefixes `trouble` with the number of old tasks. `trouble` comes last, because clients append a log line to it.
fn with_old_tasks(count: usize, trouble: &str) -> String {
    let old = match count {
        0 => return trouble.to_owned(),
        1 => "1 old task still runs".to_owned(),
        _ => format!("{count} old tasks still run"),
    };
    if trouble.is_empty() { old } else { format!("{old}; new version: {trouble}") }
}

fn trouble(state: &View, member: &Member) -> Option<String> {
    let Member { service, rollout } = member;
    let is_updating = member.update() == Some(UpdateState::Updating);
    if rollout.may_be_converting {
        let why = rollout.waiting.and_then(|id| state.task(id)?.status.reason);
        let why = why.map(|reason| format!(" ({reason})")).unwrap_or_default();
        return Some(format!("it is still starting{why}, and is left running because it may be converting its data"));
    }
    if let Some(failed) = rollout.failed.and_then(|id| state.task(id)) {
        return Some(end_of(&failed));
    }
    let Some(task) = rollout.waiting.and_then(|id| state.task(id)) else {
        if let Some(task) = rollout.earlier_migration {
            let container = ContainerId::of_task(task, 0).to_string();
            return Some(format!(
                "waits for the migration of an earlier release; `skep stop {container:.12}` stops that migration"
            ));
        }
        // Before its first task, an update waits for dependencies or runs its pre-deploy steps.
        let status = service.update_status.as_ref()?;
        return (is_updating && rollout.ready == 0).then(|| status.message.clone());
    };
    if let Some(reason) = &task.status.reason {
        Some(reason.to_string())
    } else if task.is_stopped() {
        Some("its container was stopped".to_owned())
    } else if task.desired == TaskState::Ready {
        let awaited: Vec<_> = service.spec.dependencies().iter().map(ToString::to_string).collect();
        (!awaited.is_empty()).then(|| format!("waits for {}", awaited.join(", ")))
    } else if task.status.state == TaskState::Starting {
        let ports: Vec<_> = AwaitedPorts::of(&service.spec, true)?.ports.iter().map(u16::to_string).collect();
        Some(format!("waits until it is healthy or listens on port {}", ports.join(", ")))
    } else {
        None
    }
}

/// Says briefly why a failed task has exited.
pub fn end_of(task: &Task) -> String {
    let crash = task.in_place().and_then(|status| status.last_crash()).map(|run| run.exit_code);
    match (&task.status.reason, task.status.exit_code.or(crash)) {
        (Some(Reason::Exited { exit_code, .. }), _) if *exit_code != 0 => format!("exited with {exit_code}"),
        (None | Some(Reason::Exited { .. }), Some(code)) if code != 0 => format!("exited with {code}"),
        _ => task.status.error(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_of_an_update_counts_the_old_tasks() {
        assert_eq!(with_old_tasks(0, "exited with 1"), "exited with 1");
        assert_eq!(with_old_tasks(1, ""), "1 old task still runs");
        assert_eq!(with_old_tasks(2, "exited with 1"), "2 old tasks still run; new version: exited with 1");
    }
}
