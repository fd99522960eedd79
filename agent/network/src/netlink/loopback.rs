//! Redirects replies to programs that connected to `::1` to the loopback link.
//!
//! A published port is implemented by destination NAT, also on `::1`. The reply's destination is translated back to
//! `::1` on arrival, but the kernel accepts no packet for `::1` from another link (RFC 4291 section 2.5.3; for IPv4
//! `route_localnet` allows it). The source was therefore replaced by a stand-in address for `::1`, and packets to that
//! address are redirected to the loopback link before they are processed: by a traffic control filter, which belongs to
//! the link and is deleted with it.

use std::net::Ipv6Addr;

use netlink_packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{TcAttribute, TcMessage};

use super::requests::Requests;
use crate::nlattr::Attrs;

/// Errors for an existing filter, identified by its handle or its priority.
const ALREADY_EXISTS: &[i32] = &[libc::EEXIST, libc::ENOSPC];
/// Index of the loopback link in every namespace (`LOOPBACK_IFINDEX`).
const LOOPBACK: u32 = 1;
/// Parents of filters for arriving packets (include/uapi/linux/pkt_sched.h, `TC_H_CLSACT` and `TC_H_MIN_INGRESS`).
const CLSACT: u32 = 0xffff_fff1;
const CLSACT_HANDLE: u32 = 0xffff_0000;
const INGRESS: u32 = 0xffff_fff2;
/// The first entry of the first `u32` table. The fixed handle prevents duplicates.
const FIRST: u32 = 0x8000_0800;
/// Priority among filters, stored in the bits above the EtherType.
const PRIORITY: u32 = 0x534b;
/// `TCA_OPTIONS`.
const OPTIONS: u16 = 2 | 0x8000;
/// Options of `u32`: selector and actions (include/uapi/linux/pkt_cls.h).
const SELECTOR: u16 = 5;
const ACTIONS: u16 = 7;
/// Matching packets are not passed to further entries (`TC_U32_TERMINAL`).
const TERMINAL: u8 = 1;
/// Ends the processing on this link (`TC_ACT_STOLEN`), and delivers the packet as received on another one
/// (`TCA_INGRESS_REDIR`).
const STOLEN: u32 = 4;
const ARRIVES_BY: u32 = 3;
/// Offsets of source and destination in the IPv6 header (RFC 8200 section 3).
const SOURCE: u32 = 8;
const DESTINATION: u32 = 24;

impl Requests {
    /// Redirects packets for `to`, and from `from` if given, that arrive on the link to the loopback link.
    pub fn redirect_to_loopback(&mut self, index: u32, from: Option<Ipv6Addr>, to: Ipv6Addr) -> &mut Self {
        let mut qdisc = message(index, CLSACT, CLSACT_HANDLE, "clsact");
        qdisc.header.info = 0;
        self.push(RouteNetlinkMessage::NewQdisc(qdisc), NLM_F_CREATE | NLM_F_EXCL, ALREADY_EXISTS);
        let mut filter = message(index, INGRESS, FIRST, "u32");
        filter.header.info = PRIORITY << 16 | u32::from(0x86dd_u16.to_be());
        filter.attributes.push(TcAttribute::Other(DefaultNla::new(OPTIONS, options(from, to).as_slice().to_vec())));
        self.push(RouteNetlinkMessage::NewFilter(filter), NLM_F_CREATE | NLM_F_EXCL, ALREADY_EXISTS)
    }
}

fn message(index: u32, parent: u32, handle: u32, kind: &str) -> TcMessage {
    let mut message = TcMessage::default();
    message.header.index = i32::try_from(index).unwrap_or(i32::MAX);
    message.header.parent = parent.into();
    message.header.handle = handle.into();
    message.attributes.push(TcAttribute::Kind(kind.to_owned()));
    message
}

fn options(from: Option<Ipv6Addr>, to: Ipv6Addr) -> Attrs {
    let keys: Vec<u8> = from.into_iter().flat_map(|from| keys(SOURCE, from)).chain(keys(DESTINATION, to)).collect();
    let count = u8::try_from(keys.len() / 16).expect("eight words at most");
    // struct tc_u32_sel: flags, shift, number of keys; no offsets, no hashing.
    let mut selector = vec![TERMINAL, 0, count, 0];
    selector.resize(16, 0);
    selector.extend(keys);
    let mut mirred = Vec::new();
    // struct tc_mirred: index, capabilities, action, two counters, type of redirection, target link.
    for word in [0, 0, STOLEN, 0, 0, ARRIVES_BY, LOOPBACK] {
        mirred.extend_from_slice(&u32::to_ne_bytes(word));
    }
    let mut options = Attrs::new();
    options.bytes(SELECTOR, &selector).nest(ACTIONS, |actions| {
        actions.nest(1, |action| {
            action.text(1, "mirred").nest(2, |parameters| {
                parameters.bytes(2, &mirred);
            });
        });
    });
    options
}

/// struct tc_u32_key: mask, value, offset, mask for the offset; one per word of the address.
fn keys(offset: u32, address: Ipv6Addr) -> Vec<u8> {
    let words = address.octets();
    let words = words.as_chunks::<4>().0.iter().zip((offset..).step_by(4));
    words.flat_map(|(word, at)| [[0xff; 4], *word, at.to_ne_bytes(), [0; 4]].concat()).collect()
}
