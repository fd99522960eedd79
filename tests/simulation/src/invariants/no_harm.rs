//! Hardships make nothing worse than doing nothing would: no healthy container is stopped, no living node is marked as
//! down, and no node routes to fewer running tasks than are left of those it had.

use std::collections::BTreeSet;

use anyhow::ensure;
use skep_proto::model::{NodeState, TaskId};

use super::Invariant;
use crate::machine::Machine;
use crate::machine::containers::Deed;
use crate::observed::Observed;
use crate::work::specs::WITNESSES;
use crate::world::World;

#[derive(Default)]
pub struct NoHarm {
    /// The tasks that ran when the ordeal began.
    original: BTreeSet<TaskId>,
}

impl Invariant for NoHarm {
    fn name(&self) -> &'static str {
        "a fault of the control plane does no harm"
    }

    fn on_state(&mut self, world: &World, _: &Observed, state: &Observed) -> anyhow::Result<()> {
        let Some(ordeal) = &world.ordeal else { return Ok(()) };
        for node in state.nodes().values().filter(|node| node.state == NodeState::Down) {
            let name = &node.description.hostname;
            ensure!(ordeal.death.as_ref().is_some_and(|death| death.machine.name == *name), "{name} is marked as down");
        }
        Ok(())
    }

    fn on_deed(&mut self, world: &World, machine: &Machine, deed: &Deed) -> anyhow::Result<()> {
        let (Deed::Stopped(unit), Some(_)) = (deed, &world.ordeal) else { return Ok(()) };
        let service = &unit.spec.service_name;
        ensure!(!WITNESSES.contains(&&**service), "{} stopped task {} of {service}", machine.name, unit.task.id);
        Ok(())
    }

    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        let Some(ordeal) = &world.ordeal else {
            self.original.clear();
            return Ok(());
        };
        let running: Vec<_> = world.machines.iter().flat_map(|machine| machine.containers.running()).collect();
        if self.original.is_empty() {
            self.original.extend(running.iter().map(|unit| unit.task.id));
        }
        for (machine, _) in world.members().filter(|(machine, _)| !ordeal.is_off(machine)) {
            let view = machine.routes.view();
            for service in WITNESSES {
                let tasks = running.iter().filter(|unit| unit.spec.service_name == service).map(|unit| unit.task.id);
                let left = tasks.clone().filter(|task| self.original.contains(task)).count();
                let routed = tasks.filter(|task| view.endpoints.get(task).is_some_and(|one| one.serving)).count();
                ensure!(routed >= left, "{} routes to {routed} tasks of {service}, of {left} that run", machine.name);
            }
        }
        Ok(())
    }
}
