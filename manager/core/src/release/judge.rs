//! The verdict on a release whose specs are all in force.

use std::time::Duration;

use skep_proto::model::Timestamp;
use skep_proto::model::awaited_ports::AwaitedPorts;
use skep_proto::model::service::UpdateState;
use skep_proto::model::stack::release::{Cause, Failure, Part};

use super::status::{self, end_of};
use crate::orchestrator::start_up::is_retrying;
use crate::orchestrator::warm_up::excuses_crash;
use crate::release::{Member, STARTED, StoredRelease};
use crate::view::View;

/// How long a service must stay ready, as with Docker's client.
const STABLE: Duration = Duration::from_secs(5);
/// Kubernetes' default progress deadline.
const STALLED: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Pending,
    /// All new tasks are ready, but are still being monitored.
    Serving,
    Succeeded,
    Failed(Box<Failure>),
}

/// Judges a release. `since` is the time at which its specs came into force.
pub fn judge(state: &View, one: &StoredRelease, since: Timestamp, now: Timestamp) -> Verdict {
    let mut members = Vec::new();
    let began = one.document.meta.created_at;
    for name in one.release.services.keys() {
        let Some(member) = Member::of(state, name, now) else {
            return Verdict::Failed(Box::new(Failure::new(Cause::Removed, name, String::new())));
        };
        members.push(member);
    }
    // The failure of a one-off is reported only after the other services are judged, so that it does not cut their
    // verdict short.
    let mut of_one_off = None;
    let mut of_waiting = None;
    let mut failed = Vec::new();
    let mut others = Vec::new();
    for (member, part) in members.iter().zip(one.release.services.values()) {
        let Some(cause) = cause(state, member, *part, since, now) else {
            others.push(member);
            continue;
        };
        let failure = failure(state, member, cause, began, now);
        if one.release.one_offs.contains(member.name()) {
            of_one_off.get_or_insert(Failure { is_of_one_off: true, ..failure });
        } else if failure.task.is_none() {
            // No task has failed, so this service may only have waited for the pre-deploy steps of another service.
            of_waiting.get_or_insert(failure);
        } else {
            failed.push((member, failure));
        }
    }
    if let Some(failure) = first_failure(&failed).or(of_waiting) {
        return Verdict::Failed(Box::new(failure));
    }
    let members = others;
    let unready = members.iter().filter(|member| !member.is_ready());
    // Blame a service that may be converting its data, or else the one with the fewest dependencies. The other unready
    // services probably wait for it.
    let unready =
        unready.min_by_key(|member| (!member.rollout.may_be_converting, member.service.spec.dependencies().len()));
    let Some(late) = unready.or_else(|| members.iter().find(|member| !is_stable(member, now))) else {
        return of_one_off.map_or(Verdict::Succeeded, |failure| Verdict::Failed(Box::new(failure)));
    };
    if members.iter().all(|member| is_stalled(member, since, now)) {
        return Verdict::Failed(Box::new(failure(state, late, Cause::Stalled, began, now)));
    }
    // Readiness can mislead: a crashing task is ready for a moment at each attempt, and a canary gets only some of the
    // requests.
    let is_doubtful = |member: &&Member| {
        member.service.canary.is_some()
            || (!is_checked(member) && now < member.rollout.ready_at.after(STARTED))
            || (member.rollout.last_failure.is_some_and(|(at, _)| at >= began) && !is_stable(member, now))
    };
    if unready.is_some() || members.iter().any(is_doubtful) { Verdict::Pending } else { Verdict::Serving }
}

/// The failure of a service that depends on no other failed service. Those that do probably fail because of it.
fn first_failure(failed: &[(&Member, Failure)]) -> Option<Failure> {
    let has_failed = |name: &str| failed.iter().any(|(other, _)| other.name() == name);
    let follows = |member: &Member| member.service.spec.dependencies().iter().any(|one| has_failed(&one.service));
    failed.iter().min_by_key(|(member, _)| follows(member)).map(|(_, failure)| failure.clone())
}

fn cause(state: &View, member: &Member, part: Part, since: Timestamp, now: Timestamp) -> Option<Cause> {
    if member.is_rolled_back() && part != Part::RolledBackBefore {
        Some(Cause::RolledBack)
    } else if member.update() == Some(UpdateState::Paused) {
        Some(Cause::Paused)
    } else if member.is_ready() {
        None
    } else if member.rollout.has_given_up {
        (!is_retrying(&state.0, &member.service, now)).then_some(Cause::GaveUp)
    } else {
        let at = member.rollout.looping_at.filter(|at| *at >= since)?;
        (!excuses_crash(&state.0, &member.service, at.min(now))).then_some(Cause::CrashLoop)
    }
}

/// Whether the service's tasks must prove that they are ready: by completing, by listening on their ports, or by
/// passing a health check.
fn is_checked(member: &Member) -> bool {
    let spec = &member.service.spec;
    let mut checks = spec.task.containers.iter().flat_map(|container| &container.healthcheck);
    spec.mode.is_job() || AwaitedPorts::of(spec, true).is_some() || checks.any(|check| check.test != ["NONE"])
}

fn is_stable(member: &Member, now: Timestamp) -> bool {
    let is_watched = matches!(member.update(), Some(UpdateState::Updating | UpdateState::RollbackStarted));
    let has_no_process = member.service.spec.mode.is_job() || member.rollout.wanted == 0;
    !is_watched && (has_no_process || now >= member.rollout.ready_at.after(STABLE))
}

pub fn is_stalled(member: &Member, since: Timestamp, now: Timestamp) -> bool {
    let pauses = member.service.spec.update.as_ref().map_or(Duration::ZERO, |update| update.delay.max(update.monitor));
    !member.rollout.is_busy && now >= since.max(member.rollout.changed_at).after(STALLED).after(pauses)
}

fn failure(state: &View, member: &Member, cause: Cause, began: Timestamp, now: Timestamp) -> Failure {
    let recent = |of: &Member| {
        of.rollout.failed.or(of.rollout.last_failure.filter(|(at, _)| *at >= began).map(|(_, task)| task))
    };
    let of_dependency =
        || member.service.spec.dependencies().iter().find_map(|one| recent(&Member::of(state, &one.service, now)?));
    let task = recent(member).or_else(of_dependency).and_then(|id| state.task(id));
    let message = || member.service.update_status.as_ref().map(|update| update.message.clone()).unwrap_or_default();
    let detail = match (cause, &task) {
        (Cause::RolledBack, Some(task)) if skep_proto::model::pre_deploy::is_step(task.spec_version) => {
            format!("pre-deploy step of {}: {}", task.service_name, end_of(task))
        }
        (Cause::RolledBack, Some(task)) if task.service == Some(member.service.id) => end_of(task),
        (Cause::RolledBack, Some(task)) => format!("service {}: {}", task.service_name, end_of(task)),
        (Cause::RolledBack | Cause::Paused, _) => message(),
        _ => status::of_service(state, member).summary(),
    };
    let detail = skep_proto::text::clip(&status::concealed(state, member, detail)).to_owned();
    Failure { task: task.map(|task| task.id.to_string()), ..Failure::new(cause, member.name(), detail) }
}
