//! A member of a StatefulSet runs at most once (Kubernetes, "Force Delete StatefulSet Pods"). A pod that a lease has
//! frozen does not run.

use anyhow::ensure;
use skep_core::view::View;

use super::Invariant;
use crate::machine::Machine;
use crate::machine::containers::{Deed, volumes_of};
use crate::observed::Observed;
use crate::situation::Situation;
use crate::trace;
use crate::work::specs::stateful_set_of;
use crate::world::World;

pub struct OneHolder;

impl Invariant for OneHolder {
    fn name(&self) -> &'static str {
        "a member has one holder"
    }

    fn on_state(&mut self, _: &World, _: &Observed, state: &Observed) -> anyhow::Result<()> {
        let view = View::new(state.shared());
        if state.services().values().any(|service| !view.held_members(service.id).is_empty()) {
            trace::reach(Situation::MemberHeld);
        }
        Ok(())
    }

    fn on_deed(&mut self, world: &World, machine: &Machine, deed: &Deed) -> anyhow::Result<()> {
        let Deed::Started(unit) = deed else { return Ok(()) };
        // Restored managers do not know the tasks that have started since their backup.
        if stateful_set_of(&unit.spec.service_name).is_none() || world.ledger.lock().is_rewound {
            return Ok(());
        }
        // The operator who removes a node says that it is off.
        for host in world.machines.iter().filter(|host| !world.has_left(&host.name)) {
            for other in host.containers.running().iter().filter(|other| other.task.id != unit.task.id) {
                if (&other.spec.service_name, other.task.slot) != (&unit.spec.service_name, unit.task.slot) {
                    continue;
                }
                let is_frozen = volumes_of(&other.spec.task).any(|name| host.containers.disk.is_frozen(name));
                ensure!(is_frozen, "{} {deed}, which {} runs as {}", machine.name, host.name, other.task.id);
            }
        }
        Ok(())
    }
}
