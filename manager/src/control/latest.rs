//! Changes of requests that name no version: when another client changes the object in between, it is read again.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use skep_proto::ControlError;

use super::{from_proposal, refusal};
use crate::store::{Group, Outcome, Propose, Refusal, State};

/// Attempts while others change the object. Each failure means that another client succeeded.
const TRIES: usize = 20;

/// Commits the change that `make` returns for a state: first for `seen`, and after a refusal for the latest state,
/// which `read` gets from the other managers. `None` means that nothing is left to do.
///
/// # Errors
/// The error of `make` for the latest state, and refusals of the store, except that another client changed the object.
pub async fn commit<'a>(
    proposer: &dyn Propose,
    seen: Arc<State>,
    read: impl Fn() -> BoxFuture<'a, Result<Arc<State>, ControlError>>,
    make: impl Fn(&State) -> Result<Option<Group>, ControlError>,
) -> Result<(), ControlError> {
    if let Ok(Some(group)) = make(&seen)
        && let Outcome::Applied { .. } = proposer.propose(group).await.map_err(from_proposal)?
    {
        return Ok(());
    }
    for _ in 0..TRIES {
        let state = read().await?;
        let Some(group) = make(&state)? else { return Ok(()) };
        match proposer.propose(group).await.map_err(from_proposal)? {
            Outcome::Applied { .. } => return Ok(()),
            Outcome::Refused(refused) if came_second(&refused) => {}
            Outcome::Refused(refused) => return Err(refusal::to_control_error(refused)),
        }
    }
    Err(ControlError::FailedPrecondition("the object is changed too often by others: try again".into()))
}

/// Whether the change may succeed when it is made again of a later state.
pub(super) fn came_second(refused: &Refusal) -> bool {
    matches!(
        refused,
        Refusal::OutOfSequence { .. }
            | Refusal::SubnetOverlap { .. }
            | Refusal::VniInUse { .. }
            | Refusal::TaskChanged { .. }
            | Refusal::SlotTaken { .. }
    )
}
