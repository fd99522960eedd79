//! The networks and services that may lack an allocation, so that a plan does not read the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_proto::model::{Network, NetworkId, Service};

use crate::store::{Matching, State, Table};

/// Each update reads only what has changed in the state. A new backlog therefore reads everything.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    seen: Table<Service>,
    /// The networks without a VXLAN identifier.
    pub networks: Matching<Network>,
    /// Handles of services that have changed since a plan found them complete.
    pub services: BTreeSet<u32>,
    /// The fixed addresses by service handle, for the few services that have any.
    fixed: BTreeMap<u32, Vec<(NetworkId, IpAddr)>>,
}

impl Backlog {
    pub(super) fn update(&mut self, state: &State) {
        self.networks.update(state.networks(), |network| network.vni.is_none() && !network.pending_delete);
        let services = state.services();
        for handle in services.changed_since(&self.seen) {
            self.services.insert(handle);
            match services.at(handle).map(|service| fixed_addresses(service)).filter(|all| !all.is_empty()) {
                Some(addresses) => self.fixed.insert(handle, addresses),
                None => self.fixed.remove(&handle),
            };
        }
        self.seen = services.clone();
    }

    pub(super) fn fixed_addresses(&self) -> BTreeSet<(NetworkId, IpAddr)> {
        self.fixed.values().flatten().copied().collect()
    }
}

/// Returns the fixed addresses of a service. They include the addresses of the previous spec, which its old tasks and a
/// rollback need.
fn fixed_addresses(service: &Service) -> Vec<(NetworkId, IpAddr)> {
    let specs = service.previous.iter().map(|old| &old.spec).chain([&service.spec]);
    let attachments = specs.flat_map(|spec| &spec.task.networks);
    attachments.flat_map(|on| on.fixed_addresses().filter_map(|fixed| Some((on.target.parse().ok()?, fixed)))).collect()
}

#[cfg(test)]
mod tests {
    use skep_proto::model::ServiceMode;

    use super::super::Allocator;
    use crate::world::World;

    #[test]
    fn a_plan_reads_only_the_services_that_have_changed() {
        let mut world = World::new();
        let mut allocator = Allocator::default();
        let mut read_after = |names: std::ops::Range<usize>| {
            for name in names {
                world.add_service(&format!("s{name}"), ServiceMode::Replicated { replicas: 0 }, |_| ());
            }
            world.settle();
            allocator.0.update(&world.view());
            let read = allocator.0.services.len();
            assert_eq!(allocator.plan_missing(&world.view()).groups, []);
            read
        };
        assert_eq!([0..100, 100..101, 101..101].map(&mut read_after), [100, 1, 0]);
    }
}
