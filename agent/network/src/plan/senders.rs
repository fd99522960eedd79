//! Filter for the ports of a bridge: a sandbox may use only its own addresses, in IP packets and in address resolution.
//!
//! For IPv4 that is ARP, whose sender is checked. For IPv6 it is Neighbour Discovery (RFC 4861), a part of ICMPv6 with
//! Ethernet addresses in options. Solicitations and advertisements pass only in the form that Linux sends, with at most
//! one option, and only with the port's own address. Router advertisements, redirects and all messages about multicast
//! groups are dropped: routes of sandboxes are configured, not learned.

use std::net::IpAddr;

use crate::nft::expr::Base;
use crate::nft::frame::PortKey;
use crate::nft::rule::Rule;
use crate::nft::table::{Field, Ip, Set, Table, concat, octets};
use crate::spec::Sender;

/// The set of senders with their IPv4 addresses.
pub const SET: &str = "senders";

/// EtherType of ARP, and offset of the sender's IPv4 address in the packet (RFC 826).
const ARP: (u16, u32) = (0x0806, 14);
/// Type and code of neighbour solicitation and advertisement (RFC 4861 sections 4.3 and 4.4).
const SOLICITATION: [u8; 2] = [135, 0];
const ADVERTISEMENT: [u8; 2] = [136, 0];
/// Options with the sender's or the target's Ethernet address: type, and length in units of 8 bytes (section 4.6.1).
const SOURCE_LINK: [u8; 2] = [1, 1];
const TARGET_LINK: [u8; 2] = [2, 1];
/// Offsets of target, option and the address in the option.
const TARGET: u32 = 8;
const OPTION: u32 = 24;
const OPTION_ADDRESS: u32 = 26;
/// Payload lengths of a message without and with one option.
const BARE: [u8; 2] = [0, 24];
const WITH_OPTION: [u8; 2] = [0, 32];
/// Offsets of payload length and next header in the IPv6 header (RFC 8200 section 3).
const PAYLOAD_LENGTH: u32 = 4;
const NEXT_HEADER: u32 = 6;
/// ICMPv6 message types that concern only the link and its routers (IANA): multicast groups (130 to 132, 143), routers
/// (133, 134, 137), neighbours (135, 136), and inverse, secure, mobile and multicast-router variants.
const OF_THE_LINK: [u8; 18] =
    [130, 131, 132, 133, 134, 135, 136, 137, 141, 142, 143, 144, 145, 148, 149, 151, 152, 153];

/// Whether multicast frames pass, other than broadcasts and neighbour solicitations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MulticastPolicy {
    /// Multicast from the port's own addresses passes.
    Accept,
    Drop,
}

/// Adds the sets for [`rules`]. Each sender is given with the key of its port.
pub fn add_sets(table: &mut Table, port: PortKey, senders: &[(Vec<u8>, Sender)]) {
    let key = match port {
        PortKey::Index => Field::Link,
        PortKey::Name => Field::Name,
    };
    let mut v4 = Set::of([key, Field::Ether, Field::Address]);
    for (port, sender) in senders {
        v4.add(element(port, sender));
    }
    table.sets.insert(SET.into(), v4);
    if !has_ipv6(senders) {
        return;
    }
    let mut v6 = Set::of([key, Field::Ether, Field::Address6]);
    let mut links = Set::of([key, Field::Ether]);
    for (port, sender) in senders {
        let Some(address) = sender.v6 else { continue };
        v6.add(concat(&[port, &sender.mac.0, &octets(IpAddr::V6(address))]));
        links.add(concat(&[port, &sender.mac.0]));
    }
    let mut messages = Set::of([Field::Icmp6Type]);
    for number in OF_THE_LINK {
        messages.add(vec![number]);
    }
    let named = [("senders6", v6), ("links6", links), ("link-messages", messages)];
    table.sets.extend(named.map(|(name, set)| (name.to_owned(), set)));
}

/// The element of [`SET`] for a sender and the key of its port.
pub fn element(port: &[u8], sender: &Sender) -> Vec<u8> {
    concat(&[port, &sender.mac.0, &sender.v4.octets()])
}

fn has_ipv6(senders: &[(Vec<u8>, Sender)]) -> bool {
    senders.iter().any(|(_, sender)| sender.v6.is_some())
}

/// Rules that accept packets from the senders' own addresses and drop all others.
pub fn rules(port: PortKey, senders: &[(Vec<u8>, Sender)], multicast: MulticastPolicy) -> Vec<Rule> {
    let v4 = |ether_type, offset| {
        Rule::of(Ip::V4).ether_type(ether_type).sender_in(port, Base::Network, offset, SET).accept()
    };
    let mut rules = Vec::new();
    let v6 = has_ipv6(senders);
    if v6 && multicast == MulticastPolicy::Drop {
        // Solicitations are multicast frames, so the bridge floods multicast to these ports.
        rules.push(Rule::of(Ip::V4).ether_type(Ip::V4.ether_type()).for_group().not_broadcast().drop());
    }
    rules.extend([v4(Ip::V4.ether_type(), Ip::V4.source_offset()), v4(ARP.0, ARP.1)]);
    if v6 {
        rules.extend(rules6(port, multicast));
    }
    rules.push(Rule::new().drop());
    rules
}

fn rules6(port: PortKey, multicast: MulticastPolicy) -> Vec<Rule> {
    let frame = || Rule::of(Ip::V6).ether_type(Ip::V6.ether_type());
    let sender = |rule: Rule| rule.sender_in(port, Base::Network, Ip::V6.source_offset(), "senders6");
    // The ICMPv6 header must follow directly. Packets with extension headers do not match here and are checked by type
    // below.
    let message = |kind: [u8; 2], length: [u8; 2]| {
        frame()
            .network_bytes(NEXT_HEADER, &[Ip::V6.icmp()])
            .network_bytes(PAYLOAD_LENGTH, &length)
            .transport_bytes(0, &kind)
    };
    let telling = |rule: Rule, option: [u8; 2]| {
        rule.transport_bytes(OPTION, &option).ether_option_in(port, OPTION_ADDRESS, "links6")
    };
    let target = |rule: Rule| rule.sender_in(port, Base::Transport, TARGET, "senders6");
    let mut rules = vec![
        sender(telling(message(SOLICITATION, WITH_OPTION), SOURCE_LINK)).accept(),
        sender(message(SOLICITATION, BARE)).accept(),
    ];
    if multicast == MulticastPolicy::Drop {
        rules.push(frame().for_group().drop());
    }
    rules.extend([
        sender(target(telling(message(ADVERTISEMENT, WITH_OPTION), TARGET_LINK))).accept(),
        sender(target(message(ADVERTISEMENT, BARE))).accept(),
        frame().icmp6_type_in("link-messages").drop(),
        sender(frame()).accept(),
    ]);
    rules
}
