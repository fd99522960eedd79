//! The node's address ranges: configured by the operator, kept from an earlier process, or chosen automatically.

use std::path::PathBuf;

use ipnet::{IpNet, Ipv4Net};

use crate::config::{BRIDGE_GROUP, Config, DefaultBridge, INFRA, twins};
use crate::error::{NetworkError, Step};
use crate::kernel::Inner;
use crate::kernel::node::bridges::{bridge6, infra_ranges};
use crate::kernel::node::shared::uses_of;
use crate::kernel::node::{self, sysctl};
use crate::kernel::state::{Bridge, LastKnownCluster, State};
use crate::netlink::{Link, Rtnl};
use crate::plan::ranges::{self, AddressUse};
use crate::record;
use crate::spec::{Addressing, BridgeExtras, DEFAULT_BRIDGE, LinkKind};
use crate::sys::netns::Netns;

/// The node's name servers.
const RESOLV_CONF: &str = "/etc/resolv.conf";

fn infra_path(config: &Config) -> PathBuf {
    config.state_dir.join("infra.record")
}

/// Addresses that other programs on this host use.
pub fn uses(config: &Config, netns: &Netns) -> Result<Vec<AddressUse>, NetworkError> {
    let mut rtnl = Rtnl::open(netns).step("open rtnetlink")?;
    let ours = format!("{}-", config.prefix);
    let links = rtnl.links().step("read links")?;
    let is_ours = |link: &Link| link.name.starts_with(&ours) || link.group == BRIDGE_GROUP;
    let foreign = |index: u32| links.iter().find(|link| link.index == index && !is_ours(link)).map(|link| &link.name);
    let addresses = rtnl.addresses().step("read addresses")?;
    let addresses = addresses.into_iter().filter_map(|(index, net)| {
        let by = format!("{} has {net}", foreign(index)?);
        Some(AddressUse::new(net.trunc(), by))
    });
    let mut uses: Vec<AddressUse> = addresses.collect();
    let routes = rtnl.foreign_routes().step("read routes")?;
    uses.extend(
        routes.into_iter().filter(|(_, link)| foreign(*link).is_some()).filter_map(|(to, _)| AddressUse::route(to)),
    );
    uses.extend(ranges::name_servers(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default()));
    Ok(uses)
}

/// Refuses a range configured by `flag` that overlaps addresses used on this host.
fn refuse_taken(flag: &'static str, range: IpNet, uses: &[AddressUse]) -> Result<(), NetworkError> {
    match ranges::taken(&range, uses) {
        None => Ok(()),
        Some(other) => Err(NetworkError::RangeTaken { flag, range, by: other.by.clone() }),
    }
}

fn none_left(flag: &'static str, what: &str) -> NetworkError {
    NetworkError::Config { what: format!("all default ranges for {what} are in use on this host: set one with {flag}") }
}

/// The range of the infrastructure addresses. In a cluster it never changes, even if this host has come to use some of
/// its addresses since.
///
/// # Errors
/// [`NetworkError::RangeTaken`] for a configured range, [`NetworkError::Config`] when no default range is free.
pub fn infra(config: &Config, last_known: &LastKnownCluster, uses: &[AddressUse]) -> Result<IpNet, NetworkError> {
    if last_known.index.is_some() {
        let kept: Option<IpNet> = record::read(&infra_path(config));
        let range = kept.or(config.infra).unwrap_or(INFRA.into());
        if let Some(other) = ranges::taken(&range, uses) {
            tracing::warn!(%range, by = other.by, "this host uses addresses in the cluster's infrastructure range: \
                                                   some nodes and tasks may be unreachable");
        }
        return Ok(range);
    }
    match config.infra {
        Some(range) => refuse_taken("--infra-subnet", range, uses).map(|()| range),
        None => {
            ranges::infra(uses).map(IpNet::V4).ok_or_else(|| none_left("--infra-subnet", "the nodes' own addresses"))
        }
    }
}

/// Checks the subnets of the recorded bridges and determines that of the default bridge. A subnet that containers use
/// does not change. A subnet that was chosen automatically and now overlaps other addresses on this host is replaced by
/// a free one.
///
/// # Errors
/// [`NetworkError::RangeTaken`] for the configured subnet of the default bridge, [`NetworkError::Config`] when no
/// default range is free.
pub fn settle_bridges(
    config: &Config,
    netns: &Netns,
    state: &mut State,
    foreign: &[AddressUse],
) -> Result<(), NetworkError> {
    let mut uses = foreign.to_vec();
    uses.extend(
        infra_ranges(state.infra).map(|range| AddressUse::new(range, "skep uses it for infrastructure addresses")),
    );
    let before = state.bridges.remove(DEFAULT_BRIDGE);
    let kept = before.as_ref().map(|bridge| bridge.subnet);
    let names: Vec<String> = state.bridges.keys().cloned().collect();
    for name in names {
        let others = state.bridges.values().filter(|bridge| bridge.name != name).flat_map(of_bridge);
        let all: Vec<AddressUse> = uses.iter().cloned().chain(others).collect();
        let in_use = state.subnet_in_use(&name).is_some();
        let Some(bridge) = state.bridges.get_mut(&name) else { continue };
        let Some(other) = ranges::taken(&bridge.subnet.into(), &uses) else { continue };
        let can_move = !in_use && bridge.addressing == Addressing::default();
        let free = if can_move { ranges::local_network(&config.pools, &all) } else { None };
        let Some(free) = free else {
            tracing::warn!(network = name, subnet = %bridge.subnet, by = other.by, "this host uses addresses in the \
                     subnet of this network: create the network again with another subnet");
            continue;
        };
        tracing::info!(network = name, from = %bridge.subnet, to = %free, by = other.by, "the network gets another \
                 subnet, because this host uses addresses in its former one");
        node::delete_bridge(config, netns, bridge)?;
        bridge.subnet = free;
    }
    uses.extend(state.bridges.values().flat_map(of_bridge));
    let in_use = state.subnet_in_use(DEFAULT_BRIDGE);
    let subnet = match (config.bridge_subnet, in_use) {
        (Some(IpNet::V4(asked)), in_use) if in_use == Some(asked.trunc()) => asked.trunc(),
        (Some(asked), _) => {
            refuse_taken("--bridge-subnet", asked, &uses)?;
            let IpNet::V4(asked) = asked.trunc() else { return Err(none_left("--bridge-subnet", "IPv4")) };
            asked
        }
        (None, Some(in_use)) => in_use,
        (None, None) => {
            let kept = kept.filter(|kept| ranges::taken(&(*kept).into(), &uses).is_none());
            let found = kept.or_else(|| ranges::default_bridge(&config.pools, &uses));
            found.ok_or_else(|| none_left("--bridge-subnet", "the default bridge"))?
        }
    };
    let name = DEFAULT_BRIDGE.to_owned();
    let DefaultBridge { mut options, addressing, ipv6 } = config.bridge.clone();
    options.link = default_link(netns, options.link, before.as_ref(), in_use.is_some())?;
    let ipv6 = match ipv6 {
        Some(asked) if sysctl::has_ipv6(netns) => {
            sysctl::forward6(netns).step("let the node forward packets of IPv6")?;
            // A generated subnet stays the same.
            let kept = if asked.subnet.is_none() { before.as_ref().and_then(|bridge| bridge.ipv6) } else { None };
            Some(kept.map_or_else(|| bridge6(&name, asked, &uses, rand::random()), Ok)?)
        }
        _ => None,
    };
    let extras = BridgeExtras::default();
    let bridge = Bridge { name: name.clone(), number: 0, subnet, internal: false, addressing, ipv6, options, extras };
    let is_changed = |before: &Bridge| {
        (before.subnet, before.gateway(), before.ipv6, before.options.mtu, &before.options.link)
            != (subnet, bridge.gateway(), ipv6, bridge.options.mtu, &bridge.options.link)
    };
    if let Some(before) = before.filter(|before| is_changed(before) && in_use.is_none()) {
        // The link still has its former name, addresses and MTU.
        node::delete_bridge(config, netns, &before)?;
    }
    state.bridges.insert(name, bridge);
    Ok(())
}

/// The name of the default bridge's link: the requested one, unless containers are on the link or another program has
/// one of that name.
fn default_link(
    netns: &Netns,
    asked: Option<String>,
    before: Option<&Bridge>,
    in_use: bool,
) -> Result<Option<String>, NetworkError> {
    let present = before.and_then(|bridge| bridge.options.link.clone());
    if asked == present {
        return Ok(asked);
    }
    if in_use {
        tracing::warn!(
            "the default bridge keeps the name of its link until the daemon starts without containers on it"
        );
        return Ok(present);
    }
    if let Some(link) = &asked
        && Rtnl::open(netns).step("open rtnetlink")?.link(link).step("read a link")?.is_some()
    {
        tracing::warn!(
            link,
            "the default bridge cannot have the name of another link: remove that one with ip link delete"
        );
        return Ok(present);
    }
    Ok(asked)
}

fn of_bridge(bridge: &Bridge) -> Vec<AddressUse> {
    let by = format!("the network {} on this node uses it", bridge.name);
    bridge.subnets().map(|subnet| AddressUse::new(subnet, by.clone())).collect()
}

impl State {
    /// The subnets of all local networks.
    pub(super) fn own_subnets(&self) -> Vec<AddressUse> {
        self.bridges.values().flat_map(of_bridge).chain(self.shared.values().flat_map(uses_of)).collect()
    }

    /// The subnet from which containers on a local bridge have their addresses; `None` if there are none.
    fn subnet_in_use(&self, bridge: &str) -> Option<Ipv4Net> {
        let mut links = self.records.values().flat_map(|record| &record.links);
        let link = links.find(|link| matches!(&link.kind, LinkKind::Bridge(name) if name == bridge));
        link.map(|link| link.address.trunc())
    }
}

impl Inner {
    /// Address ranges that a new local network must not overlap.
    pub(crate) fn taken(&self) -> Result<Vec<AddressUse>, NetworkError> {
        let mut taken = uses(&self.config, &self.netns)?;
        let state = self.state();
        taken.extend(state.own_subnets());
        let infra = infra_ranges(state.infra).chain([IpNet::V6(twins())]);
        taken.extend(infra.map(|range| AddressUse::new(range, "skep uses it for infrastructure addresses")));
        Ok(taken)
    }

    /// Switches to the cluster's infrastructure range; returns whether it changed.
    pub(crate) fn use_infra(&self, announced: Option<IpNet>) -> Result<bool, NetworkError> {
        let range = announced.or(self.config.infra).unwrap_or(INFRA.into());
        if let Some(own) = self.config.infra.filter(|own| announced.is_some() && *own != range) {
            tracing::warn!(%range, infra_subnet = %own, "--infra-subnet differs from the cluster's infrastructure \
                                                         range, which is used instead");
        }
        let before = std::mem::replace(&mut self.state().infra, range);
        match announced {
            Some(range) => record::write_durable(&infra_path(&self.config), &range)?,
            None => record::delete(&infra_path(&self.config))?,
        }
        if before != range
            && let Some(other) = ranges::taken(&range, &uses(&self.config, &self.netns)?)
        {
            tracing::warn!(%range, by = other.by, "this host uses addresses in the cluster's infrastructure range: \
                                                   some nodes and tasks may be unreachable");
        }
        Ok(before != range)
    }
}
