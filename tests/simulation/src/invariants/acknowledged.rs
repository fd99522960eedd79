//! Nothing acknowledged is lost: a read at any manager sees every write that was acknowledged before it began, and
//! is no older than any read that has ended. No write takes effect twice.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use rand::seq::IteratorRandom;
use rand::{Rng, RngExt};
use skep_control::ControlPlane;
use skep_proto::ControlError;

use crate::trace;
use crate::work::Ledger;

const NAME: &str = "nothing acknowledged is lost";

/// Names of configs. One whose creation or removal has no answer is in neither set.
#[derive(Clone, Default)]
pub struct Writes {
    present: BTreeSet<String>,
    absent: BTreeSet<String>,
    /// The highest index that a read has seen.
    read: u64,
}

impl Writes {
    pub fn created(&mut self, name: String) {
        self.present.insert(name);
    }

    /// Sometimes chooses a config to remove.
    pub fn begin_removal(&mut self, rng: &mut impl Rng) -> Option<String> {
        let name = self.present.iter().choose(rng)?.clone();
        if rng.random_range(0..30) >= self.present.len() {
            return None;
        }
        self.present.take(&name)
    }

    pub fn removed(&mut self, name: String) {
        self.absent.insert(name);
    }

    /// Forgets what may have been lost since `earlier`.
    pub fn rewind(&mut self, earlier: &Self) {
        self.present.retain(|name| earlier.present.contains(name));
        self.absent.clone_from(&earlier.absent);
    }
}

/// Only one client writes a config, so a conflict means that its request was applied before. Nor has a manager
/// any reason to refuse it for good.
pub fn check_once(name: &str, outcome: &Result<(), ControlError>) {
    if let Err(
        error @ (ControlError::NameConflict(_)
        | ControlError::NotFound { .. }
        | ControlError::FailedPrecondition(_)
        | ControlError::InvalidArgument(_)),
    ) = outcome
    {
        trace::fail("a write takes effect once", format_args!("{name}: {error}"));
    }
}

pub async fn read(control: &dyn ControlPlane, ledger: &Mutex<Ledger>) -> Result<(), ControlError> {
    let before = ledger.lock().writes.clone();
    let state = control.current_state().await?;
    if state.index() < before.read {
        trace::fail(NAME, format_args!("a read at index {} follows one at {}", state.index(), before.read));
    }
    let configs = state.configs();
    let seen: BTreeSet<String> = configs.iter().map(|config| config.spec.annotations.name.clone()).collect();
    // A removal may have begun during the read.
    let now = &mut ledger.lock().writes;
    now.read = now.read.max(state.index());
    if let Some(lost) = before.present.intersection(&now.present).find(|name| !seen.contains(*name)) {
        trace::fail(NAME, format_args!("the config {lost} is missing"));
    }
    if let Some(back) = before.absent.intersection(&seen).next() {
        trace::fail(NAME, format_args!("the removed config {back} exists"));
    }
    Ok(())
}
