//! Containers that crash or are unhealthy while their task continues.

use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding};
use skep_proto::model::status::{Reason, TaskPhase};
use skep_proto::model::{Task, TaskState};
use skep_proto::quantity::count;

use super::failure::summary;
use super::services::{has_other_task_spec, health_output, more_memory, rollback};
use super::{Outputs, about_service, outage};
use crate::overview::{Condition, Overview, ServiceOverview, is_live};

pub fn failing_task(service: &ServiceOverview) -> Option<&Task> {
    let failing = service.slot_tasks().filter(|(slot, _)| slot.condition == Condition::Failing);
    failing.map(|(_, task)| task).find(|task| {
        task.in_place().is_some_and(|status| task.status.reason.is_some() || status.last_crash().is_some())
    })
}

/// A task with data that is alive, but late or unhealthy, and has never been ready. It may have either life cycle.
pub fn still_starting(service: &ServiceOverview, outputs: &Outputs) -> Option<Finding> {
    let (task, code) = service.slot_tasks().find_map(|(_, task)| {
        let code = match &task.status.reason {
            Some(Reason::Unhealthy { .. }) => Code::ServiceUnhealthy,
            Some(Reason::NotListening { has_ended: false, .. }) => Code::ServiceCannotStart,
            _ => return None,
        };
        let is_alive = task.in_place().is_none_or(|status| status.phase == TaskPhase::Unready);
        (task.status.state == TaskState::Starting && is_live(task) && is_alive && task.spec.holds_data())
            .then_some((task, code))
    })?;
    let name = service.name();
    let mut advice = vec![Advice::logs(name)];
    if code == Code::ServiceUnhealthy {
        advice.push(health_output(name));
    }
    let text = "If its log shows no work on its data, roll back to the previous version";
    if has_other_task_spec(service) {
        advice.push(Advice { text: text.into(), ..rollback(name) });
    }
    let fault = match code {
        Code::ServiceUnhealthy => "fails its health check".to_owned(),
        _ => format!("is still starting: {}", summary(task)),
    };
    Some(Finding {
        outcome: Outcome::Failed,
        problem: format!("{name} {fault}"),
        cause: "It may be converting its data, so it is left running, and gets its traffic once it is ready.".into(),
        output: outputs.get(&service.service.id).cloned().unwrap_or_default(),
        advice,
        since: task.meta.updated_at,
        ..about_service(code, service)
    })
}

pub fn find(overview: &Overview, service: &ServiceOverview, outputs: &Outputs) -> Option<Finding> {
    let task = failing_task(service)?;
    let name = service.name();
    let status = task.in_place()?;
    let (code, problem) = match &task.status.reason {
        Some(Reason::Unhealthy { .. }) => (Code::ServiceUnhealthy, format!("{name} fails its health check")),
        Some(Reason::Exited { .. }) | None => (
            Code::ServiceCrashing,
            format!("{name} keeps crashing: {}, {}", summary(task), count(status.ends(), "time")),
        ),
        Some(_) => (Code::ServiceCannotStart, format!("{name} cannot start: {}", summary(task))),
    };
    let mut advice: Vec<_> = has_other_task_spec(service).then(|| rollback(name)).into_iter().collect();
    if status.last_crash().is_some_and(|run| run.is_out_of_memory) {
        advice.push(more_memory(service));
    }
    if code == Code::ServiceUnhealthy {
        advice.push(health_output(name));
    }
    advice.push(Advice::logs(name));
    let node = task.node.and_then(|id| overview.node_of(id));
    let is_minor = code == Code::ServiceUnhealthy && !outage::is_absent(overview, service);
    Some(Finding {
        outcome: if is_minor { Outcome::Warning } else { Outcome::Failed },
        problem,
        cause: node.map(|node| format!("Its container is on {}.", node.name())).unwrap_or_default(),
        output: outputs.get(&service.service.id).cloned().unwrap_or_default(),
        advice,
        since: task.meta.updated_at,
        ..about_service(code, service)
    })
}
