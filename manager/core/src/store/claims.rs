//! The VXLAN identifiers and subnets of all networks, stored as runs of consecutive numbers. A free identifier or
//! subnet is found without reading the networks.

use std::net::IpAddr;

use imbl::OrdMap;
use ipnet::IpNet;
use skep_proto::model::Network;
use skep_proto::model::addressing::Family;

/// The identifiers and subnets that are in use. The store ensures that the claims of different networks do not overlap.
/// Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claims {
    vnis: Runs,
    v4: Runs,
    v6: Runs,
}

impl Claims {
    pub fn add(&mut self, network: &Network) {
        if let Some(vni) = network.vni {
            self.vnis.insert(vni.into(), vni.into());
        }
        network.subnets.iter().for_each(|subnet| self.add_subnet(subnet.subnet));
    }

    pub fn add_subnet(&mut self, subnet: IpNet) {
        self.of_family(subnet).insert(number(subnet.network()), number(subnet.broadcast()));
    }

    pub(super) fn remove(&mut self, network: &Network) {
        if let Some(vni) = network.vni {
            self.vnis.remove(vni.into(), vni.into());
        }
        for subnet in network.subnets.iter().map(|subnet| subnet.subnet) {
            self.of_family(subnet).remove(number(subnet.network()), number(subnet.broadcast()));
        }
    }

    /// The first free identifier from `vni` on.
    pub fn next_vni(&self, vni: u32) -> Option<u32> {
        self.vnis.end_within(vni.into(), vni.into()).map_or(Some(vni), |end| u32::try_from(end + 1).ok())
    }

    /// If claims overlap `subnet`, returns the last address of these claims and of the claims that follow them without
    /// a gap, as a number.
    pub fn overlap(&self, subnet: IpNet) -> Option<u128> {
        let runs = if Family::of(subnet.addr()) == Family::V4 { &self.v4 } else { &self.v6 };
        runs.end_within(number(subnet.network()), number(subnet.broadcast()))
    }

    pub(super) fn conflict(&self, network: &Network) -> bool {
        network.vni.is_some_and(|vni| self.next_vni(vni) != Some(vni))
            || network.subnets.iter().any(|subnet| self.overlap(subnet.subnet).is_some())
    }

    fn of_family(&mut self, subnet: IpNet) -> &mut Runs {
        if Family::of(subnet.addr()) == Family::V4 { &mut self.v4 } else { &mut self.v6 }
    }
}

pub fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u128::from(u32::from(v4)),
        IpAddr::V6(v6) => u128::from(v6),
    }
}

/// A set of numbers: the first and last of each run. Runs neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Runs(OrdMap<u128, u128>);

impl Runs {
    /// Returns the last run that contains a number from `first` to `last`, inclusive.
    fn last_within(&self, first: u128, last: u128) -> Option<(u128, u128)> {
        self.0.get_prev(&last).map(|(start, end)| (*start, *end)).filter(|(_, end)| *end >= first)
    }

    fn end_within(&self, first: u128, last: u128) -> Option<u128> {
        self.last_within(first, last).map(|(_, end)| end)
    }

    fn insert(&mut self, mut first: u128, mut last: u128) {
        while let Some((start, end)) = self.last_within(first.saturating_sub(1), last.saturating_add(1)) {
            self.0.remove(&start);
            first = first.min(start);
            last = last.max(end);
        }
        self.0.insert(first, last);
    }

    fn remove(&mut self, first: u128, last: u128) {
        while let Some((start, end)) = self.last_within(first, last) {
            self.0.remove(&start);
            if start < first {
                self.0.insert(start, first - 1);
            }
            if last < end {
                self.0.insert(last + 1, end);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
            #[test]
            fn runs_are_a_set_of_numbers(steps in prop::collection::vec((any::<bool>(), 0u128..40, 0u128..6), 1..40)) {
                let mut runs = Runs::default();
    let mut set = BTreeSet::new();
                for (is_added, first, more) in steps {
                    if is_added {
                        runs.insert(first, first + more);
                        set.extend(first..=first + more);
                    } else {
                        runs.remove(first, first + more);
                        set.retain(|number| !(first..=first + more).contains(number));
                    }
                    for number in 0..50 {
                        let end = (number..).take_while(|next| set.contains(next)).last();
                        prop_assert_eq!(runs.end_within(number, number), end);
                    }
                }
            }
        }
}
