//! Coalesces decrypted packets, so that the interface needs fewer writes: consecutive segments of a TCP stream (also
//! inside VXLAN) and UDP datagrams of equal size become one GSO packet. The data is not copied.
//!
//! The order within a flow is preserved: a packet that cannot be coalesced closes the group of its flow, and later
//! packets start a new group after it. The checksums of coalesced packets are computed again without being verified,
//! like in the WireGuard of the kernel, because decryption has already proven that the packets are unchanged.

use std::ops::Range;

use super::{
    checksum::{fold, pseudo, put, put_ipv4},
    packet::{Layout, put16},
    virtio::{ETHERNET, Gso, Kind, Tunnel, put_gso},
};
use crate::{TapOffload, sys::tap::VNET_HEADER};

/// Bytes before the IP header of each frame.
pub const FRAME_HEADER: usize = VNET_HEADER + ETHERNET;
/// The largest IP packet of a group. It stays below the limit of 64 KB in the length field.
const MAX_BYTES: usize = 65_000;
/// Packets in a group. writev(2) accepts a limited number of buffers.
const MAX_PARTS: usize = 64;
/// The most recent groups that are searched for the flow of a packet.
const LOOK_BACK: usize = 16;

const ACK: u8 = 0x10;
const PSH: u8 = 0x08;

/// Coalesces the packets of one receive call.
pub struct Coalescer {
    offload: TapOffload,
    vxlan: Vec<u16>,
    mac: [u8; 6],
    groups: Vec<Group>,
    used: usize,
}

/// A single packet, or several that become one GSO packet.
struct Group {
    /// The headers before the IP packet, valid after `finish`.
    header: [u8; FRAME_HEADER],
    /// The complete first packet, then only the data of the others.
    parts: Vec<Range<usize>>,
    layout: Option<Layout>,
    /// Bytes of data in the first packet.
    segment: usize,
    /// Bytes of all parts.
    total: usize,
    /// TCP: the next expected sequence number.
    sequence: u32,
    /// TCP: the PSH flag of the last packet.
    push: u8,
    is_open: bool,
}

impl Coalescer {
    /// For an interface with this offload and MAC address.
    pub fn new(offload: TapOffload, vxlan: &[u16], mac: [u8; 6]) -> Coalescer {
        let vxlan = if offload == TapOffload::Tunnel { vxlan.to_vec() } else { vec![] };
        Coalescer { offload, vxlan, mac, groups: vec![], used: 0 }
    }

    /// Adds the IP packet at `range` of `buffer`, which must not change before [`Coalescer::finish`].
    pub fn add(&mut self, buffer: &[u8], range: Range<usize>) {
        let packet = &buffer[range.clone()];
        let layout = Layout::of(packet, &self.vxlan).filter(|layout| match layout.kind {
            Kind::Tcp => self.offload >= TapOffload::Tso,
            Kind::Udp => self.offload >= TapOffload::Uso,
        });
        let can_coalesce = layout.is_some_and(|layout| can_coalesce(packet, &layout));
        if let Some(layout) = layout {
            for group in self.groups[..self.used].iter_mut().rev().take(LOOK_BACK) {
                if group.is_open && group.is_same_flow(buffer, packet, &layout) {
                    if can_coalesce && group.append(buffer, &range, &layout) {
                        return;
                    }
                    group.is_open = false;
                    break;
                }
            }
        }
        self.begin(buffer, range, if can_coalesce { layout } else { None });
    }

    fn begin(&mut self, buffer: &[u8], range: Range<usize>, layout: Option<Layout>) {
        if self.used == self.groups.len() {
            self.groups.push(Group::new());
        }
        let group = &mut self.groups[self.used];
        self.used += 1;
        group.parts.clear();
        group.layout = layout;
        group.total = range.len();
        group.is_open = layout.is_some();
        group.push = 0;
        if let Some(layout) = layout {
            let packet = &buffer[range.clone()];
            group.segment = packet.len() - layout.payload;
            if layout.kind == Kind::Tcp {
                group.sequence = sequence(packet, &layout).wrapping_add(group.segment as u32);
                group.push = packet[layout.transport + 13] & PSH;
                group.is_open = group.push == 0;
            }
        }
        group.parts.push(range);
    }

    /// Writes the headers of all frames. After that, [`Coalescer::frames`] returns them until [`Coalescer::clear`].
    pub fn finish(&mut self, buffer: &mut [u8]) {
        for group in &mut self.groups[..self.used] {
            let mut header = [0; FRAME_HEADER];
            let first = &mut buffer[group.parts[0].clone()];
            if let (Some(layout), 2..) = (group.layout, group.parts.len()) {
                let vnet = header.first_chunk_mut().expect("the frame's header begins with this");
                finish_headers(first, &layout, group, vnet);
            }
            // The interface does not use ARP, so the source address does not matter. The destination has to be the
            // interface's own address, or the kernel drops the frame.
            header[VNET_HEADER..VNET_HEADER + 6].copy_from_slice(&self.mac);
            header[VNET_HEADER + 6..VNET_HEADER + 12].copy_from_slice(&[2, 0, 0, 0, 0, 1]);
            let ethertype: [u8; 2] = if first[0] >> 4 == 6 { [0x86, 0xdd] } else { [8, 0] };
            header[VNET_HEADER + 12..].copy_from_slice(&ethertype);
            group.header = header;
        }
    }

    /// The frames: the headers before the IP packet, and the ranges of the IP packet.
    pub fn frames(&self) -> impl Iterator<Item = (&[u8; FRAME_HEADER], &[Range<usize>])> {
        self.groups[..self.used].iter().map(|group| (&group.header, group.parts.as_slice()))
    }

    /// Removes all packets.
    pub fn clear(&mut self) {
        self.used = 0;
    }
}

/// Whether a packet may start or extend a group.
fn can_coalesce(packet: &[u8], layout: &Layout) -> bool {
    let has_data = packet.len() > layout.payload;
    match layout.kind {
        Kind::Tcp => has_data && packet[layout.transport + 13] & !PSH == ACK,
        Kind::Udp => has_data,
    }
}

fn sequence(packet: &[u8], layout: &Layout) -> u32 {
    let at = layout.transport + 4;
    u32::from_be_bytes([packet[at], packet[at + 1], packet[at + 2], packet[at + 3]])
}

impl Group {
    fn new() -> Group {
        Group {
            header: [0; FRAME_HEADER],
            parts: vec![],
            layout: None,
            segment: 0,
            total: 0,
            sequence: 0,
            push: 0,
            is_open: false,
        }
    }

    fn first<'a>(&self, buffer: &'a [u8]) -> &'a [u8] {
        &buffer[self.parts[0].clone()]
    }

    /// Whether the inner and outer addresses and ports are equal.
    fn is_same_flow(&self, buffer: &[u8], packet: &[u8], layout: &Layout) -> bool {
        let Some(own) = &self.layout else { return false };
        let same_place =
            (own.kind, own.net, own.transport, own.outer) == (layout.kind, layout.net, layout.transport, layout.outer);
        if !same_place {
            return false;
        }
        let first = self.first(buffer);
        let addresses = |net: usize| if packet[net] >> 4 == 4 { net + 12..net + 20 } else { net + 8..net + 40 };
        let same = |range: Range<usize>| first[range.clone()] == packet[range];
        same(addresses(layout.net))
            && same(layout.transport..layout.transport + 4)
            && layout.outer.is_none_or(|outer| same(addresses(0)) && same(outer + 8..layout.net))
    }

    /// Appends a packet of the same flow if all of its other header fields can be restored from those of the first
    /// packet.
    fn append(&mut self, buffer: &[u8], range: &Range<usize>, layout: &Layout) -> bool {
        let first = self.first(buffer);
        let packet = &buffer[range.clone()];
        let data = packet.len() - layout.payload;
        let fits = data <= self.segment && self.total + data <= MAX_BYTES && self.parts.len() < MAX_PARTS;
        let same = |range: Range<usize>| first[range.clone()] == packet[range];
        // Everything except length, id and checksum (IPv4), or except the length (IPv6).
        let same_ip = |net: usize| match packet[net] >> 4 {
            4 => same(net..net + 2) && same(net + 6..net + 10),
            _ => same(net..net + 4) && same(net + 6..net + 8),
        };
        let both_summed = |at: usize| (first[at..at + 2] == [0, 0]) == (packet[at..at + 2] == [0, 0]);
        let same_outer =
            layout.outer.is_none_or(|outer| same_ip(0) && same(outer..outer + 4) && both_summed(outer + 6));
        if !fits || !same_ip(layout.net) || !same_outer {
            return false;
        }
        match layout.kind {
            Kind::Udp if !both_summed(layout.transport + 6) => return false,
            Kind::Udp => {}
            Kind::Tcp => {
                let at = layout.transport;
                let own = self.layout.is_some_and(|own| own.payload == layout.payload);
                // Acknowledgement number, header length, window, urgent pointer and options.
                let same_tcp = own && same(at + 8..at + 13) && same(at + 14..at + 16) && same(at + 18..layout.payload);
                if !same_tcp || sequence(packet, layout) != self.sequence {
                    return false;
                }
                self.sequence = self.sequence.wrapping_add(data as u32);
                self.push |= packet[at + 13] & PSH;
            }
        }
        self.total += data;
        self.parts.push(range.start + layout.payload..range.end);
        // PSH applies to all data up to this packet, and only the last segment may be shorter.
        self.is_open = data == self.segment && self.push == 0;
        true
    }
}

/// Changes the headers of the first packet into those of the whole group.
fn finish_headers(first: &mut [u8], layout: &Layout, group: &Group, vnet: &mut [u8; VNET_HEADER]) {
    let at = layout.transport;
    let total = group.total;
    let v6 = first[layout.net] >> 4 == 6;
    let outer_v6 = first[0] >> 4 == 6;
    put_len(first, layout.net, total);
    match layout.kind {
        Kind::Tcp => {
            first[at + 13] |= group.push;
            let sum = fold(pseudo(first, layout.net, 6, total - at));
            put(first, at + 16, sum);
        }
        Kind::Udp => {
            put16(first, at + 4, total - at);
            let sum = fold(pseudo(first, layout.net, 17, total - at));
            put(first, at + 6, sum);
        }
    }
    let tunnel = layout.outer.map(|outer| {
        put_len(first, 0, total);
        put16(first, outer + 4, total - outer);
        let checksum = first[outer + 6..outer + 8] != [0, 0];
        if checksum {
            let sum = fold(pseudo(first, 0, 17, total - outer));
            put(first, outer + 6, sum);
        }
        Tunnel { outer_transport: outer, inner_net: layout.net, checksum }
    });
    let gso = Gso { kind: layout.kind, segment: group.segment, transport: at, tunnel };
    put_gso(vnet, &gso, layout.payload, v6, outer_v6);
}

/// Writes length and checksum of the IP header at `net`, in a packet of `total` bytes.
fn put_len(packet: &mut [u8], net: usize, total: usize) {
    if packet[net] >> 4 == 4 {
        put16(packet, net + 2, total - net);
        put_ipv4(packet, net);
    } else {
        put16(packet, net + 4, total - net - 40);
    }
}
