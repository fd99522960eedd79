//! After a boot, containers start in the order of `depends_on`, also without a manager.
//!
//! A container waits only for a dependency that is on its way, and for a limited time: a late start is better than none.

use std::time::Duration;

use skep_proto::model::dependency::{self, Condition, Dependency};
use skep_proto::model::status::{Reason, TaskPhase};
use skep_proto::model::{TaskState, TaskStatus};

use super::Deps;
use crate::executor::TaskUnit;

/// A database that recovers from a loss of power may need minutes. This is the default of `skep.start-timeout`.
const OWN_NODE_WAIT: Duration = Duration::from_secs(180);
/// This node cannot see whether a task on another node is starting or has failed.
const OTHER_NODE_WAIT: Duration = Duration::from_secs(60);

/// How far a task of a dependency has come.
#[derive(PartialEq, Eq)]
enum Progress {
    Met,
    Coming,
    /// It has ended, was stopped, or is failing.
    Stuck,
}

/// The dependency that the task still waits for, after it has waited that long.
pub(super) fn awaited(deps: &Deps, unit: &TaskUnit, waited: Duration) -> Option<Reason> {
    let dependencies = dependency::read(&unit.spec.service_labels).unwrap_or_default();
    // A one-off has completed before the task's first start, and does not run again.
    let mut servers = dependencies.iter().filter(|one| one.condition != Condition::CompletedSuccessfully);
    let awaited = servers.find(|one| is_awaited(deps, one, waited))?;
    Some(Reason::other(format!("waiting for {} after a boot of the node", awaited.service)))
}

fn is_awaited(deps: &Deps, dependency: &Dependency, waited: Duration) -> bool {
    let own = deps.desired.tasks_named(&dependency.service).into_iter();
    let own: Vec<_> = own.map(|task| progress(deps.reports.observed(task), dependency.condition)).collect();
    let view = deps.desired.view();
    let service = view.services.values().find(|service| service.name == dependency.service).map(|service| service.id);
    let others =
        view.endpoints.values().filter(|one| service.is_some() && one.service == service && one.node != deps.node);
    let others: Vec<_> = others.into_iter().collect();
    let is_met = own.contains(&Progress::Met)
        || others.iter().any(|one| one.serving || (one.is_starting && dependency.condition == Condition::Started));
    let is_coming =
        (own.contains(&Progress::Coming) && waited < OWN_NODE_WAIT) || (!others.is_empty() && waited < OTHER_NODE_WAIT);
    is_coming && !is_met
}

fn progress(status: Option<TaskStatus>, condition: Condition) -> Progress {
    let Some(status) = status else { return Progress::Coming };
    match status.pod.map(|pod| pod.phase) {
        _ if status.state.is_terminal() => Progress::Stuck,
        None if status.state == TaskState::Running => Progress::Met,
        None | Some(TaskPhase::Initializing) => Progress::Coming,
        Some(TaskPhase::Ready) => Progress::Met,
        Some(TaskPhase::Unready) if condition == Condition::Started => Progress::Met,
        Some(TaskPhase::Unready) if status.reason.is_none() => Progress::Coming,
        Some(TaskPhase::Unready | TaskPhase::BackingOff | TaskPhase::Stopped) => Progress::Stuck,
    }
}
