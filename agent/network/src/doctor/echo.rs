//! Sends ICMP echo requests of a given size (RFC 792, RFC 4443) to many addresses at once, and collects the replies.
//!
//! The IP header is built here, so that the "don't fragment" flag can be set; IPv6 packets are never fragmented on
//! their way.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto, recvfrom, sendto, socket_with, sockopt,
};

use crate::sys::netns::Netns;

/// Pause between two requests to the same address.
const SEND_INTERVAL: Duration = Duration::from_millis(100);
/// Time to wait for the last replies.
const REPLY_TIMEOUT: Duration = Duration::from_millis(1000);
/// Length of the IP and ICMP headers in bytes, for IPv4 and IPv6.
const HEADERS: usize = 28;
const HEADERS6: usize = 48;
/// Receive buffer in bytes, for replies that arrive together.
const BUFFER: usize = 4 << 20;

const ICMP: u8 = 1;
const REPLY: u8 = 0;
const UNREACHABLE: u8 = 3;
const TOO_BIG: u8 = 4;
const REQUEST: u8 = 8;

const ICMPV6: u8 = 58;
const REPLY6: u8 = 129;
const TOO_BIG6: u8 = 2;
const REQUEST6: u8 = 128;

/// The requests to send to one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EchoRequests {
    pub to: IpAddr,
    /// Size of the IP packets in bytes.
    pub size: u32,
    pub count: u16,
}

/// The result of the requests to one address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Echo {
    /// Number of requests.
    pub asked: u16,
    /// Round trip times of the replies.
    pub times: Vec<Duration>,
    /// Why this node could not send a request.
    pub refused: Option<String>,
    /// A router reported that it forwards only packets of up to this many bytes (RFC 1191); 0 if it did not report the
    /// limit.
    pub limit: Option<u16>,
}

impl Echo {
    /// Number of requests without a reply.
    pub fn lost(&self) -> usize {
        usize::from(self.asked).saturating_sub(self.times.len())
    }

    /// Whether there was no reply at all.
    pub fn is_silent(&self) -> bool {
        self.times.is_empty()
    }
}

/// An ICMP message that concerns our requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Received {
    Reply { from: IpAddr, id: u16, sequence: u16 },
    TooBig { to: IpAddr, id: u16, sequence: u16, limit: u16 },
}

/// Sockets for one IP version.
struct Sockets {
    ears: OwnedFd,
    mouth: OwnedFd,
    is_v6: bool,
}

impl Sockets {
    fn open(netns: &Netns, is_v6: bool) -> io::Result<Self> {
        let (family, icmp) =
            if is_v6 { (AddressFamily::INET6, ipproto::ICMPV6) } else { (AddressFamily::INET, ipproto::ICMP) };
        let socket = |protocol| -> io::Result<OwnedFd> {
            Ok(socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(protocol))?)
        };
        let (ears, mouth) = netns.enter(|| Ok::<_, io::Error>((socket(icmp)?, socket(ipproto::RAW)?)))??;
        sockopt::set_socket_recv_buffer_size_force(&ears, BUFFER)?;
        if !is_v6 {
            // Also beyond the MTU of their route, to find out whether that still holds.
            sockopt::set_ip_mtu_discover(&mouth, sockopt::Ipv4PathMtuDiscovery::PROBE)?;
        }
        Ok(Self { ears, mouth, is_v6 })
    }
}

/// Sends all requests from the namespace, and waits for the replies. Blocks for up to two seconds. Packets are not
/// fragmented.
pub fn echo(netns: &Netns, id: u16, asks: &[EchoRequests]) -> io::Result<Vec<Echo>> {
    let families = [false, true].into_iter().filter(|is_v6| asks.iter().any(|ask| ask.to.is_ipv6() == *is_v6));
    let sockets = families.map(|is_v6| Sockets::open(netns, is_v6)).collect::<io::Result<Vec<_>>>()?;
    let mut found: Vec<Echo> = asks.iter().map(|ask| Echo { asked: ask.count, ..Echo::default() }).collect();
    let mut sent: BTreeMap<u16, (usize, Instant)> = BTreeMap::new();
    let mut next: u16 = 0;
    for round in 0..asks.iter().map(|ask| ask.count).max().unwrap_or(0) {
        for (at, ask) in asks.iter().enumerate().filter(|(_, ask)| round < ask.count) {
            sent.insert(next, (at, Instant::now()));
            if let Err(error) = request(netns, &sockets, ask, id, next) {
                sent.remove(&next);
                found[at].refused = Some(error.to_string());
            }
            next = next.wrapping_add(1);
        }
        listen(&sockets, id, asks, &mut sent, &mut found, SEND_INTERVAL)?;
    }
    listen(&sockets, id, asks, &mut sent, &mut found, REPLY_TIMEOUT)?;
    Ok(found)
}

fn request(netns: &Netns, sockets: &[Sockets], ask: &EchoRequests, id: u16, sequence: u16) -> io::Result<()> {
    let bytes = match ask.to {
        IpAddr::V4(to) => packet(to, ask.size, id, sequence),
        IpAddr::V6(to) => packet6(source(netns, to)?, to, ask.size, id, sequence),
    };
    let Some(sockets) = sockets.iter().find(|sockets| sockets.is_v6 == ask.to.is_ipv6()) else { return Ok(()) };
    sendto(&sockets.mouth, &bytes, SendFlags::DONTWAIT, &SocketAddr::new(ask.to, 0))?;
    Ok(())
}

/// The source address of packets to another address. The checksum of ICMPv6 includes it.
fn source(netns: &Netns, to: Ipv6Addr) -> io::Result<Ipv6Addr> {
    let own = netns.enter(|| {
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
        // Any port works, because nothing is sent.
        socket.connect((to, 9))?;
        socket.local_addr()
    })??;
    match own.ip() {
        IpAddr::V6(own) => Ok(own),
        IpAddr::V4(_) => Err(io::ErrorKind::AddrNotAvailable.into()),
    }
}

/// Receives replies until the timeout, or until none is missing.
fn listen(
    sockets: &[Sockets],
    id: u16,
    asks: &[EchoRequests],
    sent: &mut BTreeMap<u16, (usize, Instant)>,
    found: &mut [Echo],
    patience: Duration,
) -> io::Result<()> {
    let until = Instant::now() + patience;
    let mut buffer = vec![0u8; 65536];
    while !sent.is_empty() {
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        let timeout = Timespec::try_from(left).map_err(io::Error::other)?;
        let mut fds: Vec<PollFd<'_>> = sockets.iter().map(|s| PollFd::new(&s.ears, PollFlags::IN)).collect();
        match poll(&mut fds, Some(&timeout)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => continue,
            Ok(_) => {}
            Err(error) => return Err(error.into()),
        }
        let Some(ready) = fds.iter().position(|fd| !fd.revents().is_empty()) else { continue };
        let ready = &sockets[ready];
        let (length, from) = match recvfrom(&ready.ears, &mut buffer[..], RecvFlags::DONTWAIT) {
            Ok((length, _, from)) => (length, from.and_then(|from| SocketAddr::try_from(from).ok())),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => continue,
            Err(error) => return Err(error.into()),
        };
        let received = match from {
            Some(SocketAddr::V6(from)) if ready.is_v6 => read6(&buffer[..length], *from.ip()),
            _ => read(&buffer[..length]),
        };
        match received {
            Some(Received::Reply { from, id: theirs, sequence }) if theirs == id => {
                if let Some((at, when)) = sent.get(&sequence).copied()
                    && asks[at].to == from
                {
                    sent.remove(&sequence);
                    found[at].times.push(when.elapsed());
                }
            }
            Some(Received::TooBig { to, id: theirs, sequence, limit }) if theirs == id => {
                if let Some((at, _)) = sent.get(&sequence).copied()
                    && asks[at].to == to
                {
                    found[at].limit = Some(limit);
                }
            }
            _ => {}
        }
    }
    // The rest of the pause separates the rounds of requests.
    std::thread::sleep(until.saturating_duration_since(Instant::now()).min(SEND_INTERVAL));
    Ok(())
}

/// A request with the "don't fragment" flag (RFC 791, RFC 792). The kernel fills in the source address and the header
/// checksum.
fn packet(to: Ipv4Addr, size: u32, id: u16, sequence: u16) -> Vec<u8> {
    let size = usize::try_from(size).unwrap_or(usize::MAX).clamp(HEADERS, 65535);
    let mut out = vec![0u8; size];
    out[0] = 0x45;
    out[2..4].copy_from_slice(&u16::try_from(size).unwrap_or(u16::MAX).to_be_bytes());
    out[4..6].copy_from_slice(&sequence.wrapping_add(1).max(1).to_be_bytes());
    out[6] = 0x40;
    out[8] = 64;
    out[9] = ICMP;
    out[16..20].copy_from_slice(&to.octets());
    out[20] = REQUEST;
    out[24..26].copy_from_slice(&id.to_be_bytes());
    out[26..28].copy_from_slice(&sequence.to_be_bytes());
    let sum = checksum(&out[20..]);
    out[22..24].copy_from_slice(&sum.to_be_bytes());
    out
}

/// The same for IPv6 (RFC 8200 section 3, RFC 4443 section 4.1).
fn packet6(from: Ipv6Addr, to: Ipv6Addr, size: u32, id: u16, sequence: u16) -> Vec<u8> {
    let size = usize::try_from(size).unwrap_or(usize::MAX).clamp(HEADERS6, 65535);
    let length = u16::try_from(size - 40).unwrap_or(u16::MAX);
    let mut out = vec![0u8; size];
    out[0] = 0x60;
    out[4..6].copy_from_slice(&length.to_be_bytes());
    out[6] = ICMPV6;
    out[7] = 64;
    out[8..24].copy_from_slice(&from.octets());
    out[24..40].copy_from_slice(&to.octets());
    out[40] = REQUEST6;
    out[44..46].copy_from_slice(&id.to_be_bytes());
    out[46..48].copy_from_slice(&sequence.to_be_bytes());
    let sum = checksum6(&out);
    out[42..44].copy_from_slice(&sum.to_be_bytes());
    out
}

/// Also covers addresses, length and protocol (RFC 8200 section 8.1).
fn checksum6(packet: &[u8]) -> u16 {
    let about = [0, 0, packet[4], packet[5], 0, 0, 0, ICMPV6];
    checksum(&[&packet[8..40], &about, &packet[40..]].concat())
}

/// The internet checksum (RFC 1071).
fn checksum(bytes: &[u8]) -> u16 {
    let mut sum: u32 = 0;
    for pair in bytes.chunks(2) {
        sum += u32::from(u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).unwrap_or(u16::MAX)
}

fn word(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

/// Parses an IPv4 packet with an ICMP message.
fn read(packet: &[u8]) -> Option<Received> {
    let IcmpPacket { source, message, .. } = ip(packet)?;
    match (*message.first()?, *message.get(1)?) {
        (REPLY, _) => Some(Received::Reply { from: source.into(), id: word(message, 4)?, sequence: word(message, 6)? }),
        (UNREACHABLE, TOO_BIG) => {
            let IcmpPacket { destination: to, message: ours, .. } = ip(message.get(8..)?)?;
            let limit = word(message, 6)?;
            (*ours.first()? == REQUEST).then_some(())?;
            Some(Received::TooBig { to: to.into(), id: word(ours, 4)?, sequence: word(ours, 6)?, limit })
        }
        _ => None,
    }
}

/// Parses an ICMPv6 message from `from`. Its socket delivers messages without IP header.
fn read6(message: &[u8], from: Ipv6Addr) -> Option<Received> {
    match *message.first()? {
        REPLY6 => Some(Received::Reply { from: from.into(), id: word(message, 4)?, sequence: word(message, 6)? }),
        TOO_BIG6 => {
            let high = word(message, 4)?;
            let low = word(message, 6)?;
            let ours = message.get(8..)?;
            let to = Ipv6Addr::from(<[u8; 16]>::try_from(ours.get(24..40)?).ok()?);
            (*ours.get(6)? == ICMPV6 && *ours.get(40)? == REQUEST6).then_some(())?;
            let limit = if high > 0 { u16::MAX } else { low };
            Some(Received::TooBig { to: to.into(), id: word(ours, 44)?, sequence: word(ours, 46)?, limit })
        }
        _ => None,
    }
}

struct IcmpPacket<'a> {
    source: Ipv4Addr,
    destination: Ipv4Addr,
    message: &'a [u8],
}

/// Reads the header of an IPv4 packet with ICMP.
fn ip(packet: &[u8]) -> Option<IcmpPacket<'_>> {
    let first = *packet.first()?;
    if first >> 4 != 4 || *packet.get(9)? != ICMP {
        return None;
    }
    let address = |at: usize| Some(Ipv4Addr::from(<[u8; 4]>::try_from(packet.get(at..at + 4)?).ok()?));
    Some(IcmpPacket {
        source: address(12)?,
        destination: address(16)?,
        message: packet.get(usize::from(first & 15) * 4..)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PEER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);
    const OWN6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
    const PEER6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 7);

    #[test]
    fn a_request_has_the_requested_size_and_is_not_fragmented() {
        let bytes = packet(PEER, 1440, 9, 4);
        assert_eq!((bytes.len(), bytes[6] & 0x40), (1440, 0x40));
        assert_eq!(checksum(&bytes[20..]), 0, "the sum over data with a valid checksum is zero");
        assert_eq!(packet(PEER, 0, 9, 4).len(), HEADERS);
        let bytes = packet6(OWN6, PEER6, 1440, 9, 4);
        assert_eq!((bytes.len(), word(&bytes, 4)), (1440, Some(1400)));
        assert_eq!(checksum6(&bytes), 0);
        assert_eq!(packet6(OWN6, PEER6, 0, 9, 4).len(), HEADERS6);
    }

    #[test]
    fn replies_are_distinguished_from_requests_and_limits_are_parsed() {
        let mut reply = packet(PEER, 60, 9, 4);
        assert_eq!(read(&reply), None, "our own request is not a reply");
        reply[12..16].copy_from_slice(&PEER.octets());
        reply[20] = REPLY;
        assert_eq!(read(&reply), Some(Received::Reply { from: PEER.into(), id: 9, sequence: 4 }));

        let request = packet(PEER, 60, 9, 4);
        let mut error = packet(Ipv4Addr::LOCALHOST, 28, 0, 0);
        error[20] = UNREACHABLE;
        error[21] = TOO_BIG;
        error[26..28].copy_from_slice(&1400u16.to_be_bytes());
        error.extend_from_slice(&request[..28]);
        assert_eq!(read(&error), Some(Received::TooBig { to: PEER.into(), id: 9, sequence: 4, limit: 1400 }));
    }

    #[test]
    fn replies_and_limits_are_parsed_for_ipv6_too() {
        let request = packet6(OWN6, PEER6, 60, 9, 4);
        assert_eq!(read6(&request[40..], PEER6), None, "our own request is not a reply");
        let mut reply = request[40..].to_vec();
        reply[0] = REPLY6;
        assert_eq!(read6(&reply, PEER6), Some(Received::Reply { from: PEER6.into(), id: 9, sequence: 4 }));
        let mut error = vec![TOO_BIG6, 0, 0, 0, 0, 0, 5, 0];
        error.extend_from_slice(&request);
        let received = Received::TooBig { to: PEER6.into(), id: 9, sequence: 4, limit: 1280 };
        assert_eq!(read6(&error, OWN6), Some(received));
        error[5] = 1;
        assert!(matches!(read6(&error, OWN6), Some(Received::TooBig { limit: u16::MAX, .. })));
    }

    proptest! {
            #[test]
            fn arbitrary_packets_never_panic(
                mut bytes in proptest::collection::vec(any::<u8>(), 0..120),
                shape in any::<bool>(),
            ) {
                if shape && bytes.len() > 22 {
                    bytes[0] = 0x45;
    bytes[9] = ICMP;
    bytes[20] = UNREACHABLE;
    bytes[21] = TOO_BIG;
                }
                let _ = read(&bytes);
                if shape && bytes.len() > 50 {
                    bytes[0] = TOO_BIG6;
    bytes[14] = ICMPV6;
    bytes[48] = REQUEST6;
                }
                let _ = read6(&bytes, PEER6);
            }
        }
}
