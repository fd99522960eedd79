//! Executes the steps of stacks with the calls that serve clients.

use std::sync::Arc;

use async_trait::async_trait;
use skep_backend::control::{ControlError, ServiceUpdate};
use skep_backend::stacks::{Action, Step};
use skep_proto::model::{DocumentId, ServiceId, ServiceSpec};

use super::Control;
use crate::admission::refusal::to_control_error;
use crate::admission::services;
use crate::orchestrator::release::Cause;
use crate::store::{Change, Group, Kind, Outcome, Propose, ProposeError, State};

impl Control {
    pub(crate) async fn execute(&self, action: Action, author: Option<Arc<str>>) -> Result<(), ControlError> {
        let proposer = author.map_or_else(|| Arc::clone(&self.parts.proposer), |author| self.signed(author));
        let control = self.through(Arc::new(Consuming { proposer, documents: action.consumes }));
        match action.step {
            Step::Put(draft) => control.put_document(draft.into_document()).await.map(drop),
            Step::RemoveDocument(id, version) => control.remove_document(id, version).await,
            Step::CreateNetwork(spec) => control.create_network(spec).await.map(drop),
            Step::CreateSecret(spec) => control.create_secret(spec).await.map(drop),
            Step::CreateConfig(spec) => control.create_config(spec).await.map(drop),
            Step::CreateService(spec) => control.create_service(spec).await.map(drop),
            Step::UpdateService(id, at, spec) => {
                let update = ServiceUpdate::new(at, spec);
                control.update_service_for(Some(Cause::Change), &id.to_string(), update).await
            }
            Step::RestoreService { present: None, spec, has_completed } => {
                control.create_service_for(Cause::Rollback { has_completed }, spec).await.map(drop)
            }
            Step::RestoreService { present: Some((id, at)), spec, has_completed } => {
                let update = ServiceUpdate::new(at, spec);
                control.update_service_for(Some(Cause::Rollback { has_completed }), &id.to_string(), update).await
            }
            Step::RemoveService(id) => control.remove_service_alone(id).await,
            Step::HandOverPorts { from, to } => {
                control.change_latest_together(|state| hand_over(&from, &to, state).map(Some)).await
            }
            Step::RemoveNetwork(id) => control.remove_network(&id.to_string()).await,
            Step::RemoveSecret(id) => control.remove_secret(&id.to_string()).await,
            Step::RemoveConfig(id) => control.remove_config(&id.to_string()).await,
        }
    }
}

/// A service that cannot take its ports does not delay the removals.
pub(super) fn hand_over(from: &[ServiceId], to: &[ServiceSpec], state: &State) -> Result<Group, ControlError> {
    let removals =
        from.iter().filter_map(|id| state.services().get(*id)).flat_map(|old| services::remove(old, state).changes);
    let mut changes = Vec::from_iter(removals);
    let freed = state.after(changes.clone().into()).map_err(to_control_error)?;
    for spec in to {
        match services::inherit_ports(ServiceId::random(&mut rand::rng()), spec.clone(), &freed) {
            Ok(change) => changes.push(change),
            Err(error) => {
                tracing::warn!(service.name = spec.annotations.name, %error, "cannot take over published ports")
            }
        }
    }
    Ok(changes.into())
}

/// Removes documents in the same group as the change.
struct Consuming {
    proposer: Arc<dyn Propose>,
    documents: Vec<DocumentId>,
}

#[async_trait]
impl Propose for Consuming {
    async fn propose(&self, mut group: Group) -> Result<Outcome, ProposeError> {
        let removals = self.documents.iter().map(|id| Change::Delete { kind: Kind::Document, id: id.0, if_version: 0 });
        group.changes.extend(removals);
        self.proposer.propose(group).await
    }
}
