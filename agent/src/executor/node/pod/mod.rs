//! Tasks of several containers, with the rules of Kubernetes' pods: the state of the task, and the order of its
//! containers. This file is pure; the modules below do the probes and hooks.
//!
//! | role | it is started | its end |
//! |---|---|---|
//! | init | when the init containers and sidecars before it are done | a success starts the next one, a failure ends the task |
//! | sidecar | likewise; it is done when its startup probe has succeeded | it is restarted, see [`to_restart`] |
//! | main | when all of the above are done | ends the task, see [`decisive`], or it is restarted |

pub mod contents;
pub mod folders;
pub mod probe_action;
pub mod probes;
pub mod status;
mod tls;
pub mod watchers;

use std::time::Duration;

use skep_proto::model::engine::{Container, ContainerState, ContainerStatus};
use skep_proto::model::pod::Role;
use skep_proto::model::status::ContainerRun;
use skep_proto::model::task::{RestartCondition, RestartPolicy};
use skep_proto::model::{ContainerSpec, HealthStatus, TaskSpec, Timestamp};

use crate::executor::{Containers, Exit, Running};
use skep_runner::is_live;

/// The results of a container's probes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probed {
    /// The startup probe has succeeded, or there is none.
    pub started: bool,
    /// The readiness probe succeeds, or there is none.
    pub ready: bool,
    /// Why the container must be stopped.
    pub failed: Option<String>,
}

impl Probed {
    /// The results of a container without probes.
    pub const FINE: Self = Self { started: true, ready: true, failed: None };
}

/// A container of a task, as it is on the node.
#[derive(Debug, Clone)]
pub struct Member {
    pub role: Role,
    pub in_place: InPlace,
    /// Its name in the task.
    pub name: String,
    /// The container; `None` when it does not exist.
    pub container: Option<Container>,
    pub probed: Probed,
}

/// When a main container that has ended is restarted in its task. All but the last are for the policy to restart always.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InPlace {
    /// If it ran for [`RAN_WELL`], and another container still runs.
    BesideOthers,
    /// If it ran for [`RAN_WELL`].
    AfterGoodRun,
    /// Another task would lack the content of the pod's `emptyDir`.
    Always,
    /// The same for a pod that is restarted after failures. Not for a job, whose failures are counted by task.
    AfterFailure,
}

impl InPlace {
    /// For a pod with details.
    pub fn of(task: &TaskSpec) -> Self {
        let mut mounts = task.containers.iter().flat_map(|container| &container.mounts);
        let is_retried =
            |policy: &RestartPolicy| policy.condition == RestartCondition::OnFailure && policy.max_attempts.is_none();
        match mounts.any(|mount| mount.volume.as_ref().is_some_and(|volume| volume.scratch)) {
            true if task.restart.as_ref().is_some_and(is_retried) => Self::AfterFailure,
            true => Self::Always,
            false => Self::AfterGoodRun,
        }
    }
}

/// A main container that ran for this time is restarted in place. An earlier end is the task's failure, because updates
/// and restart policies must see it.
const RAN_WELL: Duration = Duration::from_secs(10);
/// After a run of this length the next pause is the shortest one (kubelet).
const FORGIVEN: Duration = Duration::from_secs(600);
/// The longest pause before a restart (kubelet, `MaxContainerBackOff`).
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

pub fn role(spec: &ContainerSpec) -> Role {
    spec.pod.as_ref().map_or(Role::Main, |pod| pod.role)
}

impl Member {
    fn end(&self) -> Option<Exit> {
        self.container.as_ref().and_then(end_of)
    }

    /// `None` unless it has run and ended.
    pub fn last_run(&self) -> Option<ContainerRun> {
        let exit_code = self.end()?.code;
        let state = &self.container.as_ref()?.state;
        let (started_at, finished_at) = state.started_at.zip(state.finished_at)?;
        Some(ContainerRun { exit_code, is_out_of_memory: state.oom_killed, started_at, finished_at })
    }

    fn is_live(&self) -> bool {
        self.container.as_ref().is_some_and(|container| is_live(container.state.status))
    }

    pub fn was_never_started(&self) -> bool {
        self.container.is_some() && !self.is_live() && self.end().is_none()
    }

    fn has_failed(&self) -> bool {
        self.end().is_some_and(|exit| exit.code != 0 || !exit.error.is_empty() || exit.unhealthy)
    }

    /// The containers after it may start.
    fn is_done(&self) -> bool {
        match self.role {
            Role::Init => self.end().is_some() && !self.has_failed(),
            Role::Sidecar | Role::Main => self.is_live() && self.probed.started,
        }
    }

    /// How long it ran; `None` when it never did.
    fn ran(&self) -> Option<Duration> {
        let state = &self.container.as_ref()?.state;
        Some(state.finished_at.unwrap_or(Timestamp(0)).since(state.started_at?))
    }

    fn ended_at(&self) -> Timestamp {
        self.container.as_ref().and_then(|c| c.state.finished_at).unwrap_or(Timestamp(0))
    }
}

/// The containers in the order of their starts: init containers and sidecars as declared, then the main ones.
fn in_turn(members: &[Member]) -> impl Iterator<Item = (usize, &Member)> {
    let first = members.iter().enumerate().filter(|(_, member)| member.role != Role::Main);
    first.chain(members.iter().enumerate().filter(|(_, member)| member.role == Role::Main))
}

/// Whether a container that ends is restarted while its task continues. That needs another running container that is no
/// init container: without one the task has ended. A sidecar is always restarted, a main container if it ran for
/// [`RAN_WELL`] and the task's policy is to restart always.
fn is_restarted(index: usize, members: &[Member], restart: RestartCondition) -> bool {
    let stays = |(other, member): (usize, &Member)| other != index && member.role != Role::Init && member.is_live();
    let in_place = members[index].in_place;
    let outlives = restart == RestartCondition::Any && in_place != InPlace::BesideOthers;
    let continues = || outlives || (members.iter().enumerate().any(stays) && !are_done(members));
    let Some(ran) = members[index].ran() else { return false };
    match members[index].role {
        Role::Init => false,
        Role::Sidecar => continues(),
        Role::Main if in_place == InPlace::AfterFailure => members[index].is_live() || members[index].has_failed(),
        Role::Main => {
            restart == RestartCondition::Any
                && (members[index].is_live() || ran >= RAN_WELL || in_place == InPlace::Always)
                && continues()
        }
    }
}

/// The containers that have ended and are to be restarted, each after its pause.
pub fn to_restart(members: &[Member], restart: RestartCondition) -> Vec<usize> {
    let ended = (0..members.len()).filter(|index| members[*index].end().is_some());
    ended.filter(|index| is_restarted(*index, members, restart)).collect()
}

/// The running containers whose probes have failed and that are to be restarted.
pub fn failed_probes(members: &[Member], restart: RestartCondition) -> Vec<usize> {
    let has_failed = |index: &usize| members[*index].is_live() && members[*index].probed.failed.is_some();
    (0..members.len()).filter(has_failed).filter(|index| is_restarted(*index, members, restart)).collect()
}

/// The number of ends in a row with this one; `before` is the number without it.
pub fn ends_in_a_row(member: &Member, before: u32) -> u32 {
    if member.ran().is_some_and(|ran| ran >= FORGIVEN) { 1 } else { before.saturating_add(1) }
}

/// The pause before a restart: 1 s after the first end, 10 s after the second in a row, doubled with each further one.
pub fn restart_pause(ends: u32) -> Duration {
    match ends {
        0 | 1 => Duration::from_secs(1),
        more => {
            Duration::from_secs(10).saturating_mul(1u32.checked_shl(more - 2).unwrap_or(u32::MAX)).min(LONGEST_PAUSE)
        }
    }
}

/// The containers with which a task begins, whether they exist or not; none once it has begun.
pub fn first_to_start(members: &[Member]) -> Vec<usize> {
    if members.iter().any(|member| member.is_live() || member.end().is_some()) {
        return Vec::new();
    }
    let first_init = members.iter().position(|member| member.role != Role::Main);
    first_init.map_or_else(|| (0..members.len()).collect(), |index| vec![index])
}

/// The containers to be started now, in this order.
pub fn next_to_start(members: &[Member]) -> Vec<usize> {
    let mut turn = Vec::new();
    for (index, member) in in_turn(members) {
        if member.was_never_started() {
            turn.push(index);
        }
        // Main containers wait for no other main one.
        if member.role != Role::Main && !member.is_done() {
            break;
        }
    }
    turn
}

/// The state of the task. `restart` is the condition of its restart policy, `running` has the state of its sandbox.
pub fn task_state(members: &[Member], restart: RestartCondition, running: Running) -> Containers {
    if let Some(exit) = decisive(members, restart) {
        return Containers::Ended(exit);
    }
    let was_started = |member: &&Member| member.is_live() || member.end().is_some();
    let missing = members.iter().any(|member| member.container.is_none());
    if members.iter().filter(was_started).count() == 0 {
        // Creation is repeated for containers that were not created, or that a client removed.
        return if missing { Containers::Absent } else { Containers::Created };
    }
    if missing {
        let error = "a container of the task is gone from its node".to_owned();
        return Containers::Ended(Exit { error, ..Exit::default() });
    }
    let main = members.iter().filter(|member| member.role == Role::Main).filter_map(|m| m.container.as_ref());
    let waits = !to_restart(members, restart).is_empty();
    Containers::Running(Running {
        pid: main.map(|container| container.state.pid).next().unwrap_or_default(),
        health: health(members, restart),
        unready: waits || members.iter().any(|member| member.is_live() && !member.probed.ready),
        unfinished: members.iter().any(Member::was_never_started),
        ..running
    })
}

/// The container's end that ends the task, if there is one.
///
/// A failure of a container that is not restarted ends the task; of several failures the first counts. A main container
/// that succeeds also ends a task that is restarted always. A task that runs to completion ends with its last main
/// container.
fn decisive(members: &[Member], restart: RestartCondition) -> Option<Exit> {
    let mains = || members.iter().filter(|member| member.role == Role::Main);
    if are_done(members)
        && to_restart(members, restart).is_empty()
        && let Some(last) = mains().max_by_key(|member| member.ended_at())
    {
        return last.end();
    }
    let decides = |member: &&Member| match member.role {
        Role::Main => member.has_failed() || (restart == RestartCondition::Any && member.end().is_some()),
        Role::Init => member.has_failed(),
        Role::Sidecar => member.end().is_some(),
    };
    let restarted = to_restart(members, restart);
    let others = members.iter().enumerate().filter(|(index, _)| !restarted.contains(index)).map(|(_, member)| member);
    let first = others.filter(decides).min_by_key(|member| member.ended_at())?;
    let mut exit = first.end()?;
    if let Some(why) = &first.probed.failed {
        exit = Exit { error: format!("{}: {why}", first.name), unhealthy: true, ..exit };
    }
    if !first.name.is_empty() && members.len() > 1 && exit.error.is_empty() {
        let kind = match first.role {
            Role::Main if exit.code == 0 => return Some(exit),
            Role::Main => "container",
            Role::Init => "init container",
            Role::Sidecar => "sidecar",
        };
        exit.error = format!("{kind} {} ended", first.name);
    }
    Some(exit)
}

/// All main containers have succeeded.
fn are_done(members: &[Member]) -> bool {
    members
        .iter()
        .filter(|member| member.role == Role::Main)
        .all(|member| member.end().is_some() && !member.has_failed())
}

/// The worst health of the containers. One that is to be restarted counts as starting.
fn health(members: &[Member], restart: RestartCondition) -> Option<HealthStatus> {
    let mut worst = None;
    let mut consider = |status: HealthStatus| {
        let rank = |status: HealthStatus| match status {
            HealthStatus::Unhealthy => 2,
            HealthStatus::Starting => 1,
            HealthStatus::Healthy => 0,
        };
        if worst.is_none_or(|known| rank(status) > rank(known)) {
            worst = Some(status);
        }
    };
    let restarted = to_restart(members, restart);
    let failed = failed_probes(members, restart);
    for (index, member) in members.iter().enumerate() {
        if restarted.contains(&index) || failed.contains(&index) {
            consider(HealthStatus::Starting);
            continue;
        }
        if let Some(health) = member.container.as_ref().and_then(|container| container.health.as_ref()) {
            consider(health.status);
        }
        if member.probed.failed.is_some() {
            consider(HealthStatus::Unhealthy);
        }
        let starts = member.is_live() && (member.role == Role::Init || !member.probed.started || !member.probed.ready);
        if starts || member.was_never_started() {
            consider(HealthStatus::Starting);
        }
    }
    worst
}

/// The groups of containers in the order of their stops. Sidecars are last, in the reverse of their starts.
pub fn stop_order(members: &[Member]) -> Vec<Vec<usize>> {
    let mut first = Vec::new();
    let mut groups = Vec::new();
    for (index, member) in members.iter().enumerate() {
        match member.role {
            Role::Main | Role::Init => first.push(index),
            Role::Sidecar => groups.push(vec![index]),
        }
    }
    groups.push(first);
    groups.reverse();
    groups
}

/// How a container ended; `None` when it runs or was never started.
fn end_of(container: &Container) -> Option<Exit> {
    let state = &container.state;
    let ended = match state.status {
        ContainerStatus::Exited | ContainerStatus::Dead | ContainerStatus::Removing => true,
        // Its start failed.
        ContainerStatus::Created => !state.error.is_empty(),
        ContainerStatus::Running | ContainerStatus::Paused | ContainerStatus::Restarting => false,
    };
    let unhealthy = container.health.as_ref().is_some_and(|health| health.status == HealthStatus::Unhealthy);
    ended.then(|| Exit {
        code: state.exit_code,
        error: end_error(state),
        unhealthy,
        is_out_of_memory: state.oom_killed,
        is_interrupted: false,
        cause: None,
        pod: None,
    })
}

fn end_error(state: &ContainerState) -> String {
    if state.oom_killed { "OOMKilled".to_owned() } else { state.error.clone() }
}

#[cfg(test)]
mod tests;
