//! Local bridges of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use netlink_packet_route::link::InfoBridgePort;

use crate::config::twin_net;
use crate::error::{NetworkError, Step};
use crate::kernel::Inner;
use crate::kernel::node::{self, sysctl};
use crate::kernel::state::{Bridge, Bridge6, Record};
use crate::netlink::{Requests, Rtnl};
use crate::plan::ranges::{self, AddressUse};
use crate::record;
use crate::spec::{
    Addressing, BridgeExtras, BridgeOptions, BridgeSpec, BridgeSpec6, DEFAULT_BRIDGE, LinkKind, SandboxLink,
};

impl Inner {
    /// Runs a change of local networks, apart from other changes and from their restoration.
    pub(crate) fn with_local_networks<T>(&self, change: impl FnOnce() -> T) -> T {
        let _one = self.local_networks.lock();
        change()
    }

    pub(crate) fn create_bridge(&self, spec: BridgeSpec) -> Result<Bridge, NetworkError> {
        let BridgeSpec { name, subnet, addressing, internal, ipv6, options, extras } = spec;
        if let Some(reason) = refused_prefix(&extras) {
            return Err(NetworkError::Bridge { name, reason });
        }
        if let Some(reason) = self.refused_link(&options)? {
            return Err(NetworkError::Bridge { name, reason });
        }
        let mut taken = self.taken()?;
        let bridge = {
            let mut state = self.state();
            let refuse = |reason: String| NetworkError::Bridge { name: name.clone(), reason };
            if let Some(there) = state.bridges.get(&name) {
                return Err(refuse(format!("it exists with subnet {}", there.subnet)));
            }
            if state.shared.contains_key(&name) {
                return Err(refuse("it exists without a bridge".into()));
            }
            let overlays = state.view.networks.values().flat_map(|network| {
                let by = format!("the cluster's network {} has it", network.name);
                network.subnets.iter().map(move |subnet| AddressUse::new(subnet.subnet, by.clone()))
            });
            let subnet = match subnet {
                Some(subnet) if subnet.prefix_len() > 29 => {
                    return Err(refuse("its subnet is smaller than /29".into()));
                }
                Some(subnet) => {
                    refuse_taken(subnet.trunc().into(), &taken)?;
                    subnet.trunc()
                }
                None => {
                    taken.extend(overlays);
                    ranges::local_network(&self.config.pools, &taken)
                        .ok_or_else(|| refuse("no subnet is left; ask for one".into()))?
                }
            };
            check_addressing(&name, subnet, &addressing)?;
            let ipv6 = match ipv6 {
                Some(_) if !state.ipv6 => return Err(refuse("this node has no IPv6".into())),
                Some(asked) => Some(bridge6(&name, asked, &taken, rand::random())?),
                None => None,
            };
            let used: BTreeSet<u32> = state.bridges.values().map(|bridge| bridge.number).collect();
            let number = (1..).find(|number| !used.contains(number)).expect("fewer bridges than numbers");
            let bridge = Bridge { name: name.clone(), number, subnet, internal, addressing, ipv6, options, extras };
            state.bridges.insert(name.clone(), bridge.clone());
            bridge
        };
        let forwarded = match bridge.ipv6 {
            Some(_) => sysctl::forward6(&self.netns).step("let the node forward packets of IPv6"),
            None => Ok(()),
        };
        let made = forwarded
            .and_then(|()| node::ensure_bridge(&self.config, &self.netns, &bridge, self.mtu(), &[]))
            .and_then(|()| self.write_bridges())
            .and_then(|()| self.load_node_rules());
        match made {
            Ok(()) => Ok(bridge),
            Err(error) => {
                self.state().bridges.remove(&name);
                let undone =
                    node::delete_bridge(&self.config, &self.netns, &bridge).and(self.write_without_removed_bridge());
                if let Err(error) = undone {
                    tracing::warn!(%error, "cannot clean up after a failed bridge creation");
                }
                Err(error)
            }
        }
    }

    /// Why a new bridge cannot have the requested link name.
    fn refused_link(&self, options: &BridgeOptions) -> Result<Option<String>, NetworkError> {
        let Some(link) = &options.link else { return Ok(None) };
        let is_name =
            (1..=15).contains(&link.len()) && link.bytes().all(|b| b.is_ascii_graphic() && !b"/:%".contains(&b));
        if !is_name || [".", ".."].contains(&link.as_str()) {
            return Ok(Some(format!("{link:?} is not a valid link name: use 1 to 15 letters, digits and signs")));
        }
        let there = Rtnl::open(&self.netns).step("open rtnetlink")?.link(link).step("read a link")?;
        Ok(there.map(|_| format!("this host has a link {link} already")))
    }

    /// Bridge options of a sandbox's port. Hairpin mode lets a sandbox reach its own published port.
    ///
    /// Sandboxes on an isolated bridge are separated by our IP rules, which let published ports through. If
    /// br_netfilter does not pass bridged frames to those rules, the frames are blocked at the port instead; traffic to
    /// a published port is routed and still passes.
    pub(crate) fn port_flags(&self, bridge: &Bridge) -> Vec<InfoBridgePort> {
        let isolated = bridge.options.isolated && !sysctl::filters_bridges(&self.netns);
        vec![InfoBridgePort::HairpinMode(true), InfoBridgePort::Isolated(isolated)]
    }

    /// Changes how an existing bridge treats its containers. Its link name and MTU stay the same.
    pub(crate) fn change_bridge(&self, name: &str, options: &BridgeOptions) -> Result<(), NetworkError> {
        let (bridge, ports) = {
            let mut state = self.state();
            let Some(bridge) = state.bridges.get_mut(name) else { return Ok(()) };
            let before = bridge.options.clone();
            bridge.options.isolated = options.isolated;
            bridge.options.routed = options.routed;
            if before == bridge.options {
                return Ok(());
            }
            let bridge = bridge.clone();
            let names = self.config.names();
            let is_on = |link: &&SandboxLink| matches!(&link.kind, LinkKind::Bridge(on) if on == name);
            let ports = state.records.values().flat_map(|record| {
                record.links.iter().filter(is_on).map(|link| names.bridge_port(record.slot, link.number()))
            });
            (bridge, ports.collect::<Vec<String>>())
        };
        self.write_bridges()?;
        self.load_node_rules()?;
        let mut rtnl = Rtnl::open(&self.netns).step("open rtnetlink")?;
        for port in ports {
            let port = node::index_of(&rtnl, &port)?;
            let flags = self.port_flags(&bridge);
            rtnl.send(Requests::new().set_port(port, flags)).step("set up a link to a bridge")?;
        }
        Ok(())
    }

    /// Adds the IPv6 twin of its subnet to a bridge without IPv6.
    pub(crate) fn add_twin_subnet(&self, bridge: &Bridge) -> Result<(), NetworkError> {
        let (bridge, attached) = {
            let state = self.state();
            (state.with_twin(bridge), state.neighbours_on(&bridge.name))
        };
        sysctl::forward6(&self.netns).step("let the node forward packets of IPv6")?;
        node::ensure_bridge(&self.config, &self.netns, &bridge, self.mtu(), &attached)
    }

    pub(crate) fn remove_bridge(&self, name: &str) -> Result<(), NetworkError> {
        let refuse = |reason: &str| NetworkError::Bridge { name: name.to_owned(), reason: reason.to_owned() };
        if name == DEFAULT_BRIDGE {
            return Err(refuse("the default bridge cannot be removed"));
        }
        let bridge = {
            let mut state = self.state();
            let attached = |r: &Record| r.spec.bridges.iter().any(|b| b.bridge == name);
            if state.records.values().any(attached) {
                return Err(refuse("containers are on it; remove them first"));
            }
            let shared = state.shared.get(name).cloned();
            match (state.bridges.remove(name), shared) {
                (Some(bridge), _) => bridge,
                (None, Some(network)) => {
                    drop(state);
                    return self.remove_shared(&network);
                }
                (None, None) => return Ok(()),
            }
        };
        self.load_node_rules()?;
        node::delete_bridge(&self.config, &self.netns, &bridge)?;
        self.write_without_removed_bridge()
    }

    /// The list loses the bridge before the other records lose its settings. In the order of [`Self::write_bridges`], an
    /// interruption would leave the bridge with the default gateway and options.
    fn write_without_removed_bridge(&self) -> Result<(), NetworkError> {
        let bridges = self.state().bridges.values().cloned().collect();
        self.write_bridge_list(bridges)?;
        self.write_bridges()
    }

    /// Writes the settings first, so that no listed bridge lacks its own.
    pub(crate) fn write_bridges(&self) -> Result<(), NetworkError> {
        let bridges: Vec<Bridge> = self.state().bridges.values().cloned().collect();
        let asked: BTreeMap<String, Addressing> = bridges
            .iter()
            .filter(|bridge| bridge.addressing != Addressing::default())
            .map(|bridge| (bridge.name.clone(), bridge.addressing))
            .collect();
        record::write_durable(&self.config.state_dir.join("addressing.record"), &asked)?;
        let options: BTreeMap<String, BridgeOptions> = bridges
            .iter()
            .filter(|bridge| bridge.options != BridgeOptions::default())
            .map(|bridge| (bridge.name.clone(), bridge.options.clone()))
            .collect();
        record::write_durable(&self.config.state_dir.join("options.record"), &options)?;
        let extras: BTreeMap<String, BridgeExtras> = bridges
            .iter()
            .filter(|bridge| bridge.extras != BridgeExtras::default())
            .map(|bridge| (bridge.name.clone(), bridge.extras.clone()))
            .collect();
        record::write_durable(&self.config.state_dir.join("extras.record"), &extras)?;
        self.write_bridge_list(bridges)
    }

    fn write_bridge_list(&self, bridges: Vec<Bridge>) -> Result<(), NetworkError> {
        let ipv6: Vec<Option<Bridge6>> = bridges.iter().map(|bridge| bridge.ipv6).collect();
        record::write_durable(&self.config.state_dir.join("bridges.record"), &(bridges, ipv6))
    }
}

/// Gateway and range must be addresses for hosts of the subnet.
pub(super) fn check_addressing(name: &str, subnet: Ipv4Net, asked: &Addressing) -> Result<(), NetworkError> {
    let outside = |what: &str, net: Ipv4Net| {
        let reason = format!("{what} {net} is not inside the subnet {subnet}");
        Err(NetworkError::Bridge { name: name.to_owned(), reason })
    };
    if let Some(range) = asked.range.filter(|range| !subnet.contains(range)) {
        return outside("the ip-range", range);
    }
    let is_wrong =
        |address: &Ipv4Addr| !subnet.contains(address) || [subnet.network(), subnet.broadcast()].contains(address);
    match asked.gateway.filter(is_wrong) {
        Some(gateway) => outside("the gateway", gateway.into()),
        None => Ok(()),
    }
}

/// Why links in sandboxes cannot have names with the requested begin. A number follows it.
fn refused_prefix(extras: &BridgeExtras) -> Option<String> {
    let prefix = extras.link_prefix.as_ref()?;
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"_-".contains(&b);
    let is_prefix = (1..=12).contains(&prefix.len())
        && prefix.bytes().all(is_allowed)
        && !prefix.ends_with(|last: char| last.is_ascii_digit())
        && prefix != "lo";
    (!is_prefix).then(|| {
        format!(
            "{prefix:?} is not a valid begin of link names: use 1 to 12 letters, digits, - and _, and no digit last"
        )
    })
}

/// The infrastructure range and its IPv6 twin.
pub(crate) fn infra_ranges(infra: IpNet) -> impl Iterator<Item = IpNet> {
    let twin = if let IpNet::V4(infra) = infra { Some(IpNet::V6(twin_net(infra))) } else { None };
    std::iter::once(infra).chain(twin)
}

/// The IPv6 half of a bridge. `random` determines the subnet when none was requested (RFC 4193 section 3.2.2).
pub(super) fn bridge6(
    name: &str,
    asked: BridgeSpec6,
    taken: &[AddressUse],
    random: u64,
) -> Result<Bridge6, NetworkError> {
    let refuse = |reason: String| NetworkError::Bridge { name: name.to_owned(), reason };
    let subnet = match asked.subnet {
        Some(subnet) if subnet.prefix_len() > 126 => {
            return Err(refuse("its IPv6 subnet is smaller than /126".into()));
        }
        Some(subnet) if subnet.network().is_multicast() => {
            return Err(refuse(format!("containers cannot have addresses of {subnet}")));
        }
        Some(subnet) => subnet.trunc(),
        None => local_subnet(random),
    };
    refuse_taken(subnet.into(), taken)?;
    let gateway = asked.gateway.unwrap_or_else(|| Ipv6Addr::from_bits(subnet.network().to_bits() + 1));
    let outside = |what: &str, net: Ipv6Net| refuse(format!("{what} {net} is not inside the subnet {subnet}"));
    if !subnet.contains(&gateway) || gateway == subnet.network() {
        return Err(outside("the gateway", gateway.into()));
    }
    if let Some(range) = asked.range.filter(|range| !subnet.contains(range)) {
        return Err(outside("the ip-range", range));
    }
    Ok(Bridge6 { subnet, gateway, range: asked.range })
}

/// A /64 of unique local addresses: `fd`, a random 40-bit global ID and a random 16-bit subnet ID (RFC 4193 section
/// 3.1).
fn local_subnet(random: u64) -> Ipv6Net {
    let network = (0xfd_u128 << 120) | (u128::from(random >> 8) << 64);
    Ipv6Net::new(Ipv6Addr::from_bits(network), 64).expect("64 is a prefix length")
}

fn refuse_taken(subnet: IpNet, uses: &[AddressUse]) -> Result<(), NetworkError> {
    match ranges::taken(&subnet, uses) {
        None => Ok(()),
        Some(other) => Err(NetworkError::SubnetTaken { subnet, by: other.by.clone() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn asked(subnet: &str) -> BridgeSpec6 {
        BridgeSpec6 { subnet: Some(subnet.parse().unwrap()), ..BridgeSpec6::default() }
    }

    #[test]
    fn an_ipv6_subnet_has_its_gateway_inside_and_overlaps_nothing() {
        let made = bridge6("n", asked("2001:db8:1::7/64"), &[], 0).unwrap();
        assert_eq!(
            (made.subnet.to_string(), made.gateway.to_string()),
            ("2001:db8:1::/64".into(), "2001:db8:1::1".into())
        );
        let refused = |spec, taken: &[AddressUse]| bridge6("n", spec, taken, 0).unwrap_err().to_string();
        assert!(refused(asked("2001:db8::/127"), &[]).contains("smaller than /126"));
        assert!(refused(asked("ff02::/64"), &[]).contains("cannot have"));
        assert!(
            refused(
                asked("2001:db8::/48"),
                &[AddressUse::new("2001:db8::/64".parse::<IpNet>().unwrap(), "eth0 has it")]
            )
            .contains("eth0 has it")
        );
        let gateway = Some("2001:db8:2::1".parse().unwrap());
        assert!(refused(BridgeSpec6 { gateway, ..asked("2001:db8:1::/64") }, &[]).contains("the gateway"));
        let range = Some("2001:db8:2::/80".parse().unwrap());
        assert!(refused(BridgeSpec6 { range, ..asked("2001:db8:1::/64") }, &[]).contains("the ip-range"));
    }

    proptest! {
        #[test]
        fn a_generated_subnet_is_a_unique_local_one(random: u64) {
            let made = bridge6("n", BridgeSpec6::default(), &[], random).unwrap();
            prop_assert_eq!((made.subnet.prefix_len(), made.subnet.network().octets()[0]), (64, 0xfd));
            prop_assert_eq!(made.subnet.trunc(), made.subnet);
            prop_assert!(made.subnet.contains(&made.gateway));
        }
    }
}
