//! The header before each frame of the interface: `struct virtio_net_hdr_v1_hash_tunnel` (Virtio 1.4, section 5.1.6;
//! linux/virtio_net.h), little endian.

use crate::sys::tap::VNET_HEADER;

const NEEDS_CSUM: u8 = 1;
const TUNNEL_CSUM: u8 = 8;
const GSO_TCPV4: u8 = 1;
const GSO_TCPV6: u8 = 4;
const GSO_UDP_L4: u8 = 5;
const GSO_TUNNEL_IPV4: u8 = 0x20;
const GSO_TUNNEL_IPV6: u8 = 0x40;
const GSO_ECN: u8 = 0x80;

/// The size of an Ethernet header.
pub const ETHERNET: usize = 14;

/// The protocol whose data is segmented.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Tcp,
    Udp,
}

/// Describes a GSO packet. All offsets are relative to the IP header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gso {
    pub kind: Kind,
    /// Bytes of data in each segment except the last.
    pub segment: usize,
    /// The offset of the innermost TCP or UDP header.
    pub transport: usize,
    /// The tunnel around the packet, if there is one.
    pub tunnel: Option<Tunnel>,
}

/// The offsets of the outer UDP header and of the inner IP header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tunnel {
    pub outer_transport: usize,
    pub inner_net: usize,
    /// The outer UDP header has a checksum.
    pub checksum: bool,
}

/// The work that the kernel has left to the reader of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Offload {
    /// A complete packet.
    None,
    /// A packet with a partial checksum: it covers the bytes from `start` on, and is stored `offset` bytes after that.
    Checksum { start: usize, offset: usize },
    /// A GSO packet that has to be segmented.
    Gso(Gso),
}

impl Offload {
    /// None if the header is invalid or uses an offload that was not enabled.
    pub fn parse(header: &[u8; VNET_HEADER]) -> Option<Offload> {
        let at = |i: usize| usize::from(u16::from_le_bytes([header[i], header[i + 1]]));
        let inside = |offset: usize| offset.checked_sub(ETHERNET);
        let flags = header[0];
        let kind = header[1];
        let segment = at(4);
        let kind = match kind & !(GSO_ECN | GSO_TUNNEL_IPV4 | GSO_TUNNEL_IPV6) {
            0 if flags & NEEDS_CSUM != 0 => return Some(Offload::Checksum { start: inside(at(6))?, offset: at(8) }),
            0 => return Some(Offload::None),
            GSO_TCPV4 | GSO_TCPV6 => Kind::Tcp,
            GSO_UDP_L4 => Kind::Udp,
            _ => return None,
        };
        let tunnel = match header[1] & (GSO_TUNNEL_IPV4 | GSO_TUNNEL_IPV6) {
            0 => None,
            _ => Some(Tunnel {
                outer_transport: inside(at(20))?,
                inner_net: inside(at(22))?,
                checksum: flags & TUNNEL_CSUM != 0,
            }),
        };
        (segment > 0).then_some(Offload::Gso(Gso { kind, segment, transport: inside(at(6))?, tunnel }))
    }
}

/// Writes the header of a GSO packet for the kernel. `headers` is the size of all headers of the packet, `v6` refers to
/// the innermost IP header, and `outer_v6` to that of the tunnel.
pub fn put_gso(header: &mut [u8; VNET_HEADER], gso: &Gso, headers: usize, v6: bool, outer_v6: bool) {
    let mut put = |at: usize, value: usize| header[at..at + 2].copy_from_slice(&(value as u16).to_le_bytes());
    put(2, headers + ETHERNET);
    put(4, gso.segment);
    put(6, gso.transport + ETHERNET);
    put(8, if gso.kind == Kind::Tcp { 16 } else { 6 });
    let mut kind = match gso.kind {
        Kind::Tcp if v6 => GSO_TCPV6,
        Kind::Tcp => GSO_TCPV4,
        Kind::Udp => GSO_UDP_L4,
    };
    let mut flags = NEEDS_CSUM;
    if let Some(tunnel) = gso.tunnel {
        put(20, tunnel.outer_transport + ETHERNET);
        put(22, tunnel.inner_net + ETHERNET);
        kind |= if outer_v6 { GSO_TUNNEL_IPV6 } else { GSO_TUNNEL_IPV4 };
        if tunnel.checksum {
            flags |= TUNNEL_CSUM;
        }
    }
    header[0] = flags;
    header[1] = kind;
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_written_header_can_be_parsed() {
        let tunnel = Some(Tunnel { outer_transport: 40, inner_net: 70, checksum: true });
        for gso in [
            Gso { kind: Kind::Tcp, segment: 1300, transport: 90, tunnel },
            Gso { kind: Kind::Udp, segment: 1, transport: 20, tunnel: None },
        ] {
            let mut header = [0; VNET_HEADER];
            put_gso(&mut header, &gso, 110, false, true);
            assert_eq!(Offload::parse(&header), Some(Offload::Gso(gso)));
        }
    }

    proptest! {
        #[test]
        fn any_header_is_parsed_without_panic(bytes in any::<[u8; VNET_HEADER]>()) {
            if let Some(Offload::Gso(gso)) = Offload::parse(&bytes) {
                prop_assert!(gso.segment > 0);
            }
        }
    }
}
