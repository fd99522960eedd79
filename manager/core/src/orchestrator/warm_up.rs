//! Decides which crashes count neither against an update nor against a release.
//!
//! A database without a health check counts as ready before it accepts connections, and its clients crash until it
//! does. So a crash is excused while a service that the crashing service may need starts in the same release, and for a
//! minute afterwards.

use std::time::Duration;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::dependency::{Condition, Dependency};
use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::{Part, Release};
use skep_proto::model::{Meta, Service, Timestamp};

use super::rollout;
use crate::store::State;

const WARM_UP: Duration = Duration::from_secs(60);

pub fn excuses_crash(state: &State, service: &Service, at: Timestamp) -> bool {
    let name = &service.spec.annotations.name;
    let Some((_, release)) = last_release(state, service) else { return false };
    // Many files omit `depends_on`, so a service may need any service with data. A changed service is the exception:
    // its update must not wait for each service that merely shares its uploads.
    let may_need_data = release.services.get(name) != Some(&Part::Changed);
    // The other conditions excuse no crash, because the task has already waited for them.
    let is_unawaited = |one: &&Dependency| one.condition == Condition::Started;
    let may_need = |other: &Service| {
        let mut unawaited = service.spec.dependencies().iter().filter(is_unawaited);
        unawaited.any(|one| one.service == other.spec.annotations.name)
            || (may_need_data && other.spec.task.holds_data())
    };
    let others = release.services.keys().filter(|other| *other != name);
    others
        .filter_map(|other| state.services().named(other))
        .any(|other| may_need(other) && is_starting(state, other, at))
}

/// The last release that has written or awaited the service.
pub(super) fn last_release(state: &State, service: &Service) -> Option<(Meta, Release)> {
    let stack = service.spec.annotations.labels.get(STACK_LABEL)?;
    let prefix = Kind::Release.path(stack, "");
    let all: Vec<_> = state.documents().named_with_prefix(&prefix).collect();
    let mut newest_first =
        all.into_iter().rev().filter_map(|document| Some((document.meta, document.read::<Release>().ok()?)));
    newest_first.find(|(_, release)| release.services.contains_key(&service.spec.annotations.name))
}

/// Whether the service is starting, or had been ready for less than a minute at that time.
pub(super) fn is_starting(state: &State, service: &Service, at: Timestamp) -> bool {
    let rollout = rollout::of(state, service, at);
    // A one-off that has completed counts as ready, too.
    let runs = state.services().reference(service.id).is_some_and(|own| state.count(own).running > 0);
    (rollout.ready < rollout.wanted && (rollout.is_busy || rollout.may_be_converting))
        || (rollout.ready > 0 && runs && at < rollout.ready_at.after(WARM_UP))
}
