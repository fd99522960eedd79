//! Liveness under persistent faults: writes succeed, and a dead node's tasks are replaced and taken out of routing.

use std::time::Duration;

use anyhow::ensure;
use skep_proto::model::TaskState;

use super::Invariant;
use crate::faults::hardships::Ordeal;
use crate::sys;
use crate::work::specs::WITNESSES;
use crate::world::World;

/// The longest time without an acknowledged write, and the flushes that come on top.
const WRITE: (Duration, u32) = (Duration::from_secs(10), 10);
/// What a write may take more when the leader dies. Followers that have seen a pause of 4 s wait up to 10.5 s for it.
const PATIENCE: Duration = Duration::from_secs(5);
/// As [`WRITE`], from the death of a node until others do its work. An outage of the only manager may come in between.
const REPLACEMENT: (Duration, u32) = (Duration::from_secs(45), 40);

pub struct Progress;

impl Invariant for Progress {
    fn name(&self) -> &'static str {
        "the cluster makes progress during faults"
    }

    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        let Some(ordeal) = &world.ordeal else { return Ok(()) };
        let limit = |(time, flushes): (Duration, u32)| time + ordeal.flush * flushes;
        let last_write = world.ledger.lock().last_write;
        // The answer to a write may still be on its way when the leader dies.
        let awaits_leader = ordeal.leader_died().is_some_and(|at| last_write < at + Duration::from_secs(1));
        let pause = sys::elapsed() - last_write;
        ensure!(pause < limit(WRITE) + PATIENCE * awaits_leader.into(), "no write has succeeded for {pause:.1?}");
        match &ordeal.death {
            Some(death) if sys::elapsed() > death.at + limit(REPLACEMENT) => is_replaced(world, ordeal),
            Some(_) | None => Ok(()),
        }
    }
}

/// Says what is still missing after a death.
pub fn is_replaced(world: &World, ordeal: &Ordeal) -> anyhow::Result<()> {
    let (Some(death), Some(state)) = (&ordeal.death, &world.state) else { return Ok(()) };
    for unit in death.tasks.iter().filter(|unit| unit.spec.service_name == WITNESSES[0]) {
        let mut others = state.tasks().filter(|task| task.id != unit.task.id && task.service_name == WITNESSES[0]);
        // A task on a hung disk is slow to start.
        let is_hung = |node| ordeal.hung().is_some_and(|hung| hung.node() == node);
        ensure!(
            others
                .any(|task| task.slot == unit.task.slot
                    && (task.status.state == TaskState::Running || is_hung(task.node))),
            "task {} of {} is not replaced",
            unit.task.id,
            death.machine.name
        );
    }
    let is_hung = |name| ordeal.hung().is_some_and(|hung| hung.name == name);
    for (machine, _) in world.members().filter(|(machine, _)| death.is_off && !is_hung(&*machine.name)) {
        let view = machine.routes.view();
        for unit in death.tasks.iter().filter(|unit| unit.spec.service_name == WITNESSES[2]) {
            let is_routed = view.endpoints.get(&unit.task.id).is_some_and(|endpoint| endpoint.serving);
            ensure!(!is_routed, "{} routes to task {} of {}", machine.name, unit.task.id, death.machine.name);
        }
    }
    Ok(())
}
