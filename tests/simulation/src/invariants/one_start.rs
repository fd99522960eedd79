//! A task is one attempt: its states only move forward, and its containers start once, on its own node, unless
//! they restart in place.

use std::collections::BTreeSet;

use anyhow::ensure;
use skep_proto::model::TaskId;

use super::Invariant;
use crate::machine::Machine;
use crate::machine::containers::Deed;
use crate::observed::Observed;
use crate::world::World;

#[derive(Default)]
pub struct OneStart {
    started: BTreeSet<TaskId>,
}

impl Invariant for OneStart {
    fn name(&self) -> &'static str {
        "a task is one attempt"
    }

    fn on_state(&mut self, _: &World, before: &Observed, after: &Observed) -> anyhow::Result<()> {
        for (new, old) in before.tasks().filter_map(|old| Some((after.task(old.id)?, old))) {
            let id = old.id;
            let states = [(old.status.state, new.status.state), (old.desired, new.desired)];
            ensure!(states.iter().all(|(old, new)| old <= new), "task {id} moved back: {states:?}");
            ensure!(old.node.zip(new.node).is_none_or(|(old, new)| old == new), "task {id} moved to another node");
        }
        Ok(())
    }

    fn on_deed(&mut self, world: &World, machine: &Machine, deed: &Deed) -> anyhow::Result<()> {
        // An old disk does not know what was started since, and a node forgets it when it begins to leave.
        if let Deed::Started(unit) = deed
            && !unit.spec.task.restarts_in_place
            && !world.restored.contains(&machine.name)
            && !world.has_left(&machine.name)
        {
            ensure!(self.started.insert(unit.task.id), "{} started task {} again", machine.name, unit.task.id);
        }
        ensure!(machine.containers.node().overlaps() == 0, "{} ran two operations on a task at once", machine.name);
        Ok(())
    }
}
