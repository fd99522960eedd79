//! Executes the steps of stacks.

use std::sync::Arc;

use skep_backend::control::ControlError;
use skep_backend::stacks::{Action, Step};
use skep_core::admission::steps::admit;

use super::Control;

impl Control {
    pub(crate) async fn execute(&self, action: Action, author: Option<Arc<str>>) -> Result<(), ControlError> {
        let proposer = author.map_or_else(|| Arc::clone(&self.parts.proposer), |author| self.signed(author));
        let control = self.through(proposer);
        control.change_latest_together(|state| admit(action.clone(), state, &mut rand::rng()).map(Some)).await?;
        let Step::CreateNetwork(spec) = &action.step else { return Ok(()) };
        let created = self.parts.store.view().networks().named(&spec.annotations.name).map(|network| network.id);
        let Some(id) = created else { return Ok(()) };
        self.wait_for_subnets(id).await
    }
}
