//! Executes the steps of stacks.

use skep_core::admission::steps::admit;
use skep_core::stacks::{Action, Step};
use skep_proto::ControlError;

use super::{Control, from_proposal, latest, refusal};
use crate::store::Outcome;

impl Control {
    /// A step of the leader's planners.
    pub(crate) async fn execute(&self, action: Action) -> Result<(), ControlError> {
        self.change_latest_together(|state| admit(action.clone(), state, &mut rand::rng()).map(Some)).await
    }

    pub(super) async fn transact(&self, steps: Vec<Step>) -> Result<(), ControlError> {
        let needs_subnets = steps.iter().any(|step| matches!(step, Step::CreateNetwork(_)));
        let _turn = if needs_subnets { Some(self.subnets.lock().await) } else { None };
        let state = self.local_state();
        // The admission of a thousand services takes too long for a thread of the runtime.
        let admitted = self.parts.workers.run(move || admit(Step::Together(steps).into(), &state, &mut rand::rng()));
        let group = admitted.await.map_err(|error| ControlError::Internal {
            context: "the changes cannot be checked: see the daemon's log".into(),
            source: error.into(),
        })??;
        match self.parts.proposer.propose(group).await.map_err(from_proposal)? {
            Outcome::Applied { .. } => Ok(()),
            Outcome::Refused(refused) if latest::came_second(&refused) => Err(ControlError::OutOfSequence),
            Outcome::Refused(refused) => Err(refusal::to_control_error(refused)),
        }
    }
}
