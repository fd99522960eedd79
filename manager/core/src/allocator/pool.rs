//! Finds free subnets in pools and free addresses in subnets, for both families. This is arithmetic on 128-bit numbers:
//! the time depends on the number of allocations, not on the size of the subnet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use skep_proto::model::addressing::Family;
use skep_proto::model::network::Subnet;

use crate::store::claims::{Claims, number};

/// The address with that number; `None` if the family has no such address.
fn address(family: Family, number: u128) -> Option<IpAddr> {
    match family {
        Family::V4 => Some(Ipv4Addr::from(u32::try_from(number).ok()?).into()),
        Family::V6 => Some(Ipv6Addr::from(number).into()),
    }
}

fn bits(family: Family) -> u8 {
    match family {
        Family::V4 => 32,
        Family::V6 => 128,
    }
}

/// The first subnet with a prefix of `size` bits, in one of the pools of that family, that overlaps none of those in
/// `taken`.
pub(super) fn next_free(pools: &[IpNet], family: Family, size: u8, taken: &Claims) -> Option<IpNet> {
    let width = u32::from(bits(family).checked_sub(size)?);
    let step = 1u128.checked_shl(width)?;
    for pool in pools.iter().filter(|pool| Family::of(pool.addr()) == family) {
        let mut at = number(pool.network());
        let end = number(pool.broadcast());
        while at.checked_add(step - 1).is_some_and(|last| last <= end) {
            let net = IpNet::new(address(family, at)?, size).ok()?;
            let Some(last) = taken.overlap(net) else { return Some(net) };
            // Continue after the overlapping subnets, at a multiple of the size.
            let behind = last.checked_add(1).zip(at.checked_add(step));
            match behind.and_then(|(behind, next)| behind.max(next).checked_next_multiple_of(step)) {
                Some(next) => at = next,
                None => break,
            }
        }
    }
    None
}

/// The first free address after `cursor`, wrapping around once. It never returns the subnet's own address (for IPv6,
/// the anycast address of its routers: RFC 4291, section 2.6.1), the IPv4 broadcast address, or the gateway. The number
/// of calls to `is_free` is at most the number of used addresses plus one.
pub(super) fn next_address(
    subnet: &Subnet,
    cursor: Option<IpAddr>,
    is_free: impl Fn(IpAddr) -> bool,
) -> Option<IpAddr> {
    let net = subnet.subnet;
    let family = Family::of(net.addr());
    let range = subnet.range.filter(|range| net.contains(range)).unwrap_or(net);
    let end = match family {
        Family::V4 => number(net.broadcast()).saturating_sub(1),
        Family::V6 => number(net.broadcast()),
    };
    let first = number(range.network()).max(number(net.network()) + 1);
    let last = number(range.broadcast()).min(end);
    let cursor = cursor.filter(|cursor| Family::of(*cursor) == family).map(number);
    let start = cursor.filter(|c| (first..last).contains(c)).map_or(first, |c| c + 1);
    let candidates = (start..=last).chain(first..start).filter_map(|n| address(family, n));
    candidates.filter(|candidate| *candidate != subnet.gateway).find(|candidate| is_free(*candidate))
}

#[cfg(test)]
mod tests;
