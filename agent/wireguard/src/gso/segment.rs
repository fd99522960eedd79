//! Splits a GSO packet from the interface into packets for the network.
//!
//! Each packet is written directly into the buffer in which it will be encrypted: first the headers with updated fields
//! (lengths, IPv4 id, TCP sequence number and flags, all checksums), then the part of the data.

use super::{
    checksum::{fold, never_zero, pseudo, put, put_ipv4, sum},
    packet::{get16, put16},
    virtio::{Gso, Kind, Offload},
};

const TCP: u8 = 6;
const UDP: u8 = 17;
/// TCP flags (RFC 9293, section 3.1; RFC 3168 for CWR).
const FIN_PSH: u8 = 0x09;
const CWR: u8 = 0x80;

/// Splits the IP packet of one frame.
#[derive(Debug)]
pub struct Segmenter<'a> {
    packet: &'a [u8],
    gso: Option<Gso>,
    headers: usize,
    done: usize,
    index: usize,
    is_finished: bool,
}

impl<'a> Segmenter<'a> {
    /// `packet` is the frame without its Ethernet header. The checksum of a packet that needs no segmentation is
    /// completed in place. None if the packet contradicts its virtio header.
    pub fn new(offload: Offload, packet: &'a mut [u8]) -> Option<Segmenter<'a>> {
        let mut segmenter =
            Segmenter { packet: &[], gso: None, headers: packet.len(), done: 0, index: 0, is_finished: false };
        match offload {
            Offload::None => {}
            Offload::Checksum { start, offset } => {
                let at = start.checked_add(offset)?;
                if start >= packet.len() || at + 2 > packet.len() {
                    return None;
                }
                // The field contains the sum of the pseudo header.
                let checksum = !fold(sum(&packet[start..]));
                put(packet, at, if offset == 6 { never_zero(checksum) } else { checksum });
            }
            Offload::Gso(gso) => {
                let headers = check(&gso, packet)?;
                // The checksum fields must be zero while the checksums are computed.
                put(packet, gso.transport + checksum_at(gso.kind), 0);
                if let Some(tunnel) = gso.tunnel {
                    put(packet, tunnel.outer_transport + 6, 0);
                }
                segmenter.gso = Some(gso);
                segmenter.headers = headers;
                segmenter.done = headers;
            }
        }
        segmenter.packet = packet;
        Some(segmenter)
    }

    /// The size of the next packet. None if there are no more.
    pub fn next_len(&self) -> Option<usize> {
        match &self.gso {
            _ if self.is_finished => None,
            None => Some(self.packet.len()),
            Some(gso) => Some(self.headers + gso.segment.min(self.packet.len() - self.done)),
        }
    }

    /// Writes the next packet into `slot`, whose size is that of [`Segmenter::next_len`].
    pub fn write(&mut self, slot: &mut [u8]) {
        let Some(gso) = self.gso else {
            slot.copy_from_slice(self.packet);
            self.is_finished = true;
            return;
        };
        let (headers, data) = slot.split_at_mut(self.headers);
        headers.copy_from_slice(&self.packet[..self.headers]);
        data.copy_from_slice(&self.packet[self.done..self.done + data.len()]);
        let first = self.done == self.headers;
        let before = self.done - self.headers;
        self.done += data.len();
        self.is_finished = self.done >= self.packet.len();
        update_headers(slot, &gso, self.index, before, first, self.is_finished);
        self.index += 1;
    }
}

/// The size of all headers. None if an offset is outside the packet, the offsets are not in order, or there is no data.
fn check(gso: &Gso, packet: &[u8]) -> Option<usize> {
    let has_ip = |net: usize, end: usize| match packet.get(net)? >> 4 {
        4 => (net + 20 <= end && net + usize::from(packet[net] & 15) * 4 <= end && packet[net] & 15 >= 5).then_some(()),
        6 => (net + 40 <= end).then_some(()),
        _ => None,
    };
    let minimum = if gso.kind == Kind::Udp { 8 } else { 20 };
    if gso.transport + minimum > packet.len() || packet.len() > usize::from(u16::MAX) {
        return None;
    }
    match gso.tunnel {
        None => has_ip(0, gso.transport)?,
        Some(tunnel) => {
            has_ip(0, tunnel.outer_transport)?;
            // Partial sums can only be added at even offsets. All headers that may occur between the two have an even
            // length.
            let is_odd = !gso.transport.wrapping_sub(tunnel.outer_transport).is_multiple_of(2);
            if tunnel.outer_transport + 8 > tunnel.inner_net || is_odd {
                return None;
            }
            has_ip(tunnel.inner_net, gso.transport)?;
        }
    }
    let headers = match gso.kind {
        Kind::Udp => gso.transport + 8,
        Kind::Tcp => gso.transport + usize::from(packet[gso.transport + 12] >> 4) * 4,
    };
    (headers >= gso.transport + minimum && headers < packet.len()).then_some(headers)
}

fn checksum_at(kind: Kind) -> usize {
    if kind == Kind::Tcp { 16 } else { 6 }
}

/// Updates the copied headers for segment `index`, which starts `before` bytes into the data.
fn update_headers(packet: &mut [u8], gso: &Gso, index: usize, before: usize, is_first: bool, is_last: bool) {
    let at = gso.transport;
    let len = packet.len();
    let net = gso.tunnel.map_or(0, |tunnel| tunnel.inner_net);
    put_ip(packet, net, index);
    let protocol = match gso.kind {
        Kind::Tcp => {
            let sequence = u32::from_be_bytes([packet[at + 4], packet[at + 5], packet[at + 6], packet[at + 7]]);
            packet[at + 4..at + 8].copy_from_slice(&sequence.wrapping_add(before as u32).to_be_bytes());
            // FIN and PSH belong to the last segment, and CWR, the answer to ECN, to the first.
            packet[at + 13] &= if is_last { 0xff } else { !FIN_PSH } & if is_first { 0xff } else { !CWR };
            TCP
        }
        Kind::Udp => {
            put16(packet, at + 4, len - at);
            UDP
        }
    };
    let head = pseudo(packet, net, protocol, len - at);
    let checksum = !fold(head + sum(&packet[at..]));
    put(packet, at + checksum_at(gso.kind), if gso.kind == Kind::Udp { never_zero(checksum) } else { checksum });
    if let Some(tunnel) = gso.tunnel {
        put_ip(packet, 0, index);
        let outer = tunnel.outer_transport;
        put16(packet, outer + 4, len - outer);
        // VXLAN over IPv4 may omit the checksum (RFC 7348, section 4.2), but over IPv6 such a datagram is dropped (RFC
        // 8200, section 8.1). The inner packet with its checksum sums to the complement of its pseudo header, so its
        // data need not be summed again.
        if tunnel.checksum || packet[0] >> 4 == 6 {
            let inside = u64::from(!fold(head));
            let between = sum(&packet[outer..at]);
            let checksum = !fold(pseudo(packet, 0, UDP, len - outer) + between + inside);
            put(packet, outer + 6, never_zero(checksum));
        }
    }
}

/// Writes length, id and checksum of the IP header at `net`.
fn put_ip(packet: &mut [u8], net: usize, index: usize) {
    let len = packet.len() - net;
    if packet[net] >> 4 == 4 {
        put16(packet, net + 2, len);
        let id = get16(packet, net + 4).wrapping_add(index);
        put16(packet, net + 4, id);
        put_ipv4(packet, net);
    } else {
        put16(packet, net + 4, len - 40);
    }
}
