//! Services that wait for others. The conditions are those of the manager's `orchestrator/dependency.rs`.

use skep_proto::command_line::quote;
use skep_proto::model::action::Action;
use skep_proto::model::dependency::{self, Dependency};
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding};
use skep_proto::model::pre_deploy::PreDeployRun;
use skep_proto::model::status::Reason;
use skep_proto::model::{ServiceMode, Task, TaskState};

use super::about_service;
use super::outage::{GRACE, had_replicas, is_absent, own_tasks};
use crate::overview::{Condition, Overview, ServiceOverview, is_live};

/// The dependencies that hold back its tasks at this moment, as in `db, which is scaled to 0`.
pub fn waits_for(overview: &Overview, service: &ServiceOverview) -> Option<String> {
    let unmet = unmet(overview, service);
    let all: Vec<String> = unmet.iter().map(|one| format!("{}, which {}", one.service, why(overview, one))).collect();
    (!all.is_empty()).then(|| all.join(", and for "))
}

pub fn find(overview: &Overview, service: &ServiceOverview) -> Option<Finding> {
    let first = unmet(overview, service).into_iter().next()?;
    let is_in_update = service.is_updating() || service.is_paused();
    let update = if is_in_update { service.service.update_status.as_ref() } else { None };
    let prepared = own_tasks(service).filter(|task| is_prepared(task)).map(|task| task.meta.created_at);
    let since = update.map(|update| update.started_at).or(prepared.min()).unwrap_or(service.service.meta.updated_at);
    // Another update does not end the wait of a service that has never started.
    let since = if update.is_some() && has_never_started(service) { service.service.meta.created_at } else { since };
    if overview.now.since(since) < GRACE && !service.is_paused() {
        return None;
    }
    let name = service.name();
    let awaited = waits_for(overview, service)?;
    let is_down = is_absent(overview, service);
    let (code, problem, cause) = if is_down || update.is_none() {
        (
            Code::ServiceAwaitsDependency,
            format!("{name} waits for {awaited}"),
            "Its tasks start when the conditions of depends_on hold.",
        )
    } else {
        (
            Code::UpdateAwaitsDependency,
            format!("The update of {name} waits for {awaited}"),
            "The tasks of the previous version continue to run.",
        )
    };
    let other = &first.service;
    let mut advice = vec![match overview.service(other) {
        None => Advice::text(&format!("Create the service {other}, or remove it from depends_on")),
        Some(found) if is_scaled_to_zero(found) => {
            Advice::action(&format!("Start {other}"), Action::Scale { service: other.clone(), replicas: 1 })
        }
        Some(_) => Advice::command(
            &format!("See the tasks of {other}"),
            format!("skep service ps --no-trunc {}", quote(other)),
        ),
    }];
    if service.is_paused() {
        advice.push(Advice::action("Or roll back to the previous version", Action::Rollback { service: name.into() }));
    }
    let outcome = if is_down || service.is_paused() { Outcome::Failed } else { Outcome::Warning };
    Some(Finding { outcome, problem, cause: cause.into(), advice, since, ..about_service(code, service) })
}

/// A service that a user or the autoscaler had scaled to 0 has no history of tasks either.
fn has_never_started(service: &ServiceOverview) -> bool {
    service.tasks.is_empty() && had_replicas(service)
}

fn is_prepared(task: &Task) -> bool {
    is_live(task) && task.desired == TaskState::Ready
}

fn is_scaled_to_zero(service: &ServiceOverview) -> bool {
    service.service.spec.mode == ServiceMode::Replicated { replicas: 0 }
}

fn unmet(overview: &Overview, service: &ServiceOverview) -> Vec<Dependency> {
    let mut all = service.service.spec.dependencies().to_vec();
    let release = service.service.clearance;
    let has_begun_steps =
        release.and_then(|release| release.pre_deploy).is_some_and(|run| run != PreDeployRun::default());
    if all.is_empty() || has_begun_steps || is_scaled_to_zero(service) {
        return Vec::new();
    }
    if release.is_none_or(|release| release.is_cleared) {
        if !own_tasks(service).any(is_prepared) {
            return Vec::new();
        }
        // A restart does not wait for a job.
        all.retain(|one| release.is_none() || one.condition != dependency::Condition::CompletedSuccessfully);
    }
    all.retain(|one| overview.service(&one.service).map_or(one.is_required, |other| !is_met(other, one)));
    all
}

fn is_met(other: &ServiceOverview, dependency: &Dependency) -> bool {
    let is_current = |task: &Task| task.spec_version == other.service.iteration();
    let is_done = |task: &Task| is_current(task) && task.status.state == TaskState::Complete;
    let is_up = |task: &Task| {
        let runs = task.status.state == TaskState::Running;
        let holds = match task.in_place() {
            Some(_) if dependency.condition == dependency::Condition::Healthy => task.is_ready(),
            Some(_) => runs || matches!(task.status.reason, Some(Reason::Unhealthy { .. })),
            None => runs,
        };
        is_live(task) && holds && (is_current(task) || other.is_paused())
    };
    other.service.clearance.is_some_and(|own| own.has_completed)
        || match dependency.condition {
            dependency::Condition::Started | dependency::Condition::Healthy => {
                own_tasks(other).any(|task| is_up(task) || (is_done(task) && task.desired <= TaskState::Running))
            }
            dependency::Condition::CompletedSuccessfully => {
                other.condition == Condition::Completed && own_tasks(other).any(is_done)
            }
        }
}

fn why(overview: &Overview, dependency: &Dependency) -> &'static str {
    let Some(other) = overview.service(&dependency.service) else { return "does not exist" };
    let has_started = own_tasks(other).any(|task| is_live(task) && task.status.state >= TaskState::Starting);
    match (other.condition, dependency.condition) {
        _ if is_scaled_to_zero(other) => "is scaled to 0",
        (Condition::Failing, _) => "is failing",
        _ if !unmet(overview, other).is_empty() => "waits for another service",
        (Condition::Waiting, _) => "has no node",
        (_, dependency::Condition::CompletedSuccessfully) => "has not completed",
        (_, dependency::Condition::Healthy) if has_started => "is not healthy yet",
        (_, dependency::Condition::Healthy | dependency::Condition::Started) => "is not running yet",
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::labels::DEPENDS_ON_LABEL;
    use skep_proto::model::pre_deploy::Clearance;
    use skep_proto::model::service::{PreviousSpec, UpdateState, UpdateStatus};

    use super::*;
    use crate::findings::{self, Outputs};
    use crate::overview::testing::{Observed, Sample};

    fn world(dependencies: &str, state: TaskState) -> Sample {
        let mut world = Sample::new(&["m1"]);
        let web = world.add_service("web", 1).task(1, "m1", state);
        web.with(|web| {
            web.spec.annotations.labels.insert(DEPENDS_ON_LABEL.into(), dependencies.into());
            web.clearance = Some(Clearance::default());
        });
        world.tasks[0].desired = state;
        world
    }

    fn found(world: &Sample) -> Vec<(Outcome, String)> {
        findings::find(&world.overview(), &Outputs::new()).into_iter().map(|one| (one.outcome, one.problem)).collect()
    }

    #[test]
    fn a_service_that_waits_for_a_minute_names_the_unmet_dependencies() {
        let all = "db:service_healthy,mail:service_started,gone:service_started,optional:service_started?";
        let mut world = world(all, TaskState::Ready);
        world.add_service("db", 1).task(1, "m1", TaskState::Running);
        world.add_service("mail", 0);
        assert_eq!(found(&world), []);
        world.now.0 += 60_000;
        let problem = "web waits for mail, which is scaled to 0, and for gone, which does not exist";
        assert_eq!(found(&world), [(Outcome::Failed, problem.into())]);
    }

    #[test]
    fn an_update_that_waits_is_a_warning_until_it_is_paused() {
        let mut world = world("migrate:service_completed_successfully", TaskState::Running);
        world.add_service("migrate", 1).task(1, "m1", TaskState::Running);
        let started_at = world.now;
        let message = String::new();
        world.now.0 += 60_000;
        let problem = "The update of web waits for migrate, which has not completed";
        for (state, outcome) in [(UpdateState::Updating, Outcome::Warning), (UpdateState::Paused, Outcome::Failed)] {
            let status = UpdateStatus { state, started_at, completed_at: None, message: message.clone() };
            world.services[0].update_status = Some(status);
            assert_eq!(found(&world), [(outcome, problem.into())]);
        }
    }

    #[test]
    fn another_update_does_not_hide_that_a_service_has_never_started() {
        let outage = (Outcome::Failed, "web waits for db, which does not exist".to_owned());
        for (replicas, expected) in [(1, vec![outage]), (0, vec![])] {
            let mut world = world("db:service_started", TaskState::Ready);
            world.tasks.clear();
            world.now.0 += 60_000;
            let web = &mut world.services[0];
            let state = UpdateState::Updating;
            let started_at = world.now;
            let mut spec = web.spec.clone();
            spec.mode = ServiceMode::Replicated { replicas };
            web.previous = Some(Box::new(PreviousSpec { spec, spec_version: 0 }));
            web.meta.updated_at = started_at;
            web.update_status = Some(UpdateStatus { state, started_at, completed_at: None, message: String::new() });
            assert_eq!(found(&world), expected, "it had {replicas} replicas");
        }
    }

    #[test]
    fn a_running_service_does_not_wait_for_a_dependency_that_has_stopped() {
        let mut world = world("mail:service_started", TaskState::Running);
        world.services[0].clearance = Some(Clearance::CLEARED);
        world.add_service("mail", 0);
        world.now.0 += 60_000;
        assert_eq!(found(&world), []);
    }
}
