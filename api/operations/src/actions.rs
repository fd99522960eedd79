//! Carries out actions of operators.

use skep_core::admission::services::ServiceUpdate;
use skep_core::stacks::Resolve;
use skep_proto::ControlError;
use skep_proto::model::action::Action;
use skep_proto::model::{ServiceMode, ServiceSpec};

use crate::Backend;

impl Backend {
    /// # Errors
    /// Those of [`skep_control::ControlPlane`]; also when the object changes at the same time.
    pub async fn perform(&self, action: &Action) -> Result<(), ControlError> {
        let control = self.control()?;
        match action {
            Action::Scale { service, replicas } => {
                self.update(service, |spec| {
                    let ServiceMode::Replicated { replicas: current } = &mut spec.mode else {
                        let text = "scale can only be used with replicated services";
                        return Err(ControlError::InvalidArgument(text.into()));
                    };
                    *current = *replicas;
                    Ok(())
                })
                .await
            }
            Action::SetImage { service, image } => {
                self.update(service, |spec| {
                    let missing = || ControlError::InvalidArgument("the service needs an image".into());
                    if image.trim().is_empty() {
                        return Err(missing());
                    }
                    let container = spec.task.containers.first_mut().ok_or_else(missing)?;
                    image.trim().clone_into(&mut container.image);
                    Ok(())
                })
                .await
            }
            Action::Restart { service } => {
                self.update(service, |spec| {
                    spec.task.force_update += 1;
                    Ok(())
                })
                .await
            }
            Action::Rollback { service } => {
                let found = control.service(service).await?.service;
                let at = found.meta.version;
                let spec = found.spec.clone();
                let update = ServiceUpdate { rollback: true, auth_from_previous: true, ..ServiceUpdate::new(at, spec) };
                control.update_service(&found.id.to_string(), update).await
            }
            Action::Remove { service } => control.remove_service(service).await,
            Action::SetAvailability { node, availability } => {
                let found = control.node(node).await?.node;
                let mut spec = found.spec.clone();
                spec.availability = *availability;
                control.update_node(found.id, found.meta.version, spec).await
            }
        }
    }

    async fn update(
        &self,
        service: &str,
        change: impl FnOnce(&mut ServiceSpec) -> Result<(), ControlError> + Send,
    ) -> Result<(), ControlError> {
        let control = self.control()?;
        let found = control.service(service).await?.service;
        let id = found.id.to_string();
        let mut spec = found.spec.clone();
        change(&mut spec)?;
        // Where an image cannot be found, the tasks say so.
        self.pin_images(&mut spec, Some(&id), Resolve::Changed).await;
        let update = ServiceUpdate::new(found.meta.version, spec);
        control.update_service(&id, update).await
    }
}
