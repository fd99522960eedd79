//! Findings about services: tasks without a node, images that cannot be pulled, tasks that fail, updates that stopped.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::command_line::quote;
use skep_proto::model::action::Action;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::service::{FailureAction, UpdateState};
use skep_proto::model::status::Reason;
use skep_proto::model::{Availability, Task, TaskState, Timestamp};

use super::failure::{is_stuck, summary};
use super::{
    Outputs, about_service, dependencies, in_place, members, outage, placement, restarts, routes, volumes, workloads,
};
use crate::overview::{Condition, Overview, ServiceOverview, is_live};
use skep_proto::quantity::count;

/// How long a rollback that happened by itself is shown.
const ROLLBACK_SHOWN: Duration = Duration::from_secs(3600);
/// Older failures are not counted.
const COUNTED: Duration = Duration::from_secs(600);

pub fn find(overview: &Overview, service: &ServiceOverview, outputs: &Outputs) -> Option<Finding> {
    let mut outage = recovering(overview, service).or_else(|| outage::find(overview, service));
    let restarting = restarts::find(overview, service);
    if let (Some(outage), Some(restarting)) = (&mut outage, &restarting)
        && outage.code == Code::ServiceNotRunning
    {
        outage.cause.clone_from(&restarting.cause);
        outage.advice.clone_from(&restarting.advice);
    }
    let candidates = [
        members::held(overview, service),
        unplaced(overview, service),
        in_place::still_starting(service, outputs),
        in_place::find(overview, service, outputs).or_else(|| failing(overview, service, outputs)),
        dependencies::find(overview, service),
        outage_or_update(outage, stopped_update(overview, service, outputs)),
        restarting,
        members::crowded(overview, service),
        workloads::failed_job(service),
        workloads::not_ready(overview, service),
        super::redundancy::replicas_together(overview, service),
    ];
    // The first of the worst, so that a warning hides no failure.
    let mut found = candidates.into_iter().flatten().min_by_key(|finding| Reverse(finding.outcome))?;
    let addresses = routes::addresses(service);
    let can_answer = |task| outage::serves(overview, task) || outage::may_serve(overview, task);
    if !addresses.is_empty() && service.counts.desired > 0 && !outage::own_tasks(service).any(can_answer) {
        let cause = format!("{} No task answers the requests for {}.", found.cause, addresses.join(", "));
        found.cause = cause.trim_start().to_owned();
    }
    Some(found)
}

/// Whether a service's main finding can be the reason why none of its tasks serves.
pub fn explains_outage(code: &Code) -> bool {
    !matches!(code, Code::UpdateRolledBack | Code::ServiceBlocksDrain | Code::MembersShareNode | Code::ReplicasTogether)
}

/// The outage comes first: the finding of a paused update says that the other tasks keep running.
fn outage_or_update(outage: Option<Finding>, update: Option<Finding>) -> Option<Finding> {
    match (outage, update) {
        (Some(outage), Some(paused)) if paused.outcome == Outcome::Failed => Some(Finding {
            outcome: Outcome::Failed,
            cause: format!("{} {}.", outage.cause, paused.problem).trim_start().to_owned(),
            advice: [outage.advice, paused.advice].concat(),
            ..outage
        }),
        (outage, update) => outage.or(update),
    }
}

/// The newest failed task of a service that is failing, if it ran at all.
pub fn failed_to_read(service: &ServiceOverview, now: Timestamp) -> Option<&Task> {
    if let Some(task) = in_place::failing_task(service) {
        return Some(task);
    }
    let has_stopped = |state| matches!(state, UpdateState::Paused | UpdateState::RollbackCompleted);
    if let Some(update) = service.service.update_status.as_ref().filter(|update| has_stopped(update.state))
        && now.since(update.started_at) < ROLLBACK_SHOWN
        && let Some(last) =
            newest_failure(service).filter(|task| task.node.is_some() && task.status.state != TaskState::Rejected)
    {
        return Some(last);
    }
    let is_failing = service.slots.iter().any(|slot| slot.condition == Condition::Failing);
    let last = (is_failing || service.condition == Condition::Failing).then(|| newest_failure(service))??;
    (last.status.state == TaskState::Failed && last.node.is_some()).then_some(last)
}

fn newest_failure(service: &ServiceOverview) -> Option<&Task> {
    failures(service).max_by_key(|task| task.status.at)
}

fn failures(service: &ServiceOverview) -> impl Iterator<Item = &Task> {
    // A task that restarts in place is shut down with the reason of its failure.
    let was_failing = |task: &Task| {
        task.spec.restarts_in_place && task.status.state == TaskState::Shutdown && task.status.reason.is_some()
    };
    service.tasks.iter().filter(move |task| Condition::of(task.status.state) == Condition::Failing || was_failing(task))
}

fn unplaced(overview: &Overview, service: &ServiceOverview) -> Option<Finding> {
    let waiting: Vec<&Task> = service
        .slots
        .iter()
        .filter(|slot| slot.condition == Condition::Waiting)
        .map(|slot| &service.tasks[slot.task])
        .filter(|task| task.status.reason.as_ref().is_some_and(|reason| !reason.is_volume_in_transit()))
        .collect();
    let first = waiting.first()?;
    let reason = placement::explain(overview, service, first.status.reason.as_ref()?);
    // The task that it would replace still runs on a drained node.
    let is_kept = |task: &Task| {
        let node = task.node.and_then(|id| overview.node_of(id));
        let is_drained = node.is_some_and(|n| n.is_ready() && n.node.spec.availability == Availability::Drain);
        is_drained && is_live(task) && task.status.state == TaskState::Running
    };
    let kept: BTreeSet<u32> = service.tasks.iter().filter(|task| is_kept(task)).map(|t| t.slot).collect();
    let volume = match &first.status.reason {
        Some(Reason::VolumeUnavailable { volume, .. } | Reason::VolumeMoveInterrupted { volume, .. }) => {
            Some(Object::Volume(volume.clone()))
        }
        _ => None,
    };
    let (code, outcome, what) = if waiting.iter().all(|task| kept.contains(&task.slot)) {
        (Code::ServiceBlocksDrain, Outcome::Warning, "cannot leave a drained node")
    } else {
        let code = if volume.is_some() { Code::ServiceVolumeUnavailable } else { Code::ServiceUnplaced };
        (code, Outcome::Failed, "cannot be placed")
    };
    Some(Finding {
        outcome,
        problem: format!("{}: {} {what}, {}", service.name(), count(waiting.len(), "task"), reason.short),
        cause: reason.cause,
        advice: reason.advice,
        affected: volume.into_iter().collect(),
        since: waiting.iter().map(|task| task.meta.created_at).min().unwrap_or_default(),
        ..about_service(code, service)
    })
}

/// A warning: the service is down, but nobody has to act.
fn recovering(overview: &Overview, service: &ServiceOverview) -> Option<Finding> {
    let waiting = service.slots.iter().filter(|slot| slot.condition == Condition::Waiting);
    waiting.map(|slot| &service.tasks[slot.task]).find_map(|task| {
        let Some(Reason::VolumeRecovering { volume, is_failover }) = &task.status.reason else { return None };
        let placement::Diagnosis { short, cause, advice } = volumes::explain_recovery(overview, volume, *is_failover);
        let problem = format!("{} waits, {short}", service.name());
        let since = task.meta.created_at;
        Some(Finding {
            outcome: Outcome::Warning,
            problem,
            cause,
            advice,
            since,
            affected: vec![Object::Volume(volume.clone())],
            ..about_service(Code::ServiceVolumeRecovering, service)
        })
    })
}

fn failing(overview: &Overview, service: &ServiceOverview, outputs: &Outputs) -> Option<Finding> {
    let failing = service.slots.iter().filter(|slot| slot.condition == Condition::Failing);
    let mut failing = failing.map(|slot| &service.tasks[slot.task]).peekable();
    failing.peek()?;
    let last = failing.find(|task| is_stuck(task)).or_else(|| newest_failure(service))?;
    let recent: Vec<&Task> = failures(service).filter(|task| last.status.at.since(task.status.at) < COUNTED).collect();
    let first = recent.iter().map(|task| task.status.at).min().unwrap_or(last.status.at);
    let name = service.name();
    let word = quote(service.name());
    let mut advice = Vec::new();
    if has_other_task_spec(service) {
        advice.push(rollback(name));
    }
    let node = last.node.and_then(|id| overview.node_of(id)).map(|node| node.name());
    let reason = last.status.reason.as_ref();
    let (code, problem, cause) = if let Some(Reason::ImageUnavailable { detail, .. }) = reason {
        advice.push(Advice::command("Use another image", format!("skep service update --image IMAGE {word}")));
        (Code::ServiceImageUnavailable, format!("{name}: {}", summary(last)), format!("{detail}."))
    } else if let Some(Reason::BindSourceMissing { path }) = reason {
        let place = node.map_or_else(|| "its node".to_owned(), |node| format!("node {node}"));
        let constrain = format!("skep service update --constraint-add node.hostname==NODE {word}");
        advice.extend([
            Advice::command(
                &format!("If it is a directory, create it on {place}"),
                format!("mkdir -p {}", quote(path)),
            ),
            Advice::command("Or run the service on a node that has it", constrain),
        ]);
        let cause = "A bind mount uses a path of the node on which the task runs.";
        (Code::ServiceBindSourceMissing, format!("{name} cannot start: {} on {place}", summary(last)), cause.to_owned())
    } else if let Some(Reason::DataMissing { is_secret, .. }) = reason {
        let kind = if *is_secret { "Secret" } else { "ConfigMap" };
        advice.insert(0, Advice::text(&format!("Create or complete that {kind} in the pod's namespace")));
        let cause = "The pod waits for it, and then starts by itself.";
        (Code::ServiceCannotStart, format!("{name} cannot start: {}", last.status.error()), cause.to_owned())
    } else if last.status.state != TaskState::Failed {
        (Code::ServiceCannotStart, format!("{name} cannot start: {}", last.status.error()), String::new())
    } else {
        if reason.is_some_and(Reason::is_out_of_memory) {
            advice.push(more_memory(service));
        }
        if matches!(reason, Some(Reason::Unhealthy { .. })) {
            advice.push(health_output(name));
        }
        advice.push(Advice::logs(name));
        let end = summary(last);
        let problem = match recent.len() {
            1 => format!("{name} has failed: {end}"),
            n => format!("{name} keeps crashing: {end}, {n} times in the last {}", minutes_since(overview.now, first)),
        };
        (Code::ServiceCrashing, problem, node.map(|node| format!("The last task ran on {node}.")).unwrap_or_default())
    };
    let output = if last.status.state == TaskState::Failed { outputs.get(&service.service.id) } else { None };
    let output = output.cloned().unwrap_or_default();
    Some(Finding {
        outcome: Outcome::Failed,
        problem,
        cause,
        output,
        advice,
        since: first,
        ..about_service(code, service)
    })
}

/// For a service that was killed for lack of memory.
pub fn more_memory(service: &ServiceOverview) -> Advice {
    match service.service.spec.task.resources.limits.as_ref().map_or(0, |limits| limits.memory >> 20) {
        ..=0 => Advice::command("It has no limit, so its node has run out of memory: see what uses it", "skep doctor"),
        mib => Advice::command(
            "Raise its memory limit",
            format!("skep service update --limit-memory {}M {}", 2 * mib, quote(service.name())),
        ),
    }
}

pub fn health_output(service: &str) -> Advice {
    Advice::command("See what the check has printed", format!("skep service failures {}", quote(service)))
}

pub fn rollback(service: &str) -> Advice {
    Advice::action("Roll back to the previous version", Action::Rollback { service: service.to_owned() })
}

/// Minutes, rounded up.
fn minutes_since(now: Timestamp, first: Timestamp) -> String {
    match now.since(first).as_secs() / 60 + 1 {
        1 => "minute".into(),
        n => format!("{n} minutes"),
    }
}

/// Whether a rollback would change the tasks. After a rollback it would only bring back what the user has just left.
pub fn has_other_task_spec(service: &ServiceOverview) -> bool {
    use UpdateState::{RollbackCompleted, RollbackStarted};
    let skep_proto::model::Service { spec, previous, update_status, .. } = &*service.service;
    previous.as_ref().is_some_and(|previous| previous.spec.task != spec.task)
        && !update_status.as_ref().is_some_and(|status| matches!(status.state, RollbackStarted | RollbackCompleted))
}

/// Whether the managers roll back a failed update. Who did it by hand knows of it.
fn rolls_back_by_itself(service: &ServiceOverview) -> bool {
    let previous = service.service.previous.as_ref().map(|previous| &previous.spec);
    let mut updates = previous.into_iter().chain([&service.service.spec]).filter_map(|spec| spec.update.as_ref());
    updates.any(|update| update.failure_action == FailureAction::Rollback)
}

/// The rollback of one service is a manual change, which an apply of the same files would keep without failing.
pub fn rollback_of_release(overview: &Overview, service: &ServiceOverview) -> Option<Advice> {
    let (_, release) = overview.releases.get(service.stack())?;
    let command = format!("skep stack rollback {}", quote(service.stack()));
    (release.revision > 1 && release.state.failure()?.service == service.name())
        .then(|| Advice::command("Roll the stack back to its previous release", command))
}

fn stopped_update(overview: &Overview, service: &ServiceOverview, outputs: &Outputs) -> Option<Finding> {
    let update = service.service.update_status.as_ref()?;
    let name = service.name();
    let (code, outcome, what) = match update.state {
        UpdateState::Paused => (Code::UpdatePaused, Outcome::Failed, "update of"),
        UpdateState::RollbackPaused => (Code::RollbackPaused, Outcome::Failed, "rollback of"),
        UpdateState::RollbackCompleted
            if overview.now.since(update.started_at) < ROLLBACK_SHOWN && rolls_back_by_itself(service) =>
        {
            (Code::UpdateRolledBack, Outcome::Warning, "")
        }
        UpdateState::Updating
        | UpdateState::Completed
        | UpdateState::RollbackStarted
        | UpdateState::RollbackCompleted => return None,
    };
    let is_for_answers = service.service.spec.is_judged_by_answers()
        && update.state != UpdateState::RollbackPaused
        && newest_failure(service).is_none();
    let failure = newest_failure(service);
    let failure = failure.map(|task| format!(": {}", summary(task))).unwrap_or_default();
    let (problem, advice) = if outcome == Outcome::Failed {
        (
            format!("The {what} {name} is paused{failure}"),
            rollback_of_release(overview, service).unwrap_or_else(|| rollback(name)),
        )
    } else if is_for_answers {
        (format!("{name} was rolled back"), Advice::logs(name))
    } else {
        let inspect = format!("skep service ps --no-trunc {}", quote(name));
        (format!("{name} was rolled back{failure}"), Advice::command("See the errors of the new tasks", inspect))
    };
    // An update that fails for the answers of a site has no failed task, and its message has the reason.
    let cause = match update.state {
        UpdateState::Paused if is_for_answers => format!("The new version keeps running, although {}.", update.message),
        _ if is_for_answers => format!("The old version runs again: {}.", update.message),
        _ => "A task with the new configuration failed, so the others keep the old one.".to_owned(),
    };
    Some(Finding {
        outcome,
        problem,
        cause,
        advice: vec![advice],
        output: outputs.get(&service.service.id).cloned().unwrap_or_default(),
        since: update.started_at,
        ..about_service(code, service)
    })
}

#[cfg(test)]
mod tests {
    use skep_core::world::sample::no_suitable_node;
    use skep_proto::model::service::{UpdateConfig, UpdateStatus};
    use skep_proto::model::status::Filter;

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    fn only(world: &Sample) -> Finding {
        let overview = world.overview();
        let task = super::super::tasks_to_read(&overview).first().and_then(|task| task.service);
        let outputs = task.into_iter().map(|id| (id, vec!["<b>fatal</b>".to_owned()])).collect();
        find(&overview, overview.services.first().unwrap(), &outputs).expect("there is a finding")
    }

    #[test]
    fn a_service_that_keeps_crashing_shows_how_often_and_its_last_output() {
        let mut world = Sample::new(&["m1"]);
        let mailer =
            world.add_service("shop_mailer", 1).failed(1, "m1", 1, 50).failed(1, "m1", 1, 35).failed(1, "m1", 1, 20);
        mailer.failed(1, "m1", 1, 5).task(1, "m1", TaskState::Ready);
        let found = only(&world);
        assert_eq!(found.problem, "shop_mailer keeps crashing: exit code 1, 4 times in the last minute");
        assert_eq!(found.output, ["<b>fatal</b>"]);
        assert_eq!((found.code, found.object), (Code::ServiceCrashing, Object::Service("shop_mailer".into())));
    }

    #[test]
    fn tasks_without_a_node_say_what_is_missing() {
        let mut world = Sample::new(&["m1"]);
        let error = &no_suitable_node(Filter::Constraints, 1);
        let search = world.add_service("shop_search", 2);
        search
            .with(|s| s.spec.task.placement.constraints = vec!["node.labels.disk==ssd".into()])
            .waiting(1, error)
            .waiting(2, error);
        assert_eq!(only(&world).problem, "shop_search: 2 tasks cannot be placed, no node has the label disk=ssd");
    }

    #[test]
    fn a_task_that_waits_for_a_failover_is_a_warning() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("db", 1).waiting(1, &Reason::VolumeRecovering { volume: "data".into(), is_failover: true });
        let found = only(&world);
        assert_eq!(
            (found.outcome, &*found.problem),
            (Outcome::Warning, "db waits, its volume data fails over to a standby")
        );
    }

    #[test]
    fn an_image_that_cannot_be_pulled_can_be_rolled_back() {
        let mut world = Sample::new(&["m1"]);
        let error = &Reason::ImageUnavailable {
            image: String::new(),
            detail: "manifest for cache:8 not found: manifest unknown".into(),
        };
        let cache = world.add_service("cache", 1).updated(|spec| spec.task.containers[0].image = "cache:8".into());
        cache.rejected(1, "m1", error, 9).rejected(1, "m1", error, 4);
        let found = only(&world);
        assert_eq!(found.problem, "cache: the image cache:8 cannot be pulled");
        assert_eq!(found.advice[0].command, "skep service rollback cache");
    }

    #[test]
    fn a_second_rollback_is_not_advised() {
        let mut world = Sample::new(&["m1"]);
        let cache = world.add_service("cache", 1).updated(|spec| spec.task.containers[0].image = "cache:8".into());
        let state = UpdateState::RollbackCompleted;
        let started_at = Timestamp(0);
        cache.with(|s| {
            s.update_status = Some(UpdateStatus { state, started_at, completed_at: None, message: String::new() })
        });
        assert!(!has_other_task_spec(&world.overview().services[0]));
    }

    #[test]
    fn a_program_that_is_missing_is_named_without_the_steps_before() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("web", 1).failed(1, "m1", 1, 5);
        world.tasks[0].status.exit_code = None;
        let detail = "failed to create shim task: OCI runtime create failed: unable to start container process: \
                      exec: \"no\": executable file not found in $PATH: unknown";
        world.tasks[0].status.reason = Some(Reason::StartFailed { exit_code: 127, detail: detail.into() });
        assert_eq!(only(&world).problem, "web has failed: exec: \"no\": executable file not found in $PATH");
    }

    #[test]
    fn an_image_is_named_while_its_node_still_tries_to_pull_it() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("cache", 1).task(1, "m1", TaskState::Preparing);
        world.tasks[0].status.reason =
            Some(Reason::ImageUnavailable { image: String::new(), detail: "Connection refused".into() });
        assert_eq!(only(&world).problem, "cache: the image cache:1 cannot be pulled");
        world.tasks[0].status.reason = Some(Reason::ImageUnavailable { image: "helper:2".into(), detail: "no".into() });
        assert_eq!(only(&world).problem, "cache: the image helper:2 cannot be pulled");
    }

    #[test]
    fn a_missing_bind_source_is_named_with_its_node_whatever_its_path() {
        let mut world = Sample::new(&["m1"]);
        let error = &Reason::BindSourceMissing { path: "/srv/images".into() };
        world.add_service("web", 1).rejected(1, "m1", error, 9).rejected(1, "m1", error, 4);
        let found = only(&world);
        assert_eq!(found.problem, "web cannot start: the bind source /srv/images does not exist on node m1");
        assert_eq!(
            found.advice.iter().map(|advice| advice.command.as_str()).collect::<Vec<_>>(),
            ["mkdir -p /srv/images", "skep service update --constraint-add node.hostname==NODE web"]
        );
    }

    #[test]
    fn a_paused_update_is_a_problem_and_a_manual_rollback_is_none() {
        let mut world = Sample::new(&["m1"]);
        let status = |state, message: &str| UpdateStatus {
            state,
            started_at: Timestamp(1_800_000_000_000),
            completed_at: None,
            message: message.into(),
        };
        let web = world.add_service("web", 1).with(|s| s.update_status = Some(status(UpdateState::Paused, "")));
        web.task(1, "m1", TaskState::Running);
        assert_eq!(only(&world).problem, "The update of web is paused");
        world.services[0].update_status = Some(status(UpdateState::RollbackCompleted, "rollback completed"));
        let overview = world.overview();
        assert_eq!(find(&overview, &overview.services[0], &Outputs::new()), None);
        let update = UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() };
        world.services[0].spec.update = Some(update);
        assert_eq!(only(&world).problem, "web was rolled back");
    }

    #[test]
    fn a_paused_update_does_not_hide_an_outage() {
        let mut world = Sample::new(&["m1"]);
        let status = UpdateStatus {
            state: UpdateState::Paused,
            started_at: world.now,
            completed_at: None,
            message: String::new(),
        };
        world.add_service("web", 1).with(|s| s.update_status = Some(status)).task(1, "m1", TaskState::Starting);
        world.now.0 += 60_000;
        let found = only(&world);
        assert_eq!((found.code, &*found.cause), (Code::ServiceNotRunning, "The update of web is paused."));
        assert_eq!(found.advice.last(), Some(&rollback("web")));
    }

    #[test]
    fn a_task_that_blocks_a_drain_does_not_hide_one_that_crashes() {
        let code = |crashes: bool| {
            let mut world = Sample::new(&["m1", "w1"]);
            world.node("w1").spec.availability = Availability::Drain;
            let web = world.add_service("web", 2).task(1, "w1", TaskState::Running);
            let web = web.waiting(1, &no_suitable_node(Filter::Resources, 1));
            if crashes {
                web.failed(2, "m1", 1, 5);
            }
            only(&world).code
        };
        assert_eq!([false, true].map(code), [Code::ServiceBlocksDrain, Code::ServiceCrashing]);
    }
}
