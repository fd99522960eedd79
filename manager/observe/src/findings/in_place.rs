//! Containers that crash or are unhealthy while their task continues.

use skep_proto::model::Task;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding};
use skep_proto::model::status::Reason;
use skep_proto::quantity::count;

use super::failure::summary;
use super::services::{has_other_task_spec, health_output, more_memory, rollback};
use super::{Outputs, about_service, outage};
use crate::overview::{Condition, Overview, ServiceOverview};

pub fn failing_task(service: &ServiceOverview) -> Option<&Task> {
    let failing = service.slot_tasks().filter(|(slot, _)| slot.condition == Condition::Failing);
    failing.map(|(_, task)| task).find(|task| {
        task.in_place().is_some_and(|status| task.status.reason.is_some() || status.last_crash().is_some())
    })
}

pub fn find(overview: &Overview, service: &ServiceOverview, outputs: &Outputs) -> Option<Finding> {
    let (task, name) = (failing_task(service)?, service.name());
    let status = task.in_place()?;
    let (code, problem) = match &task.status.reason {
        Some(Reason::Unhealthy { .. }) => (Code::ServiceUnhealthy, format!("{name} fails its health check")),
        Some(Reason::Exited { .. }) | None => (
            Code::ServiceCrashing,
            format!("{name} keeps crashing: {}, {}", summary(task), count(status.ends(), "time")),
        ),
        Some(_) => (Code::ServiceCannotStart, format!("{name} cannot start: {}", summary(task))),
    };
    let mut advice = Vec::from_iter(has_other_task_spec(service).then(|| rollback(name)));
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
