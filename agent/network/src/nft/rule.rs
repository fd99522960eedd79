//! Rules, built from conditions and one action, in this order.

use std::net::IpAddr;

use ipnet::IpNet;

use super::expr::{Base, Ct, Expr, Meta, Verdict};
use super::table::{Ip, octets};

/// A rule. All addresses in it have the same IP version.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    exprs: Vec<Expr>,
    pub(super) ip: Ip,
}

/// Flags of a connection's state in nf_tables.
const STATE_ESTABLISHED_RELATED: u32 = 0x6;
/// The destination was translated (`IPS_DST_NAT`).
const STATUS_DNAT: u32 = 0x20;
/// An address of this host (`RTN_LOCAL`).
const LOCAL: u32 = 2;

/// A register behind those that the longest address uses.
const ASIDE: u32 = 8;

/// Protocol numbers (IANA).
pub const TCP: u8 = 6;
pub const UDP: u8 = 17;
pub const SCTP: u8 = 132;

/// A link name as nf_tables compares it: 16 bytes, padded with zeros.
pub fn link_name(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.resize(16, 0);
    bytes
}

impl Rule {
    /// A rule without conditions, for IPv4 where it matters.
    pub fn new() -> Self {
        Self::default()
    }

    /// A rule without conditions, for that IP version.
    pub fn of(ip: Ip) -> Self {
        Self { ip, ..Self::default() }
    }

    pub fn exprs(&self) -> &[Expr] {
        &self.exprs
    }

    pub(super) fn with(mut self, exprs: impl IntoIterator<Item = Expr>) -> Self {
        self.exprs.extend(exprs);
        self
    }

    fn meta(self, key: Meta, equal: bool, data: Vec<u8>) -> Self {
        self.with([Expr::Meta { key, dreg: 0 }, Expr::Cmp { sreg: 0, equal, data }])
    }

    pub fn iif(self, name: &str) -> Self {
        self.meta(Meta::IifName, true, link_name(name))
    }

    pub fn iif_not(self, name: &str) -> Self {
        self.meta(Meta::IifName, false, link_name(name))
    }

    pub fn oif(self, name: &str) -> Self {
        self.meta(Meta::OifName, true, link_name(name))
    }

    pub fn oif_not(self, name: &str) -> Self {
        self.meta(Meta::OifName, false, link_name(name))
    }

    pub fn iif_group(self, group: u32) -> Self {
        self.meta(Meta::IifGroup, true, group.to_ne_bytes().to_vec())
    }

    pub fn iif_group_not(self, group: u32) -> Self {
        self.meta(Meta::IifGroup, false, group.to_ne_bytes().to_vec())
    }

    pub fn oif_group(self, group: u32) -> Self {
        self.meta(Meta::OifGroup, true, group.to_ne_bytes().to_vec())
    }

    pub fn oif_group_not(self, group: u32) -> Self {
        self.meta(Meta::OifGroup, false, group.to_ne_bytes().to_vec())
    }

    /// The protocol above IP.
    pub fn protocol(self, number: u8) -> Self {
        self.meta(Meta::L4Proto, true, vec![number])
    }

    /// Source port of TCP or UDP; includes the condition on the protocol.
    pub fn source_port(self, protocol: u8, port: u16) -> Self {
        self.port(protocol, 0, port)
    }

    /// Destination port of TCP or UDP; includes the condition on the protocol.
    pub fn destination_port(self, protocol: u8, port: u16) -> Self {
        self.port(protocol, 2, port)
    }

    /// The rule with each of the aligned blocks that make up a range of destination ports.
    pub fn destination_ports(&self, protocol: u8, ports: std::ops::RangeInclusive<u16>) -> Vec<Self> {
        let mut first = u32::from(*ports.start());
        let end = u32::from(*ports.end()) + 1;
        let mut rules = Vec::new();
        while first < end {
            let size = 1u32 << first.trailing_zeros().min((end - first).ilog2());
            let low = |number: u32| number.to_be_bytes()[2..].to_vec();
            rules.push(self.clone().protocol(protocol).with([
                Expr::Payload { base: Base::Transport, offset: 2, len: 2, dreg: 0 },
                Expr::Bitwise { reg: 0, mask: low(!(size - 1)), xor: vec![0; 2] },
                Expr::Cmp { sreg: 0, equal: true, data: low(first) },
            ]));
            first += size;
        }
        rules
    }

    fn port(self, protocol: u8, offset: u32, port: u16) -> Self {
        self.protocol(protocol).with([
            Expr::Payload { base: Base::Transport, offset, len: 2, dreg: 0 },
            Expr::Cmp { sreg: 0, equal: true, data: port.to_be_bytes().to_vec() },
        ])
    }

    /// At least one of `flags` is set in the TCP header.
    pub fn tcp_flags(self, flags: u8) -> Self {
        self.protocol(TCP).with([
            Expr::Payload { base: Base::Transport, offset: 13, len: 1, dreg: 0 },
            Expr::Bitwise { reg: 0, mask: vec![flags], xor: vec![0] },
            Expr::Cmp { sreg: 0, equal: false, data: vec![0] },
        ])
    }

    fn address(self, offset: u32, net: IpNet) -> Self {
        let width = self.ip.width();
        let rule = self.with([Expr::Payload { base: Base::Network, offset, len: width, dreg: 0 }]);
        let rule = if net.prefix_len() == net.max_prefix_len() {
            rule
        } else {
            let xor = octets(net.netmask()).iter().map(|_| 0).collect();
            rule.with([Expr::Bitwise { reg: 0, mask: octets(net.netmask()), xor }])
        };
        rule.with([Expr::Cmp { sreg: 0, equal: true, data: octets(net.network()) }])
    }

    /// The subnet must have the rule's IP version.
    pub fn source(self, net: impl Into<IpNet>) -> Self {
        let offset = self.ip.source_offset();
        self.address(offset, net.into())
    }

    /// The subnet must have the rule's IP version.
    pub fn destination(self, net: impl Into<IpNet>) -> Self {
        let offset = self.ip.destination_offset();
        self.address(offset, net.into())
    }

    pub fn source_in(self, set: &str) -> Self {
        self.load_source(0).in_set(set, false)
    }

    pub fn source_not_in(self, set: &str) -> Self {
        self.load_source(0).in_set(set, true)
    }

    pub fn destination_in(self, set: &str) -> Self {
        self.load_destination(0).in_set(set, false)
    }

    /// The set contains the pair of source and destination address.
    pub fn source_and_destination_in(self, set: &str) -> Self {
        let second = self.ip.registers();
        self.load_source(0).load_destination(second).in_set(set, false)
    }

    fn load_source(self, dreg: u32) -> Self {
        let offset = self.ip.source_offset();
        let len = self.ip.width();
        self.with([Expr::Payload { base: Base::Network, offset, len, dreg }])
    }

    fn load_destination(self, dreg: u32) -> Self {
        let offset = self.ip.destination_offset();
        let len = self.ip.width();
        self.with([Expr::Payload { base: Base::Network, offset, len, dreg }])
    }

    pub(super) fn in_set(self, set: &str, invert: bool) -> Self {
        self.with([Expr::InSet { set: set.into(), sreg: 0, invert }])
    }

    pub fn destination_is_local(self) -> Self {
        self.address_type(false)
    }

    pub fn source_is_local(self) -> Self {
        self.address_type(true)
    }

    fn address_type(self, of_source: bool) -> Self {
        self.with([
            Expr::AddressType { of_source, dreg: 0 },
            Expr::Cmp { sreg: 0, equal: true, data: LOCAL.to_ne_bytes().to_vec() },
        ])
    }

    /// The source is not routed through the incoming link.
    pub fn spoofed(self) -> Self {
        self.with([Expr::ReversePath { dreg: 0 }, Expr::Cmp { sreg: 0, equal: true, data: vec![0; 4] }])
    }

    fn ct_bits(self, key: Ct, bits: u32) -> Self {
        self.with([
            Expr::Ct { key, dreg: 0 },
            Expr::Bitwise { reg: 0, mask: bits.to_ne_bytes().to_vec(), xor: vec![0; 4] },
            Expr::Cmp { sreg: 0, equal: false, data: vec![0; 4] },
        ])
    }

    /// The packet belongs to an accepted connection, or is an error message about one.
    pub fn established(self) -> Self {
        self.ct_bits(Ct::State, STATE_ESTABLISHED_RELATED)
    }

    /// The connection's destination was translated.
    pub fn was_dnat(self) -> Self {
        self.ct_bits(Ct::Status, STATUS_DNAT)
    }

    /// The packet has the direction of the connection's first packet.
    pub fn original(self) -> Self {
        self.with([Expr::Ct { key: Ct::Direction, dreg: 0 }, Expr::Cmp { sreg: 0, equal: true, data: vec![0] }])
    }

    /// The packet has the direction of replies.
    pub fn reply(self) -> Self {
        self.with([Expr::Ct { key: Ct::Direction, dreg: 0 }, Expr::Cmp { sreg: 0, equal: true, data: vec![1] }])
    }

    /// The connection's mark, combined with `mask`, is `value`.
    pub fn ct_mark(self, value: u32, mask: u32) -> Self {
        self.with([
            Expr::Ct { key: Ct::Mark, dreg: 0 },
            Expr::Bitwise { reg: 0, mask: mask.to_ne_bytes().to_vec(), xor: vec![0; 4] },
            Expr::Cmp { sreg: 0, equal: true, data: value.to_ne_bytes().to_vec() },
        ])
    }

    pub fn or_ct_mark(self, bits: u32) -> Self {
        self.with([
            Expr::Ct { key: Ct::Mark, dreg: 0 },
            Expr::Bitwise { reg: 0, mask: (!bits).to_ne_bytes().to_vec(), xor: bits.to_ne_bytes().to_vec() },
            Expr::CtSet { key: Ct::Mark, sreg: 0, original: false },
        ])
    }

    fn map_ether_source(self, map: &str) -> Self {
        self.with([
            Expr::Payload { base: Base::Link, offset: 6, len: 6, dreg: 0 },
            Expr::Map { set: map.into(), sreg: 0, dreg: 0 },
        ])
    }

    /// Sets the conntrack zone of the original direction from a map of Ethernet source addresses.
    pub fn zone_by_ether_source(self, map: &str) -> Self {
        self.map_ether_source(map).with([Expr::CtSet { key: Ct::Zone, sreg: 0, original: true }])
    }

    /// Sets the connection's mark from a map of Ethernet source addresses.
    pub fn ct_mark_by_ether_source(self, map: &str) -> Self {
        self.map_ether_source(map).with([Expr::CtSet { key: Ct::Mark, sreg: 0, original: false }])
    }

    /// Copies the connection's mark to the packet.
    pub fn mark_by_ct_mark(self) -> Self {
        self.with([Expr::Ct { key: Ct::Mark, dreg: 0 }, Expr::MetaSet { key: Meta::Mark, sreg: 0 }])
    }

    /// Sets the Ethernet destination from a map of packet marks.
    pub fn ether_destination_by_mark(self, map: &str) -> Self {
        self.with([
            Expr::Meta { key: Meta::Mark, dreg: 0 },
            Expr::Map { set: map.into(), sreg: 0, dreg: 0 },
            Expr::PayloadWrite { base: Base::Link, offset: 0, len: 6, sreg: 0 },
        ])
    }

    pub fn clear_mark(self) -> Self {
        self.with([Expr::Immediate { dreg: 0, data: vec![0; 4] }, Expr::MetaSet { key: Meta::Mark, sreg: 0 }])
    }

    /// Has the kernel report each rule that the packet matches from here on.
    pub fn trace(self) -> Self {
        self.with([Expr::Immediate { dreg: 0, data: vec![1] }, Expr::MetaSet { key: Meta::Trace, sreg: 0 }])
    }

    /// Lowers the maximum TCP segment size to that of the route.
    pub fn clamp_mss(self) -> Self {
        self.with([Expr::RouteMss { dreg: 0 }, Expr::Hton16 { reg: 0 }, Expr::ClampMss { sreg: 0 }])
    }

    /// Applies the verdict that the map contains for the destination address.
    pub fn verdict_by_destination(self, map: &str) -> Self {
        self.load_destination(0).with([Expr::VerdictMap { set: map.into(), sreg: 0 }])
    }

    fn load_service(self, with_address: bool) -> Self {
        let rule = self.with([Expr::Meta { key: Meta::L4Proto, dreg: 0 }]);
        let after = 1 + rule.ip.registers();
        let (rule, port) = if with_address { (rule.load_destination(1), after) } else { (rule, 1) };
        rule.with([Expr::Payload { base: Base::Transport, offset: 2, len: 2, dreg: port }])
    }

    /// Applies the verdict that the map contains for protocol and destination port.
    pub fn verdict_by_service(self, map: &str) -> Self {
        self.load_service(false).with([Expr::VerdictMap { set: map.into(), sreg: 0 }])
    }

    /// Applies the verdict that the map contains for protocol, destination address and port.
    pub fn verdict_by_address_and_service(self, map: &str) -> Self {
        self.load_service(true).with([Expr::VerdictMap { set: map.into(), sreg: 0 }])
    }

    /// Changes the destination to the address and port that the map contains for protocol and port.
    pub fn dnat_by_service(self, map: &str) -> Self {
        self.load_service(false).dnat_by_map(map)
    }

    /// Changes the destination to the address and port that the map contains for protocol, address and port.
    pub fn dnat_by_address_and_service(self, map: &str) -> Self {
        self.load_service(true).dnat_by_map(map)
    }

    fn dnat_by_map(self, map: &str) -> Self {
        let ip = self.ip;
        let to = Expr::Dnat { ip, addr: 0, port: Some(ip.registers()) };
        self.with([Expr::Map { set: map.into(), sreg: 0, dreg: 0 }, to])
    }

    /// Changes the destination to a fixed address, with the rule's IP version, and port.
    pub fn dnat_to(self, address: IpAddr, port: u16) -> Self {
        let ip = self.ip;
        let after = self.ip.registers();
        self.with([
            Expr::Immediate { dreg: 0, data: octets(address) },
            Expr::Immediate { dreg: after, data: port.to_be_bytes().to_vec() },
            Expr::Dnat { ip, addr: 0, port: Some(after) },
        ])
    }

    /// Changes the destination to a fixed address with the rule's IP version.
    pub fn destination_becomes(self, address: IpAddr) -> Self {
        let ip = self.ip;
        self.with([Expr::Immediate { dreg: 0, data: octets(address) }, Expr::Dnat { ip, addr: 0, port: None }])
    }

    /// An ordinary socket would receive the packet.
    pub fn has_socket(self) -> Self {
        self.with([Expr::SocketIsTransparent { dreg: 0 }, Expr::Cmp { sreg: 0, equal: true, data: vec![0] }])
    }

    /// Gives the packet to a transparent socket.
    pub fn divert_to(self, address: IpAddr, port: u16) -> Self {
        let ip = self.ip;
        let after = self.ip.registers();
        self.with([
            Expr::Immediate { dreg: 0, data: octets(address) },
            Expr::Immediate { dreg: after, data: port.to_be_bytes().to_vec() },
            Expr::Tproxy { ip, addr: 0, port: after },
        ])
    }

    /// Changes the destination to the address that the map contains for it and a random number less than `below`.
    pub fn balance_by_destination(self, map: &str, below: u32) -> Self {
        let ip = self.ip;
        self.pick_by_destination(map, below).with([Expr::Dnat { ip, addr: 0, port: None }])
    }

    /// As [`Self::balance_by_destination`]; also changes the port to the one that `ports` contains for address,
    /// protocol and port.
    pub fn balance_by_destination_and_port(self, map: &str, ports: &str, below: u32) -> Self {
        let ip = self.ip;
        let after = self.ip.registers();
        self.load_destination(0)
            .with([
                Expr::Meta { key: Meta::L4Proto, dreg: after },
                Expr::Payload { base: Base::Transport, offset: 2, len: 2, dreg: after + 1 },
                Expr::Map { set: ports.into(), sreg: 0, dreg: ASIDE },
            ])
            .pick_by_destination(map, below)
            .with([Expr::Dnat { ip, addr: 0, port: Some(ASIDE) }])
    }

    fn pick_by_destination(self, map: &str, below: u32) -> Self {
        let after = self.ip.registers();
        self.load_destination(0)
            .with([Expr::Draw { below, dreg: after }, Expr::Map { set: map.into(), sreg: 0, dreg: 0 }])
    }

    /// Changes the destination to the address and port that the map contains for protocol, port and a random number
    /// less than `below`.
    pub fn balance_by_service(self, map: &str, below: u32) -> Self {
        self.load_service(false).with([Expr::Draw { below, dreg: 2 }]).dnat_by_map(map)
    }

    /// As [`Self::balance_by_service`], for a map whose keys have the destination address after the protocol.
    pub fn balance_by_address_and_service(self, map: &str, below: u32) -> Self {
        let dreg = 2 + self.ip.registers();
        self.load_service(true).with([Expr::Draw { below, dreg }]).dnat_by_map(map)
    }

    /// Changes the source to an address of the outgoing link.
    pub fn masquerade(self) -> Self {
        self.with([Expr::Masquerade])
    }

    /// Changes the source to a fixed address with the rule's IP version.
    pub fn source_becomes(self, address: IpAddr) -> Self {
        let ip = self.ip;
        self.with([Expr::Immediate { dreg: 0, data: octets(address) }, Expr::Snat { ip, addr: 0 }])
    }

    /// Replies with a TCP RST or an ICMP port unreachable message.
    pub fn reject(self, tcp_reset: bool) -> Self {
        let ip = self.ip;
        self.with([Expr::Reject { ip, tcp_reset }])
    }

    /// Continues in another chain of the table, without return.
    pub fn goto(self, chain: &str) -> Self {
        self.with([Expr::Verdict(Verdict::Goto(chain.into()))])
    }

    pub fn accept(self) -> Self {
        self.with([Expr::Verdict(Verdict::Accept)])
    }

    pub fn drop(self) -> Self {
        self.with([Expr::Verdict(Verdict::Drop)])
    }
}
