//! Turns the steps of stacks into changes. The leader, dry runs and tests all use this code.

use std::collections::BTreeSet;

use rand::Rng;
use skep_proto::ControlError;
use skep_proto::model::{ConfigId, Document, DocumentId, NetworkId, SecretId, ServiceId, ServiceSpec, Version};

use super::refusal::to_control_error;
use super::{documents, ingress, lookup, networks, secrets, services};
use crate::admission::services::ServiceUpdate;
use crate::orchestrator::clearance::Cause;
use crate::stacks::{Action, Step};
use crate::store::{Change, Group, Kind, State};

/// Returns the changes of an action.
pub fn admit(action: Action, state: &State, rng: &mut dyn Rng) -> Result<Group, ControlError> {
    changes(action.step, state, rng)
}

fn changes(step: Step, state: &State, rng: &mut dyn Rng) -> Result<Group, ControlError> {
    Ok(Group::of(match step {
        Step::Together(steps) => return together(steps, state, rng),
        Step::CreateService(spec) => {
            services::create(ServiceId::random(rng), with_file_ids(spec, state), Cause::Change, state)?
        }
        Step::UpdateService(id, at, spec) => return update(Cause::Change, id, at, spec, state),
        Step::RestoreService { present, spec, has_completed } => {
            let cause = Cause::Rollback { has_completed };
            match present {
                Some((id, at)) => return update(cause, id, at, spec, state),
                None => services::create(ServiceId::random(rng), with_file_ids(spec, state), cause, state)?,
            }
        }
        Step::RemoveService(id) => return Ok(services::remove(&*services::find(state, &id.to_string())?, state)),
        Step::HandOverPorts { from, to } => return hand_over(&from, to, state, rng),
        Step::CreateNetwork(spec) if spec.ingress => {
            return ingress::creation(state, NetworkId::random(rng), &spec);
        }
        Step::CreateNetwork(spec) => networks::create_with_subnets(NetworkId::random(rng), spec, state)?,
        Step::RemoveNetwork(id) => match ingress::removal(state, &id.to_string())? {
            Some(removal) => return Ok(removal),
            None => networks::remove(&*networks::find(state, &id.to_string())?),
        },
        Step::CreateSecret(spec) => secrets::create_secret(SecretId::random(rng), spec)?,
        Step::CreateConfig(spec) => secrets::create_config(ConfigId::random(rng), spec)?,
        Step::RemoveSecret(id) => Change::delete(&*lookup::find(state.secrets(), "secret", &id.to_string(), |_| true)?),
        Step::RemoveConfig(id) => Change::delete(&*lookup::find(state.configs(), "config", &id.to_string(), |_| true)?),
        Step::RemoveDocument(id, at) => {
            check_version(id, at, state)?;
            documents::remove(id, at)
        }
        Step::Put(draft) => {
            let document = draft.into_document(rng);
            check_version(document.id, document.meta.version, state)?;
            documents::put(&document)?
        }
    }))
}

fn update(cause: Cause, id: ServiceId, at: Version, spec: ServiceSpec, state: &State) -> Result<Group, ControlError> {
    let old = services::find(state, &id.to_string())?;
    if old.meta.version != at {
        return Err(ControlError::OutOfSequence);
    }
    services::update(Some(cause), &old, ServiceUpdate::new(at, with_file_ids(spec, state)), state)
}

/// Looks up the ids of the spec's secrets and configs, which may be new in the same transaction. A reference to a
/// missing one is refused later, by name.
fn with_file_ids(mut spec: ServiceSpec, state: &State) -> ServiceSpec {
    for container in &mut spec.task.containers {
        for used in &mut container.secrets {
            used.id = state.secrets().named(&used.name).map_or(used.id, |secret| secret.id);
        }
        for used in &mut container.configs {
            used.id = state.configs().named(&used.name).map_or(used.id, |config| config.id);
        }
    }
    spec
}

fn together(steps: Vec<Step>, state: &State, rng: &mut dyn Rng) -> Result<Group, ControlError> {
    let mut next = state.clone();
    let mut all = Vec::new();
    let mut documents = BTreeSet::new();
    for step in steps {
        let group = changes(step, &next, rng)?;
        next = next.after(group.clone()).map_err(to_control_error)?;
        for change in group.changes {
            // The removals of two services may close the same route. The document's version between the two writes is
            // not known yet, so only the last write counts.
            match document_of(&change) {
                Some(id) if !documents.insert(id) => {
                    all.retain(|earlier| document_of(earlier) != Some(id));
                    all.extend(net_change(id, state, &next));
                }
                _ => all.push(change),
            }
        }
    }
    Ok(all.into())
}

fn document_of(change: &Change) -> Option<DocumentId> {
    match change {
        Change::Put { kind: Kind::Document, id, .. } | Change::Delete { kind: Kind::Document, id, .. } => {
            Some(DocumentId(*id))
        }
        _ => None,
    }
}

fn net_change(id: DocumentId, before: &State, after: &State) -> Option<Change> {
    let old = before.documents().get(id);
    let Some(new) = after.documents().get(id) else { return old.map(|old| Change::delete(&**old)) };
    Some(Change::update(&Document { meta: old.map(|old| old.meta).unwrap_or_default(), ..(**new).clone() }))
}

/// A step that was planned on an earlier version of a document is not tried again: it needs a new plan.
fn check_version(id: DocumentId, at: Version, state: &State) -> Result<(), ControlError> {
    let has_changed = at.0 != 0 && state.documents().get(id).is_some_and(|stored| stored.meta.version != at);
    if has_changed { Err(ControlError::OutOfSequence) } else { Ok(()) }
}

/// Removes the services `from`, and gives their ports to the services `to`. A service that cannot take its ports does
/// not delay the removals; its own step reports the reason later.
fn hand_over(
    from: &[ServiceId],
    to: Vec<ServiceSpec>,
    state: &State,
    rng: &mut dyn Rng,
) -> Result<Group, ControlError> {
    let present = from.iter().filter_map(|id| state.services().get(*id));
    let mut changes: Vec<_> = present.flat_map(|old| services::remove(old, state).changes).collect();
    let freed = state.after(changes.clone().into()).map_err(to_control_error)?;
    let inherit = |spec| services::inherit_ports(ServiceId::random(rng), spec, &freed).ok();
    changes.extend(to.into_iter().filter_map(inherit));
    Ok(changes.into())
}
