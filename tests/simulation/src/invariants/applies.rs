//! An acknowledged apply is carried out, whichever manager leads and whatever happens to its client.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use skep_backend::state::ClusterState;
use skep_proto::model::TaskState;
use skep_proto::model::service::UpdateState;
use skep_stack::Progress;

use super::Invariant;
use crate::machine::lock;
use crate::observed::Observed;
use crate::situation::Situation;
use crate::trace;
use crate::work::Ledger;
use crate::work::specs::STACK;
use crate::world::World;

const NAME: &str = "an apply is carried out";

/// The service and the image of each task that has failed.
pub type Failures = BTreeSet<(String, String)>;

/// Records failures as they happen: the managers delete old tasks.
pub struct Applies;

/// The last apply that was acknowledged.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Applied {
    pub number: u64,
    /// By the names of the services.
    pub images: BTreeMap<String, String>,
}

impl Invariant for Applies {
    fn name(&self) -> &'static str {
        NAME
    }

    fn on_state(&mut self, world: &World, _: &Observed, state: &Observed) -> anyhow::Result<()> {
        let failed = state.tasks().filter(|task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected));
        let failed = failed.map(|task| (task.service_name.clone(), task.spec.containers[0].image.clone()));
        lock(&world.ledger).failures.extend(failed);
        Ok(())
    }
}

/// `last` is the last apply that the cluster has, after the time that it may take.
pub fn check(ledger: &mut Ledger, last: Option<Progress>, state: &dyn ClusterState) {
    if let Err(error) = compare(ledger, last, state) {
        trace::fail(NAME, error);
    }
}

fn compare(ledger: &mut Ledger, last: Option<Progress>, state: &dyn ClusterState) -> anyhow::Result<()> {
    ensure!(last.as_ref().is_none_or(|last| last.has_ended), "it does not end: {last:?}");
    let Some(Applied { number, images }) = ledger.apply.take() else { return Ok(()) };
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
        let image = match images.get(&name) {
            Some(wanted) if is_undone && ledger.failures.contains(&(name.clone(), wanted.clone())) => wanted,
            Some(_) | None => &service.spec.task.containers[0].image,
        };
        (name, image.clone())
    });
    let found: BTreeMap<_, _> = found.filter(|(name, _)| name.starts_with(STACK)).collect();
    ensure!(found == images, "the stack has {found:?} instead of {images:?}");
    trace::reach(Situation::StackApplied);
    Ok(())
}
