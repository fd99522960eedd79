//! Nobody routes to a stopped task: it leaves the view of every node before its own node stops it. The managers wait
//! only a few seconds for a node, so this is promised while there are no faults.

use std::time::Duration;

use anyhow::ensure;
use skep_proto::model::task::NetworkAttachment;

use super::Invariant;
use crate::machine::Machine;
use crate::machine::containers::Deed;
use crate::world::World;

const RECOVERY: Duration = Duration::from_secs(30);

pub struct Routes;

impl Invariant for Routes {
    fn name(&self) -> &'static str {
        "nobody routes to a stopped task"
    }

    fn on_deed(&mut self, world: &World, machine: &Machine, deed: &Deed) -> anyhow::Result<()> {
        let Deed::Stopped(unit) = deed else { return Ok(()) };
        // A change of roles may move the leadership, and a node that leaves does not wait.
        if !world.is_calm(RECOVERY) || world.ledger.lock().changes_roles || world.has_left(&machine.name) {
            return Ok(());
        }
        // A removed service has no other task that could take the connections.
        let service = world.state.as_ref().and_then(|state| state.services().get(unit.spec.key.service));
        if service.is_none_or(|service| service.pending_delete) {
            return Ok(());
        }
        for (other, _) in world.members().filter(|(other, _)| !world.has_left(&other.name)) {
            let plans = other.routes.plans();
            let is_balanced = |on: &NetworkAttachment| {
                on.addresses.iter().any(|address| plans.balances_to(on.network, address.addr()))
            };
            let is_routed =
                plans.view.endpoints.get(&unit.task.id).is_some_and(|endpoint| endpoint.serving || endpoint.is_canary)
                    || unit.task.attachments.iter().any(is_balanced);
            ensure!(!is_routed, "{} stopped task {}, to which {} routes", machine.name, unit.task.id, other.name);
        }
        Ok(())
    }
}
