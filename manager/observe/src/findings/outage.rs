//! Services that should run and have no task that serves, whatever the reason.
//!
//! The state does not record whether a task that has ended was ever ready. Where that is unknown, an outage counts from
//! the earlier time: a finding may come early, but never late.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::command_line::quote;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding};
use skep_proto::model::service::UpdateState;
use skep_proto::model::status::Reason;
use skep_proto::model::task::{RestartCondition, RestartPolicy};
use skep_proto::model::{Availability, ServiceMode, Task, TaskState, Timestamp, pre_deploy};

use super::failure::end_of;
use super::{about_service, nodes, routes};
use crate::overview::{Condition, NodeOverview, Overview, ServiceOverview, is_live, place_of};

/// An ordinary deploy or restart is over in this time.
pub const GRACE: Duration = Duration::from_secs(60);
/// A task that was created this soon after another one ended is its replacement.
const REPLACED_WITHIN: Duration = Duration::from_secs(10);
/// A task that failed after this time is assumed to have served until then.
const LONG_LIFE: Duration = Duration::from_secs(600);
/// This many attempts in a row are an outage at once, because the history of a slot may cover less than [`GRACE`].
const ATTEMPTS: usize = 3;

/// Whether it should run, and no task is known to serve at this moment.
pub fn is_absent(overview: &Overview, service: &ServiceOverview) -> bool {
    !own_tasks(service).any(|task| serves(overview, task)) && should_run(overview, service)
}

/// Whether it gets traffic on a node that reports.
pub fn serves(overview: &Overview, task: &Task) -> bool {
    let node = node_of(overview, task).filter(|node| node.is_ready());
    // A status from before an upgrade may lack the state of its pod.
    let is_ready = task.is_ready() || (task.status.state == TaskState::Running && task.status.pod.is_none());
    is_live(task) && is_ready && node.is_some_and(|node| !node.node.unready().contains(&task.id))
}

/// Whether it ran when its node last reported, and the node's host may still be up.
pub fn may_serve(overview: &Overview, task: &Task) -> bool {
    task.status.state == TaskState::Running
        && node_of(overview, task).is_some_and(|node| node.is_silent() || node.node.host_answers())
}

/// Without those of pre-deploy steps.
pub fn own_tasks(service: &ServiceOverview) -> impl Iterator<Item = &Task> {
    service.tasks.iter().filter(|task| !pre_deploy::is_step(task.spec_version))
}

pub fn find(overview: &Overview, service: &ServiceOverview) -> Option<Finding> {
    if !is_absent(overview, service) {
        return None;
    }
    let (since, attempts) = beginning(overview, service);
    if overview.now.since(since) < GRACE && attempts < ATTEMPTS && !replaces_unplaced(overview, service) {
        return None;
    }
    let name = service.name();
    let word = quote(service.name());
    let see_tasks = Advice::command("See the state of its tasks", format!("skep service ps --no-trunc {word}"));
    let unknown = nodes_with(overview, own_tasks(service).filter(|task| may_serve(overview, task)));
    if !unknown.is_empty() {
        return Some(Finding {
            outcome: Outcome::Warning,
            problem: format!(
                "{name} may not be running: its tasks are on {}, without heartbeats",
                nodes::list(&unknown)
            ),
            cause: "They keep their traffic, but a task that fails there is not noticed.".into(),
            advice: vec![Advice::command("Check the nodes", "skep doctor"), see_tasks],
            since,
            ..about_service(Code::ServiceMayNotBeRunning, service)
        });
    }
    let mut reasons = own_tasks(service).filter(|task| is_live(task)).map(|task| &task.status.reason);
    let ends_by_itself = reasons.any(|reason| reason.as_ref().is_some_and(Reason::is_volume_in_transit));
    let mut advice = vec![see_tasks, Advice::logs(name)];
    let policy = service.service.spec.task.restart.as_ref();
    if policy.is_some_and(|policy| policy.condition != RestartCondition::Any) && !own_tasks(service).any(is_live) {
        let text = "Start it again; `restart: unless-stopped` in its file does that after each end";
        advice.push(Advice::command(text, format!("skep service update --force {word}")));
    }
    Some(Finding {
        outcome: if ends_by_itself { Outcome::Warning } else { Outcome::Failed },
        problem: format!("{name} is not running: {}", explain(overview, service, attempts)),
        advice,
        since,
        ..about_service(Code::ServiceNotRunning, service)
    })
}

/// Whether an update has just replaced tasks that never had a node. Those leave no history, and the scheduler has not
/// judged the new ones yet.
fn replaces_unplaced(overview: &Overview, service: &ServiceOverview) -> bool {
    let update = service.service.update_status.as_ref().map(|status| status.state);
    matches!(update, Some(UpdateState::Updating | UpdateState::RollbackStarted))
        && overview.now.since(service.service.meta.created_at) >= GRACE
        && !service.tasks.is_empty()
        && service.tasks.iter().all(|task| task.node.is_none() || task.status.state.is_terminal())
        && own_tasks(service)
            .filter_map(|task| served_until(overview, service, task))
            .all(|until| overview.now.since(until) >= GRACE)
}

fn node_of<'a>(overview: &'a Overview, task: &Task) -> Option<&'a NodeOverview> {
    overview.node_of(task.node?)
}

fn nodes_with<'a>(overview: &'a Overview, tasks: impl Iterator<Item = &'a Task>) -> Vec<&'a NodeOverview> {
    let mut seen = BTreeSet::new();
    tasks.filter_map(|task| node_of(overview, task)).filter(|node| seen.insert(node.node.id)).collect()
}

fn restart_delay(service: &ServiceOverview) -> Duration {
    let policy = service.service.spec.task.restart.as_ref();
    policy.and_then(|policy| policy.delay).unwrap_or(RestartPolicy::DEFAULT_DELAY)
}

fn should_run(overview: &Overview, service: &ServiceOverview) -> bool {
    let spec = &service.service.spec;
    let restart = spec.task.restart.as_ref().map(|policy| policy.condition).unwrap_or_default();
    let tasks = &**service.tasks;
    if tasks.iter().any(is_live) && tasks.iter().filter(|task| is_live(task)).all(Task::is_stopped) {
        return false;
    }
    let is_wanted = match spec.mode {
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => return tasks.iter().any(is_live),
        ServiceMode::Replicated { replicas } => replicas > 0,
        // Only live tasks count as desired, and a constraint may rightly match no node.
        ServiceMode::Global => {
            let mut newest = tasks.chunk_by(|a, b| place_of(a) == place_of(b)).filter_map(<[Task]>::last);
            newest.any(|task| is_live(task) || ended_unasked(overview, service, task))
        }
    };
    let is_one_off = service.condition == Condition::Completed && restart != RestartCondition::Any;
    // A long restart delay after a success is Swarm's way to run something periodically.
    let is_pause = |task: &Task| is_live(task) && task.desired == TaskState::Ready;
    let is_between_runs = restart_delay(service) >= GRACE
        && tasks.iter().any(is_pause)
        && last_ended(service).is_some_and(|task| task.status.state == TaskState::Complete);
    is_wanted && (!(is_one_off || is_between_runs) || !routes::addresses(service).is_empty())
}

fn ended_unasked(overview: &Overview, service: &ServiceOverview, task: &Task) -> bool {
    let Some(node) = node_of(overview, task).filter(|node| node.node.spec.availability != Availability::Drain) else {
        return false;
    };
    let has_exited = matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected);
    let is_lost = !node.is_ready() && task.status.state != TaskState::Shutdown;
    task.spec_version == service.service.spec_version && (has_exited || is_lost)
}

fn last_ended(service: &ServiceOverview) -> Option<&Task> {
    own_tasks(service).filter(|task| task.status.state.is_terminal()).max_by_key(|task| task.status.at)
}

/// When the outage began, and how many tasks have ended since then.
pub fn beginning(overview: &Overview, service: &ServiceOverview) -> (Timestamp, usize) {
    let tasks = &**service.tasks;
    let oldest_live = tasks.iter().filter(|task| is_live(task)).map(|task| task.meta.created_at).min();
    let last_change = || tasks.iter().map(|task| task.meta.updated_at).fold(service.service.meta.updated_at, Ord::max);
    // Those that are about to be deleted are no history: such a task may be a spare that never ran.
    let stays = |task: &&Task| task.desired != TaskState::Remove || !task.status.state.is_terminal();
    let served = own_tasks(service).filter(stays).filter_map(|task| served_until(overview, service, task)).max();
    let served = served.unwrap_or_default();
    let mut ended: Vec<&Task> =
        tasks.iter().filter(stays).filter(|task| !is_live(task) && task.meta.updated_at > served).collect();
    ended.sort_by_key(|task| std::cmp::Reverse(task.meta.updated_at));
    let mut since = oldest_live.unwrap_or_else(last_change);
    let mut places = Vec::new();
    // The history of a service that was off for a while is not a part of this outage.
    for task in ended {
        if since.since(task.meta.updated_at) <= REPLACED_WITHIN {
            since = since.min(task.meta.created_at);
            if task.status.state.is_terminal() && !pre_deploy::is_step(task.spec_version) {
                places.push(place_of(task));
            }
        }
    }
    if is_prolonged_by_update(service, since) {
        // A spec that is held has stopped no task, and its predecessors may have left none.
        let is_held = service.service.clearance.is_some_and(|own| !own.is_cleared);
        let history = tasks.iter().filter(stays).map(|task| task.meta.created_at);
        since = history.chain(is_held.then_some(service.service.meta.created_at)).fold(since, Ord::min);
    }
    places.sort_unstable();
    (since.max(served), places.chunk_by(|a, b| a == b).map(<[_]>::len).max().unwrap_or(0))
}

/// Whether an outage that seems to begin at `since` may be older, because an update has made new tasks.
fn is_prolonged_by_update(service: &ServiceOverview, since: Timestamp) -> bool {
    let may_be_one_off = own_tasks(service).any(|task| task.status.state == TaskState::Complete);
    had_replicas(service) && !may_be_one_off && since.since(service.service.meta.updated_at) <= REPLACED_WITHIN
}

/// Whether it had replicas before its last update. Unknown, and so `false`, once it was autoscaled.
pub fn had_replicas(service: &ServiceOverview) -> bool {
    let mode = service.service.previous.as_ref().map(|previous| previous.spec.mode);
    // A spec that was held until it was replaced is not kept as the previous one.
    let mode = mode.or_else(|| service.service.clearance.map(|_| service.service.spec.mode));
    service.service.decision.is_none() && matches!(mode, Some(ServiceMode::Replicated { replicas: 1.. }))
}

/// `None` unless the task did its work, or was stopped on purpose.
fn served_until(overview: &Overview, service: &ServiceOverview, task: &Task) -> Option<Timestamp> {
    let life = task.status.at.after(overview.ahead).since(task.meta.created_at);
    let is_stopping = task.status.state == TaskState::Running
        && !is_live(task)
        && node_of(overview, task).is_some_and(NodeOverview::is_ready);
    let has_worked = match task.status.state {
        TaskState::Complete => service.service.spec.mode.is_job() || life > restart_delay(service) + REPLACED_WITHIN,
        TaskState::Failed => life > LONG_LIFE,
        // Without an exit code it has never started.
        state => state == TaskState::Shutdown && task.status.exit_code.is_some(),
    };
    // A single restart in place begins an outage, and a series of them is one.
    let was_ready = task.status.state == TaskState::Running
        && task.in_place().is_some_and(|status| {
            status.last_runs().all(|(_, run)| status.ends() < ATTEMPTS || run.finished_at.since(run.started_at) > GRACE)
        });
    // The task of a lost node gets a successor at once, but is stopped only when that has a node.
    if was_ready && !is_live(task) && node_of(overview, task).is_some_and(NodeOverview::is_lost) {
        let age = |task: &Task| (place_of(task), task.meta.created_at, task.id);
        let next = service.tasks.get(service.tasks.partition_point(|other| age(other) <= age(task)));
        let replaced_at = next.filter(|next| place_of(next) == place_of(task)).map(|next| next.meta.created_at);
        return replaced_at.into_iter().chain([task.meta.updated_at]).min();
    }
    (is_stopping || has_worked || was_ready).then_some(task.meta.updated_at)
}

/// For the end of a sentence.
fn explain(overview: &Overview, service: &ServiceOverview, attempts: usize) -> String {
    let is_lost = |task: &Task| node_of(overview, task).is_some_and(NodeOverview::is_lost);
    let live = service.tasks.iter().filter(|task| is_live(task) && !is_lost(task));
    let furthest = live.max_by_key(|task| task.status.state);
    let open = own_tasks(service).filter(|task| !task.status.state.is_terminal() && is_lost(task));
    let lost = nodes_with(overview, open);
    match (furthest, last_ended(service)) {
        (Some(_), Some(last)) if attempts >= ATTEMPTS => format!("its tasks end soon after their start, {}", end(last)),
        (Some(task), _) => progress(overview, task),
        (None, _) if !lost.is_empty() => {
            format!(
                "its tasks are on {}, which {} down",
                nodes::list(&lost),
                if lost.len() == 1 { "is" } else { "are" }
            )
        }
        (None, Some(last)) if last.status.state == TaskState::Rejected && is_restarted(service) => {
            format!("its node has rejected it, and it is tried again: {}", end(last))
        }
        (None, Some(last)) => format!("its last task is not replaced, {}", end(last)),
        (None, None) => "it has no task".into(),
    }
}

fn is_restarted(service: &ServiceOverview) -> bool {
    let policy = service.service.spec.task.restart.clone().unwrap_or_default();
    policy.condition != skep_proto::model::task::RestartCondition::None
        && policy.max_attempts.is_none_or(|most| most == 0)
}

fn end(task: &Task) -> String {
    if task.status.state == TaskState::Complete { "exit code 0".into() } else { end_of(task) }
}

fn progress(overview: &Overview, task: &Task) -> String {
    let on = node_of(overview, task).map(|node| format!(" on {}", node.name())).unwrap_or_default();
    match (&task.status.reason, task.status.state) {
        (Some(reason), _) => reason.to_string(),
        _ if pre_deploy::is_step(task.spec_version) => format!("its pre-deploy step{on} has not finished"),
        (None, TaskState::Running) => format!("its task{on} has started, but is not ready"),
        (None, TaskState::Starting) => format!("its task{on} has started, but is not healthy or does not listen yet"),
        (None, TaskState::Ready) => format!("its task{on} waits for the restart delay, or for another task to stop"),
        (None, TaskState::Preparing) => format!("its task{on} still pulls its image or prepares its mounts"),
        (None, state) => format!("its task{on} is still {}", state.as_str()),
    }
}
