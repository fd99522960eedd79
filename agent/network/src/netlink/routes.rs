//! Routes, and the rules that select a routing table.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::requests::{ABSENT, EXISTS, NO_ERROR, Requests, family};
use crate::nft::table::Ip;

/// Protocol number of our routes, as bird and zebra have theirs (rtnetlink(7): numbers above 4 are free).
pub(super) const ROUTE_PROTOCOL: u8 = 0x53;

/// Metric of unreachable routes: other routes with the same prefix take precedence.
const LAST: u32 = 4096;

/// As [`ABSENT`]; a host without IPv6 has no IPv6 rules either.
const NO_RULE: &[i32] = &[libc::ENOENT, libc::ESRCH, libc::EAFNOSUPPORT, libc::EOPNOTSUPP];

/// A route of ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub to: IpNet,
    pub via: Via,
    pub table: u32,
}

/// The next hop of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Via {
    /// The destination is on the link.
    Link(u32),
    /// A gateway, which is assumed to be on the link.
    Gateway(IpAddr, u32),
    /// The destination is unreachable, unless there is another route with the same prefix.
    Nowhere,
}

/// A policy routing rule for packets with a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MarkRule {
    /// Position among the rules; the lowest comes first.
    pub priority: u32,
    pub mark: u32,
    /// Bits of the mark that are compared.
    pub mask: u32,
    /// The routing table for matching packets.
    pub table: u32,
}

impl MarkRule {
    fn message(self, ip: Ip) -> RuleMessage {
        let mut message = RuleMessage::default();
        message.header.family = match ip {
            Ip::V4 => AddressFamily::Inet,
            Ip::V6 => AddressFamily::Inet6,
        };
        message.header.action = RuleAction::ToTable;
        message.attributes = vec![
            RuleAttribute::Priority(self.priority),
            RuleAttribute::FwMark(self.mark),
            RuleAttribute::FwMask(self.mask),
            RuleAttribute::Table(self.table),
        ];
        message
    }
}

impl Requests {
    /// Adds or replaces a route in a table (254 is the main one).
    pub fn replace_route(&mut self, to: impl Into<IpNet>, via: Via, table: u32) -> &mut Self {
        let message = route(to.into(), via, table);
        self.push(RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE | NLM_F_REPLACE, NO_ERROR)
    }

    /// Adds an IPv4 route after those with the same destination. The kernel uses the first one.
    pub fn append_route(&mut self, Route { to, via, table }: Route) -> &mut Self {
        self.push(RouteNetlinkMessage::NewRoute(route(to, via, table)), NLM_F_CREATE | NLM_F_APPEND, EXISTS)
    }

    /// Adds or replaces a route whose packets have at most `mtu` bytes.
    pub fn replace_route_with_mtu(&mut self, to: IpNet, via: Via, table: u32, mtu: u32) -> &mut Self {
        let mut message = route(to, via, table);
        message.attributes.push(RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)]));
        self.push(RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE | NLM_F_REPLACE, NO_ERROR)
    }

    /// Deletes a route, if it exists.
    pub fn delete_route(&mut self, to: impl Into<IpNet>, via: Via, table: u32) -> &mut Self {
        self.push(RouteNetlinkMessage::DelRoute(route(to.into(), via, table)), 0, ABSENT)
    }

    /// Adds a rule that routes packets with a mark through a table.
    pub fn add_mark_rule(&mut self, ip: Ip, rule: MarkRule) -> &mut Self {
        let message = RouteNetlinkMessage::NewRule(rule.message(ip));
        self.push(message, NLM_F_CREATE | NLM_F_EXCL, EXISTS)
    }

    /// Deletes a rule of [`Requests::add_mark_rule`], if it exists.
    pub fn delete_mark_rule(&mut self, ip: Ip, rule: MarkRule) -> &mut Self {
        self.push(RouteNetlinkMessage::DelRule(rule.message(ip)), 0, NO_RULE)
    }
}

fn route_address(address: IpAddr) -> RouteAddress {
    match address {
        IpAddr::V4(address) => RouteAddress::Inet(address),
        IpAddr::V6(address) => RouteAddress::Inet6(address),
    }
}

fn route(to: IpNet, via: Via, table: u32) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(to.addr());
    message.header.destination_prefix_length = to.prefix_len();
    message.header.table = u8::try_from(table).unwrap_or(0);
    message.header.protocol = RouteProtocol::Other(ROUTE_PROTOCOL);
    message.header.kind = RouteType::Unicast;
    message.attributes.push(RouteAttribute::Table(table));
    if to.prefix_len() > 0 {
        message.attributes.push(RouteAttribute::Destination(route_address(to.network())));
    }
    match via {
        Via::Link(index) => {
            message.header.scope = RouteScope::Link;
            message.attributes.push(RouteAttribute::Oif(index));
        }
        Via::Gateway(gateway, index) => {
            message.header.flags = RouteFlags::OnLink;
            message.attributes.push(RouteAttribute::Gateway(route_address(gateway)));
            message.attributes.push(RouteAttribute::Oif(index));
        }
        Via::Nowhere => {
            message.header.kind = RouteType::Unreachable;
            message.attributes.push(RouteAttribute::Priority(LAST));
        }
    }
    message
}
