//! Puts the services of a stack to sleep in one change, and wakes them in one change. Pure.
//!
//! A *member* is a service with `skep.autoscale.together`. A member that has exited by itself, such as a migration,
//! keeps its task, so waking does not run it again. `depends_on` orders the starts, as after a reboot.

use std::time::Duration;

use skep_proto::labels::{RUN_OF_LABEL, STACK_LABEL};
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::document::Kind;
use skep_proto::model::service::Decision;
use skep_proto::model::stack::release::Release;
use skep_proto::model::{Service, ServiceMode, Timestamp};

use super::measurements::Measurements;
use crate::orchestrator::phases::others_of_stack;
use crate::store::{Change, Group, State, TaskRow};

/// `watched_since` is the time from which this leader knows the requests.
pub(super) fn plan(
    state: &State,
    service: &Service,
    measurements: &Measurements,
    watched_since: Timestamp,
    now: Timestamp,
) -> Option<Group> {
    let others = others_of_stack(state, &service.spec, |other| idle_time(other).is_some());
    let members: Vec<_> = [service].into_iter().chain(others).collect();
    let idle = members.iter().copied().filter_map(idle_time).max()?;
    let is_recent = |at: Timestamp| now.since(at) < idle;
    let measured: Vec<_> = members.iter().filter_map(|member| measurements.of(member.id)).collect();
    let is_requested = measured.iter().filter_map(|one| one.last_request).any(is_recent);
    let (asleep, mut working): (Vec<&Service>, Vec<&Service>) = members.iter().partition(|member| is_asleep(member));
    working.retain(|member| !has_ended(state, member));

    if !asleep.is_empty() {
        let why = if is_requested { "a request has arrived" } else { "another service of its stack runs" };
        return (is_requested || !working.is_empty()).then(|| scale(&asleep, 1, why, now));
    }
    let changes = members.iter().map(|member| member.meta.updated_at);
    let mut times = measured.iter().filter_map(|one| one.lost_at).chain(changes).chain([watched_since]);
    // One member plans for all.
    let is_first = working.iter().map(|member| member.id).min() == Some(service.id);
    let may_sleep = is_first && !is_requested && !times.any(is_recent) && !is_busy(state, service);
    may_sleep.then(|| scale(&working, 0, &format!("its stack had no request for {} s", idle.as_secs()), now))
}

/// `None` for a service that is no member.
fn idle_time(service: &Service) -> Option<Duration> {
    Autoscale::of(&service.spec).filter(|wanted| wanted.is_together).map(|wanted| wanted.idle)
}

fn is_asleep(service: &Service) -> bool {
    service.spec.mode == ServiceMode::Replicated { replicas: 0 }
}

fn rows<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a TaskRow> + use<'a> {
    let reference = state.services().reference(service.id);
    reference.into_iter().flat_map(|reference| state.rows_of_service(reference)).map(|(_, row)| row)
}

fn has_ended(state: &State, service: &Service) -> bool {
    service.clearance.is_some_and(|own| own.has_completed)
        || (rows(state, service).any(|row| row.spec_version == service.spec_version)
            && !rows(state, service).any(TaskRow::is_live))
}

/// Whether a release of the stack has no verdict yet, or a job or `skep service run` may need its services.
fn is_busy(state: &State, service: &Service) -> bool {
    let is_job = |one: &Service| one.spec.mode.is_job() || one.spec.annotations.labels.contains_key(RUN_OF_LABEL);
    let Some(stack) = service.spec.annotations.labels.get(STACK_LABEL) else { return false };
    let prefix = Kind::Release.path(stack, "");
    // A release that cannot be read is skipped here, and reported as a finding.
    let mut releases = state.documents().named_with_prefix(&prefix).filter_map(|one| one.read::<Release>().ok());
    releases.any(|release| release.state.is_open())
        || others_of_stack(state, &service.spec, is_job).any(|job| rows(state, job).any(TaskRow::is_live))
}

fn scale(services: &[&Service], replicas: u64, why: &str, now: Timestamp) -> Group {
    let scaled = |service: &&Service| {
        let mut scaled = (*service).clone();
        scaled.spec.mode = ServiceMode::Replicated { replicas };
        scaled.decision = Some(Decision { at: now, text: format!("scaled to {replicas}: {why}") });
        Change::update(&scaled)
    };
    services.iter().map(scaled).collect::<Vec<_>>().into()
}
