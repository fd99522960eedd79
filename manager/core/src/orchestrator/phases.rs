//! Makes the pre-deploy steps of a service run before the new code of the other services in its stack.
//!
//! The table says whether a service that gets new tasks waits for the remaining steps of another service.
//!
//! | the service | waits for the steps |
//! |---|---|
//! | is a direct or indirect dependency of a service with steps | no |
//! | has the image of the service with the steps, or its repository | yes |
//! | has run before, and has no data | yes |
//! | is new, or has data: it may be the database, since many files omit `depends_on` | no |
//!
//! So no step ever waits for a service that waits for a step.

use std::collections::BTreeSet;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::{Dialect, Service, ServiceSpec};
use skep_proto::reference::Parts;

use crate::store::State;

/// Returns the service whose pre-deploy steps must complete before the tasks of `spec` start.
pub(super) fn awaited<'a>(state: &'a State, spec: &ServiceSpec, has_run: bool) -> Option<&'a Service> {
    let has_steps_left = |other: &Service| {
        other.clearance.is_some_and(|own| own.pre_deploy.is_some()) && !other.spec.task.pre_deploy.is_empty()
    };
    let first: Vec<_> = others_of_stack(state, spec, has_steps_left).collect();
    let found =
        first.iter().copied().find(|other| has_same_code(&other.spec, spec) || (has_run && !spec.task.holds_data()))?;
    let applies = spec.dialect() == Dialect::Compose;
    (applies && !needed_by(state, first).contains(spec.annotations.name.as_str())).then_some(found)
}

/// Returns the other services in the stack of `spec` that `is_meant` accepts. `is_meant` is checked before the other
/// conditions.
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

/// Whether the images of two services have the same repository or the same digest. Equal builds have different names,
/// but one digest.
pub(crate) fn has_same_code(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let [Some(one), Some(other)] = [one, other].map(|spec| Some(spec.task.containers.first()?.image.as_str())) else {
        return false;
    };
    let [own, its] = [one, other].map(|image| image.split_once('@').map(|(_, digest)| digest));
    Parts::of(one).name == Parts::of(other).name || (own.is_some() && own == its)
}

/// Returns the names of all services that must run before the services in `left` can.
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
