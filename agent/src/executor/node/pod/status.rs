//! The status that a pod reports of its containers.

use skep_proto::model::pod::Role;
use skep_proto::model::status::{ContainerRun, PodContainerState, PodContainerStatus, PodStatus, TaskPhase};
use skep_proto::model::task::RestartCondition;

use super::{Member, to_restart};

/// `earlier` returns the run before a container's present one.
pub fn of(members: &[Member], restart: RestartCondition, earlier: impl Fn(usize) -> Option<ContainerRun>) -> PodStatus {
    let waiting = to_restart(members, restart);
    let container = |(index, member): (usize, &Member)| {
        let is_backing_off = waiting.contains(&index);
        let is_started = member.is_live() && member.probed.started;
        PodContainerStatus {
            state: if is_backing_off { Some(PodContainerState::BackingOff) } else { state(member) },
            is_started,
            is_ready: is_started && member.probed.ready,
            restarts: member.container.as_ref().map_or(0, |found| found.restart_count),
            last_run: if is_backing_off && let Some(run) = member.last_run() { Some(run) } else { earlier(index) },
            message: String::new(),
        }
    };
    let containers: Vec<_> = members.iter().enumerate().map(container).collect();
    let phase = if members.iter().any(|member| member.role == Role::Main && member.was_never_started()) {
        TaskPhase::Initializing
    } else if !waiting.is_empty() {
        TaskPhase::BackingOff
    } else if members.iter().zip(&containers).any(|(member, status)| member.is_live() && !status.is_ready) {
        TaskPhase::Unready
    } else {
        TaskPhase::Ready
    };
    PodStatus { phase, containers }
}

/// `None` if the container does not exist.
fn state(member: &Member) -> Option<PodContainerState> {
    let container = member.container.as_ref()?;
    // A container whose start failed has no times.
    let started_at = container.state.started_at.unwrap_or(container.created_at);
    let finished_at = container.state.finished_at.unwrap_or(started_at);
    Some(match member.end() {
        Some(exit) => PodContainerState::Ended {
            run: ContainerRun {
                exit_code: exit.code,
                is_out_of_memory: exit.is_out_of_memory,
                started_at,
                finished_at,
            },
        },
        None if member.is_live() => PodContainerState::Running { started_at },
        None => PodContainerState::Waiting,
    })
}
