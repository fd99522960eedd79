//! The pre-deploy steps of a stack come before the new code of its other services.
//!
//! | a service that gets other tasks while the steps of another are left | waits for them |
//! |---|---|
//! | is one that a service with steps depends on, directly or not | no |
//! | has the image of the service with the steps, or its repository | yes |
//! | has run before, and has no data | yes |
//! | is new, or has data: it may be the database, since many files omit `depends_on` | no |
//!
//! So no step ever waits for a service that waits for a step.

use std::collections::BTreeSet;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::feature::Feature;
use skep_proto::model::{Dialect, Service, ServiceSpec};
use skep_proto::reference::Parts;

use crate::store::State;

/// The service whose steps come before the tasks of `spec`.
pub(super) fn awaited<'a>(state: &'a State, spec: &ServiceSpec, has_run: bool) -> Option<&'a Service> {
    let has_steps_left = |other: &Service| {
        other.clearance.is_some_and(|own| own.pre_deploy.is_some()) && !other.spec.task.pre_deploy.is_empty()
    };
    let first = Vec::from_iter(others_of_stack(state, spec, has_steps_left));
    let found =
        first.iter().copied().find(|other| has_same_code(&other.spec, spec) || (has_run && !spec.task.holds_data()))?;
    let applies = state.supports(Feature::Phases) && spec.dialect() == Dialect::Compose;
    (applies && !needed_by(state, first).contains(spec.annotations.name.as_str())).then_some(found)
}

/// The other services of its stack that `is_meant` accepts, which is asked first.
pub(crate) fn others_of_stack<'a>(
    state: &'a State,
    spec: &ServiceSpec,
    is_meant: fn(&Service) -> bool,
) -> impl Iterator<Item = &'a Service> {
    let stack = spec.annotations.labels.get(STACK_LABEL);
    state.services().values().map(|other| &**other).filter(move |other| {
        is_meant(other)
            && !other.pending_delete
            && stack.is_some_and(|stack| other.spec.annotations.labels.get(STACK_LABEL) == Some(stack))
            && other.spec.annotations.name != spec.annotations.name
    })
}

/// Equal builds have different names and one digest.
pub(crate) fn has_same_code(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let [Some(one), Some(other)] = [one, other].map(|spec| Some(spec.task.containers.first()?.image.as_str())) else {
        return false;
    };
    let [own, its] = [one, other].map(|image| image.split_once('@').map(|(_, digest)| digest));
    Parts::of(one).name == Parts::of(other).name || (own.is_some() && own == its)
}

/// The names of all services that must run before these can.
fn needed_by<'a>(state: &'a State, mut left: Vec<&'a Service>) -> BTreeSet<&'a str> {
    let mut needed = BTreeSet::new();
    while let Some(Service { spec, .. }) = left.pop() {
        for name in spec.dependencies().iter().map(|one| one.service.as_str()).chain(spec.task.shared_network()) {
            if needed.insert(name) {
                left.extend(state.services().named(name).map(|other| &**other));
            }
        }
    }
    needed
}
