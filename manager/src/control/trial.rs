//! Tries the steps of a release on a copy of the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_backend::admission::Trial;
use skep_backend::control::{ControlError, ServiceUpdate};
use skep_backend::stacks::{Action, Step};
use skep_backend::state::ClusterState;
use skep_proto::model::{ConfigId, Document, DocumentId, Meta, NetworkId, SecretId, ServiceId, ServiceSpec};

use super::View;
use super::steps::hand_over;
use crate::admission::refusal::to_control_error;
use crate::admission::{addresses, networks, ports, routes, secrets, services};
use crate::orchestrator::release::Cause;
use crate::store::{Change, Group, Kind, State};

pub struct StateCopy(pub Arc<State>);

impl Trial for StateCopy {
    fn execute(&mut self, action: Action) -> Result<(), ControlError> {
        // Real ids are random, so none is that small.
        let id = u128::from(self.0.index()) + 1;
        let mut group = admit(action.step, id, &self.0)?;
        group.changes.extend(action.consumes.iter().map(|id| Change::Delete {
            kind: Kind::Document,
            id: id.0,
            if_version: 0,
        }));
        let mut next = self.0.after(group).map_err(to_control_error)?;
        // The leader waits for the subnets of a new network before its next step.
        if let Some(network) = next.networks().get(NetworkId(id)) {
            let text = "no subnet is free for it: remove unused networks, or name a subnet";
            let network = crate::allocator::with_subnets(&next, network, next.claims());
            let network = network.ok_or_else(|| ControlError::FailedPrecondition(text.into()))?;
            next = next.after(Group::of(Change::update(&network))).map_err(to_control_error)?;
        }
        self.0 = Arc::new(next);
        Ok(())
    }

    fn state(&self) -> Arc<dyn ClusterState> {
        Arc::new(View(Arc::clone(&self.0)))
    }

    fn rivals(&self, spec: &ServiceSpec) -> BTreeSet<String> {
        let all = [ports::rivals(spec, &self.0), routes::rivals(spec, &self.0), addresses::rivals(spec, &self.0)];
        let names = all.into_iter().flatten().map(|service| &service.spec.annotations.name);
        names.filter(|name| **name != spec.annotations.name).cloned().collect()
    }
}

/// `new` is the id for an object that the step creates.
fn admit(step: Step, new: u128, state: &State) -> Result<Group, ControlError> {
    let find = |id: ServiceId| super::services::find(state, &id.to_string());
    let update = |cause, id, at, spec| services::update(Some(cause), &*find(id)?, ServiceUpdate::new(at, spec), state);
    Ok(Group::of(match step {
        Step::CreateService(spec) => services::create(ServiceId(new), spec, Cause::Change, state)?,
        Step::UpdateService(id, at, spec) => return update(Cause::Change, id, at, spec),
        Step::RestoreService { present: None, spec, has_completed } => {
            services::create(ServiceId(new), spec, Cause::Rollback { has_completed }, state)?
        }
        Step::RestoreService { present: Some((id, at)), spec, has_completed } => {
            return update(Cause::Rollback { has_completed }, id, at, spec);
        }
        Step::RemoveService(id) => return Ok(services::remove(&*find(id)?, state)),
        Step::HandOverPorts { from, to } => return hand_over(&from, &to, state),
        Step::CreateNetwork(spec) => networks::create(NetworkId(new), spec, state)?,
        Step::RemoveNetwork(id) => networks::remove(&*networks::find(state, &id.to_string())?),
        Step::CreateSecret(spec) => secrets::create_secret(SecretId(new), spec)?,
        Step::CreateConfig(spec) => secrets::create_config(ConfigId(new), spec)?,
        Step::RemoveSecret(id) => Change::Delete { kind: Kind::Secret, id: id.0, if_version: 0 },
        Step::RemoveConfig(id) => Change::Delete { kind: Kind::Config, id: id.0, if_version: 0 },
        Step::RemoveDocument(id, at) => Change::Delete { kind: Kind::Document, id: id.0, if_version: at.0 },
        Step::Put(draft) => {
            let (id, meta) = draft.replaces.unwrap_or((DocumentId(new), Meta::default()));
            Change::update(&Document { id, meta, path: draft.path, content: draft.content })
        }
    }))
}
