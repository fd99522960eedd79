//! The floating address on this host. The kernel removes it at the end of its lease, whatever happens to the daemon.
//!
//! All functions block, and return the kernel's errors.

use std::io;
use std::net::IpAddr;
use std::time::Instant;

use ipnet::IpNet;

use crate::mac::Mac;
use crate::netlink::{Requests, Rtnl};
use crate::sys::neighbours;
use crate::sys::netns::Netns;

const LOOPBACK: u32 = 1;

/// The index of the link for the address. One that a provider routes to the host needs no link in its network.
pub fn link_for(address: IpAddr, is_routed: bool) -> io::Result<u32> {
    choose_link(&open()?.addresses()?, address, is_routed).map_err(io::Error::other)
}

/// Adds or renews the address.
pub fn hold(link: u32, address: IpAddr, until: Instant) -> io::Result<()> {
    let mut rtnl = open()?;
    match u32::try_from(until.saturating_duration_since(Instant::now()).as_secs()) {
        Ok(seconds @ 1..) => rtnl.send(Requests::new().renew_floating(link, address, seconds)),
        Ok(0) | Err(_) => Err(io::Error::other("the lease has ended already")),
    }
}

/// Makes the neighbours replace the former holder in their caches.
pub fn announce(link: u32, address: IpAddr) -> io::Result<()> {
    if link == LOOPBACK {
        return Ok(());
    }
    let Some(mac) = open()?.link_at(link)?.and_then(|link| link.mac) else { return Ok(()) };
    let send = if address.is_ipv4() { neighbours::send_arp } else { neighbours::send_icmpv6 };
    send(link, &announcement(mac, address))
}

/// Removes the address, unless it is one of the host's own.
pub fn release(address: IpAddr) -> io::Result<()> {
    let mut rtnl = open()?;
    let mut requests = Requests::new();
    for (link, _) in rtnl.floating_addresses()?.into_iter().filter(|(_, held)| held.addr() == address) {
        requests.remove_floating(link, address);
    }
    rtnl.send(&requests)
}

pub fn held() -> io::Result<Vec<IpAddr>> {
    Ok(open()?.floating_addresses()?.iter().map(|(_, held)| held.addr()).collect())
}

fn open() -> io::Result<Rtnl> {
    Rtnl::open(&Netns::current()?)
}

fn choose_link(own: &[(u32, IpNet)], address: IpAddr, is_routed: bool) -> Result<u32, &'static str> {
    if own.iter().any(|(_, net)| net.addr() == address) {
        return Err("the host has it as an address of its own");
    }
    let nearest = own.iter().filter(|(_, net)| net.contains(&address)).max_by_key(|(_, net)| net.prefix_len());
    nearest.map(|(link, _)| *link).or(is_routed.then_some(LOOPBACK)).ok_or("no interface is in its network")
}

/// An ARP announcement (RFC 5227 section 2.3), or a neighbour advertisement that overrides (RFC 4861 section 4.4).
fn announcement(Mac(mac): Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(own) => [&[0, 1, 8, 0, 6, 4, 0, 1][..], &mac, &own.octets(), &[0; 6], &own.octets()].concat(),
        IpAddr::V6(own) => [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &own.octets(), &[2, 1], &mac].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_joins_its_network_and_never_replaces_one_of_the_host() {
        let own = [(2, "10.0.0.1/8".parse().unwrap()), (3, "10.1.0.1/24".parse().unwrap())];
        let link = |address: &str, is_routed| choose_link(&own, address.parse().unwrap(), is_routed).ok();
        assert_eq!([link("10.1.0.9", false), link("10.2.0.9", true)], [Some(3), Some(2)]);
        assert_eq!([link("192.0.2.9", false), link("192.0.2.9", true)], [None, Some(LOOPBACK)]);
        assert_eq!(link("10.1.0.1", true), None);
    }
}
