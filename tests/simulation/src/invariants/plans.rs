//! The network's plans, which follow each change of the view, are those that the whole view gives.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::ensure;
use skep_network::plan::change::Backends;
use skep_network::plan::names::{Sources, ZoneIndex};
use skep_network::plan::{ingress, vip};
use skep_proto::model::view::NetworkView;

use super::Invariant;
use crate::sys;
use crate::world::World;

#[derive(Default)]
pub struct Plans {
    checked: BTreeMap<String, Arc<NetworkView>>,
}

impl Invariant for Plans {
    fn name(&self) -> &'static str {
        "the network's plans match the view"
    }

    /// Once a second: an error stays in the plans.
    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        if sys::elapsed().subsec_nanos() != 0 {
            return Ok(());
        }
        for machine in &world.machines {
            let name = &machine.name;
            let plans = machine.routes.plans();
            let view = Arc::clone(&plans.view);
            if self.checked.insert(name.clone(), Arc::clone(&view)).is_some_and(|old| Arc::ptr_eq(&old, &view)) {
                continue;
            }
            let backends = Backends::of(&view);
            ensure!(plans.vips == vip::vips(&view, &backends, &plans.vips), "virtual addresses of {name}");
            ensure!(plans.ingress == ingress::ingress(&view, &backends, &plans.ingress), "published ports of {name}");
            let names = ZoneIndex::of(Sources { view, backends, ..Sources::default() });
            ensure!(plans.names.zones() == names.zones(), "names of {name}");
        }
        Ok(())
    }
}
