//! Selection of address ranges that were not configured: the first default range that is free on this host.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};

use crate::config::{AddressPool, INFRA, overlap};

/// Shortest prefix of a route that counts as a use of its addresses. A VPN that routes half of the internet blocks none
/// of our ranges.
const MIN_ROUTE_PREFIX: u8 = 8;
/// The smallest useful part of a pool: 256 networks.
const MAX_POOL_PREFIX: u8 = 16;

/// Shortest prefix of a route that is reported. A cloud's route to all of 10.0.0.0/8 says nothing about what is used.
const MIN_REPORTED_PREFIX: u8 = 16;
/// Ranges that a node reports. They are stored in the managers' log.
const MAX_REPORTED: usize = 64;

/// Addresses in use on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressUse {
    pub range: IpNet,
    /// Description for messages: `docker0 has 172.17.0.1/16`.
    pub by: String,
    /// The addresses are only reachable through a route. A configured range may overlap them.
    pub is_route: bool,
}

impl AddressUse {
    /// Addresses of a link, or of another network of skep.
    pub fn new(range: impl Into<IpNet>, by: impl Into<String>) -> Self {
        Self { range: range.into(), by: by.into(), is_route: false }
    }

    /// A route, unless its prefix is too short to count.
    pub fn route(range: IpNet) -> Option<Self> {
        let counts = range.prefix_len() >= MIN_ROUTE_PREFIX && !range.addr().is_loopback();
        counts.then(|| Self { range, by: format!("a route to {range}"), is_route: true })
    }
}

/// The first use, other than a route, that overlaps the range.
pub fn taken<'a>(range: &IpNet, uses: &'a [AddressUse]) -> Option<&'a AddressUse> {
    uses.iter().find(|other| !other.is_route && overlap(range, &other.range))
}

fn first_free(candidates: impl Iterator<Item = Ipv4Net> + Clone, uses: &[AddressUse]) -> Option<Ipv4Net> {
    let is_free = |range: &Ipv4Net| uses.iter().all(|other| !overlap(&(*range).into(), &other.range));
    // If routes cover all candidates, a candidate that no link of this host uses is better than none.
    candidates.clone().find(is_free).or_else(|| {
        let mut candidates = candidates;
        candidates.find(|range| taken(&(*range).into(), uses).is_none())
    })
}

/// For the default bridge: a part of the operator's pools, else of Docker's ranges, in the same order.
pub fn default_bridge(pools: &[AddressPool], uses: &[AddressUse]) -> Option<Ipv4Net> {
    if pools.is_empty() { first_free(local_ranges(17), uses) } else { first_free(parts(pools), uses) }
}

pub fn local_network(pools: &[AddressPool], uses: &[AddressUse]) -> Option<Ipv4Net> {
    if pools.is_empty() { first_free(local_ranges(18), uses) } else { first_free(parts(pools), uses) }
}

fn parts(pools: &[AddressPool]) -> impl Iterator<Item = Ipv4Net> + Clone {
    pools.iter().flat_map(|pool| pool.base.subnets(pool.size).into_iter().flatten())
}

fn local_ranges(first: u8) -> impl Iterator<Item = Ipv4Net> + Clone {
    let large = (first..=31).map(|second| (Ipv4Addr::new(172, second, 0, 0), 16));
    let small = (0..=240).step_by(16).map(|third| (Ipv4Addr::new(192, 168, third, 0), 20));
    large.chain(small).map(|(address, length)| net(address, length))
}

/// For the infrastructure addresses. Carriers and Tailscale also use the default range.
pub fn infra(uses: &[AddressUse]) -> Option<Ipv4Net> {
    let others =
        [(Ipv4Addr::new(10, 192, 0, 0), 10), (Ipv4Addr::new(198, 18, 0, 0), 15), (Ipv4Addr::new(172, 16, 0, 0), 12)];
    let candidates = std::iter::once(INFRA).chain(others.map(|(address, length)| net(address, length)));
    first_free(candidates, uses)
}

/// For the cluster's networks: 10.0.0.0/8, or its largest part that this host does not use.
pub fn pool(uses: &[AddressUse]) -> IpNet {
    let whole = net(Ipv4Addr::new(10, 0, 0, 0), 8);
    let parts = (whole.prefix_len()..=MAX_POOL_PREFIX).find_map(|length| {
        let parts = whole.subnets(length).into_iter().flatten();
        parts.into_iter().find(|part| uses.iter().all(|other| !overlap(&(*part).into(), &other.range)))
    });
    parts.unwrap_or(whole).into()
}

/// The ranges that the managers keep overlays away from, those of links first.
pub fn reported(uses: &[AddressUse]) -> Vec<IpNet> {
    let is_local = |address: IpAddr| match address {
        IpAddr::V4(address) => address.is_loopback() || address.is_link_local(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unicast_link_local() || address.is_multicast(),
    };
    let mut ranges = Vec::new();
    for AddressUse { range, is_route, .. } in uses {
        let is_vague = *is_route && range.prefix_len() < MIN_REPORTED_PREFIX;
        let is_covered = ranges.iter().any(|known: &IpNet| known.contains(range));
        if !is_vague && !is_covered && !is_local(range.addr()) && ranges.len() < MAX_REPORTED {
            ranges.push(*range);
        }
    }
    ranges.sort_unstable();
    ranges
}

/// Name servers of the host, which containers reach through it.
pub fn name_servers(resolv_conf: &str) -> Vec<AddressUse> {
    let servers = resolv_conf.lines().filter_map(|line| line.trim().strip_prefix("nameserver")?.trim().parse().ok());
    let servers = servers.filter(|server: &IpAddr| !server.is_loopback());
    servers
        .map(|server| AddressUse { range: server.into(), by: format!("the name server {server}"), is_route: true })
        .collect()
}

fn net(address: Ipv4Addr, length: u8) -> Ipv4Net {
    Ipv4Net::new(address, length).expect("a constant length of at most 32")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn uses(ranges: &[&str]) -> Vec<AddressUse> {
        ranges.iter().map(|range| AddressUse::new(range.parse::<IpNet>().unwrap(), "eth0")).collect()
    }

    fn routes(ranges: &[&str]) -> Vec<AddressUse> {
        ranges.iter().filter_map(|range| AddressUse::route(range.parse().unwrap())).collect()
    }

    fn text(range: Option<Ipv4Net>) -> String {
        range.map(|range| range.to_string()).unwrap_or_default()
    }

    #[test]
    fn the_default_ranges_are_used_where_they_are_free() {
        let lan = uses(&["192.168.1.7/24"]);
        assert_eq!(text(default_bridge(&[], &lan)), "172.17.0.0/16");
        assert_eq!(text(local_network(&[], &lan)), "172.18.0.0/16");
        assert_eq!(text(infra(&lan)), "100.64.0.0/10");
        assert_eq!(pool(&lan).to_string(), "10.0.0.0/8");
    }

    #[test]
    fn the_next_ranges_are_used_beside_docker_and_tailscale() {
        let docker = uses(&["172.17.0.1/16", "172.18.0.1/16", "100.101.102.103/32", "10.0.0.5/24"]);
        assert_eq!(text(default_bridge(&[], &docker)), "172.19.0.0/16");
        assert_eq!(text(infra(&docker)), "10.192.0.0/10");
        assert_eq!(pool(&docker).to_string(), "10.128.0.0/9");
        let office = uses(&["172.16.0.1/12", "192.168.0.1/20"]);
        assert_eq!(text(default_bridge(&[], &office)), "192.168.16.0/20");
    }

    #[test]
    fn routes_are_avoided_as_long_as_another_range_is_left() {
        assert_eq!(text(default_bridge(&[], &routes(&["172.17.4.0/24"]))), "172.18.0.0/16");
        // A VPN for all traffic.
        assert_eq!(text(default_bridge(&[], &routes(&["0.0.0.0/1", "128.0.0.0/1"]))), "172.17.0.0/16");
        assert_eq!(text(default_bridge(&[], &routes(&["172.16.0.0/12", "192.168.0.0/16"]))), "172.17.0.0/16");
        assert_eq!(pool(&routes(&["10.0.0.0/8"])).to_string(), "10.0.0.0/8");
        assert_eq!(taken(&"172.17.0.0/16".parse().unwrap(), &routes(&["172.17.4.0/24"])), None);
    }

    #[test]
    fn the_operators_pools_replace_the_default_ranges() {
        let pool = |base: &str, size| AddressPool { base: base.parse().unwrap(), size };
        let pools = [pool("10.5.0.0/23", 24), pool("10.6.0.0/16", 20)];
        assert_eq!(text(default_bridge(&pools, &[])), "10.5.0.0/24");
        assert_eq!(text(local_network(&pools, &uses(&["10.5.0.1/24"]))), "10.5.1.0/24");
        assert_eq!(text(local_network(&pools, &uses(&["10.5.0.0/16"]))), "10.6.0.0/20");
        assert_eq!(text(local_network(&pools, &uses(&["10.0.0.0/8"]))), "");
    }

    #[test]
    fn ranges_do_not_overlap_name_servers() {
        let servers = name_servers("search x\nnameserver 172.17.0.9\nnameserver 127.0.0.53\nnameserver fe80::1%eth0\n");
        assert_eq!(servers.len(), 1);
        assert_eq!(text(default_bridge(&[], &servers)), "172.18.0.0/16");
    }

    proptest! {
        #[test]
        fn a_selected_range_is_free(addresses in proptest::collection::vec((any::<u32>(), 8u8..=32), 0..20)) {
            let ranges = addresses.into_iter().map(|(address, length)| net(Ipv4Addr::from_bits(address), length).trunc());
            let uses: Vec<AddressUse> = ranges.map(|range| AddressUse::new(range, "x")).collect();
            for found in [default_bridge(&[], &uses), local_network(&[], &uses), infra(&uses)].into_iter().flatten() {
                prop_assert_eq!(taken(&found.into(), &uses), None);
            }
        }
    }
}
