//! An acknowledged apply is carried out, whichever manager leads and whatever happens to its client.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use skep_backend::state::ClusterState;
use skep_proto::model::service::UpdateState;
use skep_stack::Progress;

use crate::situation::Situation;
use crate::trace;
use crate::work::specs::STACK;

/// The last apply that was acknowledged.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Applied {
    pub number: u64,
    /// By the names of the services.
    pub images: BTreeMap<String, String>,
}

/// `last` is the last apply that the cluster has, after the time that it may take.
pub fn check(applied: Option<Applied>, last: Option<Progress>, state: &dyn ClusterState) {
    if let Err(error) = compare(applied, last, state) {
        trace::fail("an apply is carried out", error);
    }
}

fn compare(applied: Option<Applied>, last: Option<Progress>, state: &dyn ClusterState) -> anyhow::Result<()> {
    ensure!(last.as_ref().is_none_or(|last| last.has_ended), "it does not end: {last:?}");
    let Some(Applied { number, images }) = applied else { return Ok(()) };
    let last = last.filter(|last| last.apply >= number).with_context(|| format!("apply {number} is lost"))?;
    // A later one has had no answer.
    if last.apply > number {
        return Ok(());
    }
    ensure!(last.failures.is_empty(), "{:?}", last.failures);
    let services = state.services().into_iter().filter(|service| !service.pending_delete);
    let found = services.map(|service| {
        // A fault may kill a new task, and the service then returns to its previous spec.
        let is_undone = service.update_status.as_ref().is_some_and(|update| {
            matches!(
                update.state,
                UpdateState::RollbackStarted | UpdateState::RollbackPaused | UpdateState::RollbackCompleted
            )
        });
        let name = service.spec.annotations.name.clone();
        let image = images.get(&name).filter(|_| is_undone).unwrap_or(&service.spec.task.containers[0].image);
        (name, image.clone())
    });
    let found: BTreeMap<_, _> = found.filter(|(name, _)| name.starts_with(STACK)).collect();
    ensure!(found == images, "the stack has {found:?} instead of {images:?}");
    trace::reach(Situation::StackApplied);
    Ok(())
}
