//! A node that is to start a task gets the view of the task's networks, in the time that the network layer waits.

use std::time::Duration;

use anyhow::ensure;
use skep_proto::model::TaskState;

use super::Invariant;
use crate::machine::Machine;
use crate::machine::containers::Deed;
use crate::world::World;

/// A node that was paused or had no disk may have waited in vain.
const RECOVERY: Duration = Duration::from_secs(10);

pub struct KnownNetworks;

impl Invariant for KnownNetworks {
    fn name(&self) -> &'static str {
        "a task's node knows its networks"
    }

    fn on_deed(&mut self, world: &World, machine: &Machine, deed: &Deed) -> anyhow::Result<()> {
        let (Deed::LackedNetwork(unit), Some(state)) = (deed, &world.state) else { return Ok(()) };
        let is_wanted = state.task(unit.task.id).is_some_and(|task| task.desired <= TaskState::Running);
        ensure!(!is_wanted || world.was_troubled(&machine.name, RECOVERY), "{} {deed}", machine.name);
        Ok(())
    }
}
