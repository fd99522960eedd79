//! A node that has left without `--force` is no member of the Raft group, which would count on its vote.

use anyhow::ensure;

use super::Invariant;
use crate::observed::Observed;
use crate::world::World;

pub struct LeftWorkers;

impl Invariant for LeftWorkers {
    fn name(&self) -> &'static str {
        "a worker that has left is no manager"
    }

    fn on_state(&mut self, world: &World, _: &Observed, state: &Observed) -> anyhow::Result<()> {
        for node in world.ledger.lock().gone.iter().filter_map(|id| state.nodes().get(*id)) {
            ensure!(node.manager.is_none(), "{} is a member of the Raft group", node.description.hostname);
        }
        Ok(())
    }
}
