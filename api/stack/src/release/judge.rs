//! The verdict on a release whose specs are all in force. Pure.

use std::sync::Arc;
use std::time::Duration;

use skep_backend::state::{ClusterState, Rollout};
use skep_proto::model::awaited_ports::AwaitedPorts;
use skep_proto::model::service::UpdateState;
use skep_proto::model::stack::release::{Cause, Failure, Part};
use skep_proto::model::{Service, Timestamp};

use super::StoredRelease;
use super::status::{ServiceStatus, end_of};

/// How long a service must stay ready, as with Docker's client.
const STABLE: Duration = Duration::from_secs(5);
/// How long a task without any check of its readiness must run before it counts as serving.
pub const STARTED: Duration = Duration::from_secs(1);
/// Kubernetes' default progress deadline.
const STALLED: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Pending,
    /// All new tasks are ready, and are still being watched.
    Serving,
    Succeeded,
    Failed(Box<Failure>),
}

/// A service of a release, as it is now.
pub struct Member {
    pub service: Arc<Service>,
    pub rollout: Rollout,
}

impl Member {
    pub fn of(state: &dyn ClusterState, name: &str, now: Timestamp) -> Option<Self> {
        let service = state.service_named(name).filter(|service| !service.pending_delete)?;
        Some(Self { rollout: state.rollout(&service, now), service })
    }

    pub fn name(&self) -> &str {
        &self.service.spec.annotations.name
    }

    pub fn update(&self) -> Option<UpdateState> {
        self.service.update_status.as_ref().map(|status| status.state)
    }

    /// A schedule decides when its job runs, so that is not waited for.
    pub fn is_ready(&self) -> bool {
        self.service.runs.is_some() || self.rollout.ready >= self.rollout.wanted
    }

    pub fn is_rolled_back(&self) -> bool {
        use UpdateState::{RollbackCompleted, RollbackPaused, RollbackStarted};
        matches!(self.update(), Some(RollbackStarted | RollbackPaused | RollbackCompleted))
    }

    pub fn has_storage(&self) -> bool {
        self.service.spec.task.holds_data()
    }

    /// Whether its tasks prove that they are ready.
    fn is_checked(&self) -> bool {
        let spec = &self.service.spec;
        let mut checks = spec.task.containers.iter().flat_map(|container| &container.healthcheck);
        spec.mode.is_job() || AwaitedPorts::of(spec, true).is_some() || checks.any(|check| check.test != ["NONE"])
    }

    /// Whether its tasks end by themselves, and no restart helps.
    pub fn keeps_ending(&self) -> bool {
        !self.is_ready() && (self.rollout.has_given_up || self.rollout.looping_at.is_some())
    }

    /// Whether it may have changed its own data, and has not failed by itself.
    pub fn may_have_written(&self) -> bool {
        !self.keeps_ending() && (self.rollout.may_be_converting || (self.has_storage() && self.rollout.has_started))
    }

    /// Whether the spec of its last update has run, so that the one before may no longer fit the stack's data.
    pub fn has_worked(&self) -> bool {
        !self.is_rolled_back() && (self.is_ready() || self.may_have_written())
    }

    fn is_stable(&self, now: Timestamp) -> bool {
        let is_watched = matches!(self.update(), Some(UpdateState::Updating | UpdateState::RollbackStarted));
        let has_no_process = self.service.spec.mode.is_job() || self.rollout.wanted == 0;
        !is_watched && (has_no_process || now >= self.rollout.ready_at.after(STABLE))
    }
}

/// `since` is when its specs came into force.
pub fn judge(state: &dyn ClusterState, one: &StoredRelease, since: Timestamp, now: Timestamp) -> Verdict {
    let (mut members, began) = (Vec::new(), one.document.meta.created_at);
    for name in one.release.services.keys() {
        let Some(member) = Member::of(state, name, now) else {
            return Verdict::Failed(Box::new(Failure::new(Cause::Removed, name, String::new())));
        };
        members.push(member);
    }
    // A one-off's failure waits for the verdict on the others, which it must not cut short.
    let (mut of_one_off, mut of_waiting, mut others) = (None, None, Vec::new());
    for (member, part) in members.iter().zip(one.release.services.values()) {
        let Some(cause) = cause(state, member, *part, (since, now)) else {
            others.push(member);
            continue;
        };
        let failure = failure(state, member, cause, (began, now));
        if one.release.one_offs.contains(member.name()) {
            of_one_off.get_or_insert(Failure { is_of_one_off: true, ..failure });
        } else if failure.task.is_none() {
            // It may only have waited for the steps of another one.
            of_waiting.get_or_insert(failure);
        } else {
            return Verdict::Failed(Box::new(failure));
        }
    }
    if let Some(failure) = of_waiting {
        return Verdict::Failed(Box::new(failure));
    }
    let members = others;
    let unready = members.iter().filter(|member| !member.is_ready());
    // The others probably wait for that one.
    let unready =
        unready.min_by_key(|member| (!member.rollout.may_be_converting, member.service.spec.dependencies().len()));
    let Some(late) = unready.or_else(|| members.iter().find(|member| !member.is_stable(now))) else {
        return of_one_off.map_or(Verdict::Succeeded, |failure| Verdict::Failed(Box::new(failure)));
    };
    if members.iter().all(|member| is_stalled(member, since, now)) {
        return Verdict::Failed(Box::new(failure(state, late, Cause::Stalled, (began, now))));
    }
    // A task that has just crashed is ready for a moment at each attempt, and a canary has only some of the requests.
    let is_doubtful = |member: &&Member| {
        member.service.canary.is_some()
            || (!member.is_checked() && now < member.rollout.ready_at.after(STARTED))
            || (member.rollout.last_failure.is_some_and(|(at, _)| at >= began) && !member.is_stable(now))
    };
    if unready.is_some() || members.iter().any(is_doubtful) { Verdict::Pending } else { Verdict::Serving }
}

fn cause(state: &dyn ClusterState, member: &Member, part: Part, (since, now): (Timestamp, Timestamp)) -> Option<Cause> {
    if member.is_rolled_back() && part != Part::RolledBackBefore {
        Some(Cause::RolledBack)
    } else if member.update() == Some(UpdateState::Paused) {
        Some(Cause::Paused)
    } else if member.is_ready() {
        None
    } else if member.rollout.has_given_up {
        Some(Cause::GaveUp)
    } else {
        let at = member.rollout.looping_at.filter(|at| *at >= since)?;
        (!state.excuses_crash(&member.service, at.min(now))).then_some(Cause::CrashLoop)
    }
}

pub fn is_stalled(member: &Member, since: Timestamp, now: Timestamp) -> bool {
    let pauses = member.service.spec.update.as_ref().map_or(Duration::ZERO, |update| update.delay.max(update.monitor));
    !member.rollout.is_busy && now >= since.max(member.rollout.changed_at).after(STALLED).after(pauses)
}

fn failure(state: &dyn ClusterState, member: &Member, cause: Cause, (began, now): (Timestamp, Timestamp)) -> Failure {
    let recent = |of: &Member| {
        of.rollout.failed.or(of.rollout.last_failure.filter(|(at, _)| *at >= began).map(|(_, task)| task))
    };
    let of_dependency =
        || member.service.spec.dependencies().iter().find_map(|one| recent(&Member::of(state, &one.service, now)?));
    let task = recent(member).or_else(of_dependency).and_then(|id| state.task(id));
    let message = || member.service.update_status.as_ref().map(|status| status.message.clone()).unwrap_or_default();
    let detail = match (cause, &task) {
        (Cause::RolledBack, Some(task)) if skep_proto::model::pre_deploy::is_step(task.spec_version) => {
            format!("pre-deploy step of {}: {}", task.service_name, end_of(task))
        }
        (Cause::RolledBack, Some(task)) if task.service == Some(member.service.id) => end_of(task),
        (Cause::RolledBack, Some(task)) => format!("service {}: {}", task.service_name, end_of(task)),
        (Cause::RolledBack | Cause::Paused, _) => message(),
        _ => ServiceStatus::of(state, member).summary(),
    };
    let detail = skep_proto::text::clip(&detail).to_owned();
    Failure { task: task.map(|task| task.id.to_string()), ..Failure::new(cause, member.name(), detail) }
}
