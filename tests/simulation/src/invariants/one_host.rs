//! A node stays with its host while that host answers: a clone of it is refused.

use anyhow::ensure;
use skep_control::Swarm;

use super::Invariant;
use crate::observed::Observed;
use crate::situation::Situation;
use crate::trace;
use crate::world::World;

pub struct OneHost;

impl Invariant for OneHost {
    fn name(&self) -> &'static str {
        "a clone does not replace its original"
    }

    fn on_state(&mut self, world: &World, _: &Observed, state: &Observed) -> anyhow::Result<()> {
        let taken = state.nodes().values().find(|node| node.description.hostname == world.copy.name);
        ensure!(taken.is_none(), "the clone has become the node {:?}", taken.map(|node| node.id));
        if world.copy.swarm().is_some_and(|swarm| swarm.status().error.contains("refuses this node")) {
            trace::reach(Situation::CloneRefused);
        }
        Ok(())
    }
}
