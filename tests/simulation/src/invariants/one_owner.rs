//! An address and a published port each have one owner.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};

use anyhow::bail;
use skep_proto::model::{Task, TaskState};

use super::Invariant;
use crate::observed::Observed;
use crate::world::World;

pub struct OneOwner;

impl Invariant for OneOwner {
    fn name(&self) -> &'static str {
        "an address and a port have one owner"
    }

    fn on_state(&mut self, _: &World, _: &Observed, state: &Observed) -> anyhow::Result<()> {
        let tasks: Vec<&Task> = state.tasks().filter(|task| !task.status.state.is_terminal()).collect();
        let live = || tasks.iter().filter(|task| task.desired <= TaskState::Running);
        let of_services = state.services().values().flat_map(|service| {
            service.endpoint.virtual_ips.iter().map(|vip| ((vip.network, vip.address), service.id.to_string()))
        });
        let of_tasks = live().flat_map(|task| {
            let addresses =
                task.attachments.iter().flat_map(|on| on.addresses.iter().map(|address| (on.network, *address)));
            addresses.map(|address| (address, task.id.to_string()))
        });
        unique(of_services.chain(of_tasks))?;
        // A service gives up its ports when its removal begins.
        unique(state.services().values().filter(|service| !service.pending_delete).flat_map(|service| {
            service.endpoint.ports.iter().filter_map(|port| Some(((port.protocol, port.published?), service.id)))
        }))
    }
}

fn unique<K: Ord + Debug, O: Display>(claims: impl Iterator<Item = (K, O)>) -> anyhow::Result<()> {
    let mut owners = BTreeMap::new();
    for (thing, owner) in claims {
        if let Some(other) = owners.get(&thing) {
            bail!("{thing:?} belongs to {other} and {owner}");
        }
        owners.insert(thing, owner);
    }
    Ok(())
}
