//! The rules of a sandbox by which IPv6 clients of a published port reach a program that listens on IPv4 alone.
//!
//! ```text
//! client -> [sandbox]:80     a program listens there: it gets the connection, with the client's address
//!                            none does: `skep net` gets it, and connects to 127.6.4.1:80
//! 127.0.0.1 -> 127.6.4.1     becomes 240.0.0.6 -> the sandbox's IPv4 address
//! ```

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::node::SYN;
use crate::nft::rule::Rule;
use crate::nft::table::{Hook, Ip, Kind, Table};
use crate::spec::SandboxLink;

/// The relay connects to it, and so needs to know nothing about the sandbox.
pub const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 6, 4, 1));
/// The client as the program sees it. Programs trust loopback and private networks, but not this reserved range.
const STAND_IN: IpAddr = IpAddr::V4(Ipv4Addr::new(240, 0, 0, 6));
const TABLE: &str = "skep-relay";
const CHAIN: &str = "relay";

/// Published ports lead to `link`; `port` is the relay's.
pub fn tables(link: &SandboxLink, port: u16) -> Vec<Table> {
    let (Some(own), Some(gateway)) = (link.address6, link.gateway6) else { return Vec::new() };
    let [mut v4, mut v6] = [Ip::V4, Ip::V6].map(|ip| Table::new(ip.family(), TABLE));
    let new = || Rule::of(Ip::V6).tcp_flags(SYN).destination(IpAddr::V6(own.addr()));
    // Neighbours are refused, so that they try IPv4 with their own address.
    let clients = vec![new().source(IpAddr::V6(gateway)).goto(CHAIN), new().source(own).accept(), new().goto(CHAIN)];
    v6.base("clients", Kind::Filter, Hook::Prerouting, 0, clients);
    v6.chain(CHAIN, vec![Rule::of(Ip::V6).has_socket().accept(), new().divert_to(Ipv6Addr::LOCALHOST.into(), port)]);
    let to_program = Rule::new().destination(ADDRESS).destination_becomes(link.address.addr().into());
    v4.base("destination", Kind::Nat, Hook::Output, -100, vec![to_program]);
    let relayed =
        Rule::new().source(IpAddr::V4(Ipv4Addr::LOCALHOST)).destination(IpAddr::V4(link.address.addr())).was_dnat();
    v4.base("source", Kind::Nat, Hook::Postrouting, 100, vec![relayed.source_becomes(STAND_IN)]);
    vec![v4, v6]
}
