//! Managers that have applied the same index have the same state, also after snapshots and restarts (raft dissertation,
//! figure 3.2, "State Machine Safety"), and its indexes agree with its tables.

use std::collections::BTreeMap;

use anyhow::{anyhow, ensure};

use super::Invariant;
use crate::world::World;

#[derive(Default)]
pub struct SameState {
    digests: BTreeMap<u64, u64>,
}

impl Invariant for SameState {
    fn name(&self) -> &'static str {
        "managers have the same state"
    }

    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        for (machine, manager) in world.managers() {
            let state = manager.state();
            match self.digests.insert(state.index(), state.digest()) {
                Some(other) => ensure!(other == state.digest(), "{} differs at index {}", machine.name, state.index()),
                None => state.check().map_err(|text| anyhow!("{} at index {}: {text}", machine.name, state.index()))?,
            }
        }
        Ok(())
    }
}
