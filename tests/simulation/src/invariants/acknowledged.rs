//! Nothing acknowledged is lost: a read at any manager sees every write that was acknowledged before it began.

use std::collections::BTreeSet;
use std::sync::Mutex;

use rand::Rng;
use rand::seq::IteratorRandom;
use skep_backend::{ControlError, ControlPlane};

use crate::machine::lock;
use crate::trace;
use crate::work::Ledger;

const NAME: &str = "nothing acknowledged is lost";

/// Names of configs. One whose creation or removal has no answer is in neither set.
#[derive(Clone, Default)]
pub struct Writes {
    present: BTreeSet<String>,
    absent: BTreeSet<String>,
}

impl Writes {
    pub fn created(&mut self, name: String) {
        self.present.insert(name);
    }

    /// Sometimes chooses a config to remove.
    pub fn begin_removal(&mut self, rng: &mut impl Rng) -> Option<String> {
        let name = self.present.iter().choose(rng).filter(|_| rng.random_ratio(1, 3))?.clone();
        self.present.take(&name)
    }

    pub fn removed(&mut self, name: String) {
        self.absent.insert(name);
    }
}

pub async fn read(control: &dyn ControlPlane, ledger: &Mutex<Ledger>) -> Result<(), ControlError> {
    let before = lock(ledger).writes.clone();
    let configs = control.current_state().await?.configs();
    let seen: BTreeSet<String> = configs.iter().map(|config| config.spec.annotations.name.clone()).collect();
    // A removal may have begun during the read.
    let now = lock(ledger).writes.clone();
    if let Some(lost) = before.present.intersection(&now.present).find(|name| !seen.contains(*name)) {
        trace::fail(NAME, format_args!("the config {lost} is missing"));
    }
    if let Some(back) = before.absent.intersection(&seen).next() {
        trace::fail(NAME, format_args!("the removed config {back} exists"));
    }
    Ok(())
}
