//! Deletes connections to addresses that no longer exist; otherwise clients hang until the connection times out
//! (ctnetlink, include/uapi/linux/netfilter/nfnetlink_conntrack.h).
//!
//! A client may reuse a port while conntrack still has its previous connection from that port. Between listing the
//! connections and deleting one, the same client, ports and published port may belong to a new connection to another
//! task, even with the same connection id: the kernel derives the id from a memory address, which is reused at once. A
//! deletion therefore matches on the reply tuple, that is on the address that must no longer be used, and never on what
//! the client sent.

pub(super) mod cleanup;
mod lost;
mod reset;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::nft::diff::header;
use crate::nft::rule::UDP;
use crate::nft::table::{Ip, octets};
use crate::nlattr::{Attrs, find};
use crate::sys::netlink::{NetlinkSocket, Protocol};
use crate::sys::netns::Netns;

const SUBSYSTEM: u16 = 1 << 8;
const GET: u16 = SUBSYSTEM | 1;
const DELETE: u16 = SUBSYSTEM | 2;
const STATISTICS: u16 = SUBSYSTEM | 5;
const REQUEST: u16 = 1;
const ACK: u16 = 4;
const DUMP: u16 = 0x300;
/// Attributes of a connection (`enum ctattr_type`).
const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const ZONE: u16 = 18;
const FILTER: u16 = 25;
const STATUS_MASK: u16 = 26;
/// In a filter: the parts of the reply tuple that are compared (`CTA_FILTER_REPLY_FLAGS`).
const FILTER_REPLY: u16 = 2;
/// Flags for these parts: source address, protocol, source port, destination port.
const BY_SOURCE: u32 = 1;
const BY_PROTOCOL: u32 = 1 << 3;
const BY_SOURCE_PORT: u32 = 1 << 4;
const BY_DESTINATION_PORT: u32 = 1 << 5;
/// Status bit: a reply was seen (`IPS_SEEN_REPLY`).
const ANSWERED: u32 = 2;
/// In the statistics: number of connections.
const ENTRIES: u16 = 1;
/// The most addresses that are searched for one by one in a namespace. Each search walks the kernel's
/// connection table, which all namespaces share, and takes some milliseconds. With more addresses the table is dumped
/// once, which takes up to some hundred milliseconds.
const MAX_SEARCHES: usize = 16;
/// Dumping so many connections takes about as long as one search.
const CONNECTIONS_PER_SEARCH: usize = 4096;

/// Selects connections to delete.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// Connections whose replies come from these addresses.
    pub gone: BTreeSet<IpAddr>,
    /// Connections that these addresses have not answered yet. Kernels before 6.11 cannot select them, so they are kept
    /// there.
    pub half_open: BTreeSet<IpAddr>,
    /// Connections to these UDP ports that were not translated. A client that kept sending to a closed port would
    /// otherwise never reach the task for which the port is published now.
    pub opened: BTreeSet<u16>,
}

impl Selection {
    pub fn is_empty(&self) -> bool {
        self.gone.is_empty() && self.half_open.is_empty() && self.opened.is_empty()
    }
}

/// Deletes the selected connections of a namespace. A connection that ended in the meantime is not an error.
pub fn delete_connections(netns: &Netns, selection: &Selection) -> io::Result<()> {
    if selection.is_empty() {
        return Ok(());
    }
    open(netns)?.delete(selection)
}

/// Opens a socket to the connections of a namespace. The socket stays in the namespace, so no lock on the sandbox is
/// needed afterwards.
pub fn open(netns: &Netns) -> io::Result<Connections> {
    Ok(Connections(NetlinkSocket::open(netns, Protocol::Netfilter)?))
}

pub struct Connections(NetlinkSocket);

impl Connections {
    /// Deletes the selected connections.
    pub fn delete(mut self, selection: &Selection) -> io::Result<()> {
        match count(&mut self.0)? {
            0 => Ok(()),
            count => {
                delete(&mut self.0, selection, (count as usize).div_ceil(CONNECTIONS_PER_SEARCH).min(MAX_SEARCHES))
            }
        }
    }
}

/// Deletes connections, with at most `searches` searches per kind of selection.
fn delete(socket: &mut NetlinkSocket, selection: &Selection, searches: usize) -> io::Result<()> {
    let mut half_open: BTreeSet<IpAddr> = selection.half_open.iter().copied().filter(|a| has_filter(*a)).collect();
    if half_open.len() > searches {
        half_open = unanswered(socket, &half_open)?;
    }
    for address in half_open {
        if !delete_where(socket, Ip::of(address), &by_address(address, true))? {
            break;
        }
    }
    if selection.half_open.iter().any(|address| !has_filter(*address)) {
        delete_half_open6(socket, &selection.half_open)?;
    }
    let mut rest = Selection { half_open: BTreeSet::new(), ..selection.clone() };
    if rest.gone.len() <= searches {
        for address in selection.gone.iter().filter(|address| has_filter(**address)) {
            if !delete_where(socket, Ip::of(*address), &by_address(*address, false))? {
                break;
            }
            rest.gone.remove(address);
        }
    }
    if rest.gone.is_empty() && rest.opened.is_empty() { Ok(()) } else { scan(socket, &rest) }
}

/// Whether the kernel can filter connections by reply source. For IPv6 the comparison is inverted
/// (`ctnetlink_filter_match_tuple` misreads the result of ipv6_addr_cmp): a deletion would hit all other connections.
fn has_filter(address: IpAddr) -> bool {
    address.is_ipv4()
}

/// Number of connections in the namespace. Most sandboxes have none most of the time.
fn count(socket: &mut NetlinkSocket) -> io::Result<u32> {
    let mut request = Vec::new();
    // The single reply has the multipart flag; the acknowledgement is what ends it.
    header(&mut request, STATISTICS, REQUEST | ACK, 1, 0, 0, &[]);
    let answer = socket.request(&request)?;
    let entries = answer.messages.iter().find_map(|message| find(message.get(4..)?, ENTRIES)?.try_into().ok());
    Ok(entries.map_or(u32::MAX, u32::from_be_bytes))
}

/// Deletes IPv6 connections that these addresses have not answered. The kernel cannot filter them by address, so they
/// are looked up first and then deleted by protocol and ports, if still unanswered. Another connection may have the
/// same ports, but an answered one is never deleted, and an unanswered one is retried by its client.
fn delete_half_open6(socket: &mut NetlinkSocket, addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
    let mut unanswered = Attrs::new();
    unanswered.u32(STATUS, 0).u32(STATUS_MASK, ANSWERED);
    let mut request = Vec::new();
    header(&mut request, GET, REQUEST | DUMP, 1, Ip::V6.family() as u8, 0, unanswered.as_slice());
    request[17] = 1;
    let answer = socket.request(&request)?;
    let found = answer.messages.iter().filter_map(|message| half_open(message.get(4..)?, addresses));
    let mut all: BTreeSet<Ports> = found.collect();
    if all.len() > MAX_SEARCHES {
        // Each deletion is a search. There are far fewer task ports than client ports.
        all = all.into_iter().map(|ports| Ports { to: None, ..ports }).collect();
    }
    for ports in all {
        if !delete_where(socket, Ip::V6, &by_ports(&ports))? {
            break;
        }
    }
    Ok(())
}

/// Protocol and ports of a connection's replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ports {
    protocol: u8,
    /// The task's port.
    from: [u8; 2],
    /// The client's port; `None` for any.
    to: Option<[u8; 2]>,
}

/// The reply ports of a connection that one of these addresses has not answered.
fn half_open(connection: &[u8], addresses: &BTreeSet<IpAddr>) -> Option<Ports> {
    // Older kernels ignore the status filter in a dump.
    let status = u32::from_be_bytes(find(connection, STATUS)?.try_into().ok()?);
    let back = find(connection, TUPLE_REPLY)?;
    if status & ANSWERED != 0 || !addresses.contains(&tuple(back)?.source) {
        return None;
    }
    let protocol = find(back, 2)?;
    let port = |kind| find(protocol, kind)?.try_into().ok();
    Some(Ports { protocol: *find(protocol, 1)?.first()?, from: port(2)?, to: Some(port(3)?) })
}

/// Has the kernel delete all connections that match a filter. Returns false if the kernel cannot: it deletes by filter
/// since Linux 6.11.
fn delete_where(socket: &mut NetlinkSocket, ip: Ip, filter: &Attrs) -> io::Result<bool> {
    let mut request = Vec::new();
    header(&mut request, DELETE, REQUEST | ACK, 1, ip.family() as u8, 0, filter.as_slice());
    // The version follows the family. With version 0 the kernel ignores the family.
    request[17] = 1;
    match socket.request(&request)?.errors.into_iter().next() {
        None => Ok(true),
        Some((_, error)) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP | libc::ENOENT)) => {
            Ok(false)
        }
        Some((_, error)) => Err(error),
    }
}

/// The IPv4 addresses in `among` that have not answered some connection yet.
fn unanswered(socket: &mut NetlinkSocket, among: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<IpAddr>> {
    let mut request = Vec::new();
    header(&mut request, GET, REQUEST | DUMP, 1, Ip::V4.family() as u8, 0, &[]);
    let answer = socket.request(&request)?;
    let found = answer.messages.iter().filter_map(|message| unanswered_address(message.get(4..)?));
    Ok(found.filter(|address| among.contains(address)).collect())
}

/// The address that should have answered a connection and has not.
fn unanswered_address(connection: &[u8]) -> Option<IpAddr> {
    let status = u32::from_be_bytes(find(connection, STATUS)?.try_into().ok()?);
    let back = tuple(find(connection, TUPLE_REPLY)?)?;
    (status & ANSWERED == 0).then_some(back.source)
}

/// Matches the connections that `address` answers, or only those that it has not answered yet. A kernel without filters
/// takes this for an incomplete tuple and refuses.
fn by_address(address: IpAddr, unanswered: bool) -> Attrs {
    let mut attrs = Attrs::new();
    attrs.nest(TUPLE_REPLY, |tuple| {
        tuple.nest(1, |ip| {
            ip.bytes(source_attribute(Ip::of(address)), &octets(address));
        });
    });
    attrs.nest(FILTER, |filter| {
        filter.bytes(FILTER_REPLY, &BY_SOURCE.to_ne_bytes());
    });
    if unanswered {
        attrs.u32(STATUS, 0).u32(STATUS_MASK, ANSWERED);
    }
    attrs
}

/// Matches unanswered connections with these ports.
fn by_ports(ports: &Ports) -> Attrs {
    let mut attrs = Attrs::new();
    attrs.nest(TUPLE_REPLY, |tuple| {
        tuple.nest(2, |protocol| {
            protocol.u8(1, ports.protocol).bytes(2, &ports.from).bytes(3, &ports.to.unwrap_or_default());
        });
    });
    let to = if ports.to.is_some() { BY_DESTINATION_PORT } else { 0 };
    attrs.nest(FILTER, |filter| {
        filter.bytes(FILTER_REPLY, &(BY_PROTOCOL | BY_SOURCE_PORT | to).to_ne_bytes());
    });
    attrs.u32(STATUS, 0).u32(STATUS_MASK, ANSWERED);
    attrs
}

/// `CTA_IP_V4_SRC` or `CTA_IP_V6_SRC`. The attribute of the destination has the next number in both cases.
fn source_attribute(ip: Ip) -> u16 {
    match ip {
        Ip::V4 => 1,
        Ip::V6 => 3,
    }
}

/// Dumps the connections of the IP versions that the selection concerns, and deletes the selected ones. The kernel
/// walks its whole connection table for a dump, which takes some 15 ms of CPU time even with few connections.
fn scan(socket: &mut NetlinkSocket, selection: &Selection) -> io::Result<()> {
    let is_meant =
        |ip: &Ip| !selection.opened.is_empty() || selection.gone.iter().any(|address| Ip::of(*address) == *ip);
    let versions = [Ip::V4, Ip::V6].into_iter().filter(is_meant);
    versions.map(|ip| scan_family(socket, selection, ip)).fold(Ok(()), Result::and)
}

fn scan_family(socket: &mut NetlinkSocket, selection: &Selection, ip: Ip) -> io::Result<()> {
    let mut request = Vec::new();
    header(&mut request, GET, REQUEST | DUMP, 1, ip.family() as u8, 0, &[]);
    let answer = socket.request(&request)?;
    let doomed: Vec<Attrs> =
        answer.messages.iter().filter_map(|message| deletion(message.get(4..)?, selection)).collect();
    for part in doomed.chunks(500) {
        let mut requests = Vec::new();
        for (sequence, attrs) in (1..).zip(part) {
            header(&mut requests, DELETE, REQUEST | ACK, sequence, ip.family() as u8, 0, attrs.as_slice());
        }
        let answer = socket.request(&requests)?;
        if let Some((_, error)) = answer.errors.into_iter().find(|(_, e)| e.kind() != io::ErrorKind::NotFound) {
            return Err(error);
        }
    }
    Ok(())
}

/// One direction of a connection.
struct Tuple {
    source: IpAddr,
    destination: IpAddr,
    /// The destination port, for UDP.
    udp: Option<u16>,
}

fn tuple(bytes: &[u8]) -> Option<Tuple> {
    // CTA_TUPLE_IP 1 contains the addresses; CTA_TUPLE_PROTO 2 contains CTA_PROTO_NUM 1 and CTA_PROTO_DST_PORT 3.
    let addresses = find(bytes, 1)?;
    let protocol = find(bytes, 2)?;
    let v4 = |kind| Some(IpAddr::V4(Ipv4Addr::from(<[u8; 4]>::try_from(find(addresses, kind)?).ok()?)));
    let v6 = |kind| Some(IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(find(addresses, kind)?).ok()?)));
    let address = |second: u16| v4(source_attribute(Ip::V4) + second).or_else(|| v6(source_attribute(Ip::V6) + second));
    let port = || Some(u16::from_be_bytes(find(protocol, 3)?.try_into().ok()?));
    let udp = if find(protocol, 1)? == [UDP] { port() } else { None };
    Some(Tuple { source: address(0)?, destination: address(1)?, udp })
}

/// The attributes of a request that deletes the connection, if it is selected.
fn deletion(connection: &[u8], selection: &Selection) -> Option<Attrs> {
    let there = tuple(find(connection, TUPLE_ORIGINAL)?)?;
    let back = tuple(find(connection, TUPLE_REPLY)?)?;
    let untranslated = (there.source, there.destination) == (back.destination, back.source);
    let opened = untranslated && there.udp.is_some_and(|port| selection.opened.contains(&port));
    if !opened && !selection.gone.contains(&back.source) {
        return None;
    }
    let mut attrs = Attrs::new();
    attrs.bytes(TUPLE_REPLY | 0x8000, find(connection, TUPLE_REPLY)?);
    if let Some(zone) = find(connection, ZONE) {
        attrs.bytes(ZONE, zone);
    }
    Some(attrs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn direction(source: [u8; 4], destination: [u8; 4], protocol: u8, port: u16) -> Attrs {
        let mut attrs = Attrs::new();
        attrs.nest(1, |ip| {
            ip.bytes(1, &source).bytes(2, &destination);
        });
        attrs.nest(2, |proto| {
            proto.u8(1, protocol).bytes(3, &port.to_be_bytes());
        });
        attrs
    }

    fn connection(there: Attrs, back: Attrs) -> Vec<u8> {
        let mut attrs = Attrs::new();
        attrs.bytes(TUPLE_ORIGINAL | 0x8000, there.as_slice()).bytes(TUPLE_REPLY | 0x8000, back.as_slice());
        attrs.as_slice().to_vec()
    }

    #[test]
    fn connections_to_removed_addresses_and_untranslated_ones_to_opened_udp_ports_are_deleted() {
        let client = [192, 0, 2, 9];
        let node = [192, 0, 2, 1];
        let task = [100, 64, 64, 2];
        let selection = Selection { gone: [IpAddr::from(task)].into(), opened: [8080].into(), ..Selection::default() };
        let is_deleted = |there, back| deletion(&connection(there, back), &selection).is_some();
        assert!(is_deleted(direction(client, node, 6, 80), direction(task, client, 6, 9)));
        assert!(is_deleted(direction(client, node, UDP, 8080), direction(node, client, UDP, 9)));
        assert!(!is_deleted(direction(client, node, 6, 8080), direction(node, client, 6, 9)));
        assert!(!is_deleted(direction(client, node, UDP, 81), direction(node, client, UDP, 9)));
        // An outbound connection that this node masqueraded.
        assert!(!is_deleted(
            direction(client, [198, 51, 100, 1], UDP, 8080),
            direction([198, 51, 100, 1], node, UDP, 9)
        ));
    }

    #[test]
    fn a_deletion_matches_the_reply_tuple_and_not_what_the_client_sent() {
        let client = [192, 0, 2, 9];
        let node = [192, 0, 2, 1];
        let task = [100, 64, 64, 2];
        let selection = Selection { gone: [IpAddr::from(task)].into(), ..Selection::default() };
        let back = direction(task, client, 6, 40_000);
        let attrs = deletion(&connection(direction(client, node, 6, 8080), back.clone()), &selection).unwrap();
        assert_eq!(find(attrs.as_slice(), TUPLE_REPLY), Some(back.as_slice()));
        assert_eq!(find(attrs.as_slice(), TUPLE_ORIGINAL), None);
    }

    #[test]
    fn a_half_open_connection_is_matched_by_its_ports_unless_it_was_answered() {
        let client = [192, 0, 2, 9];
        let task = [100, 64, 64, 2];
        let with = |status: u32, from: [u8; 4]| {
            let mut back = Attrs::new();
            back.nest(1, |ip| {
                ip.bytes(1, &from).bytes(2, &client);
            });
            back.nest(2, |proto| {
                proto.u8(1, 6).bytes(2, &80u16.to_be_bytes()).bytes(3, &40_000u16.to_be_bytes());
            });
            let mut attrs = Attrs::new();
            attrs.bytes(TUPLE_REPLY | 0x8000, back.as_slice()).bytes(STATUS, &status.to_be_bytes());
            half_open(attrs.as_slice(), &[IpAddr::from(task)].into())
        };
        let ports = Ports { protocol: 6, from: 80u16.to_be_bytes(), to: Some(40_000u16.to_be_bytes()) };
        assert_eq!(with(8, task), Some(ports));
        assert_eq!((with(8 | ANSWERED, task), with(8, client)), (None, None));
    }

    #[test]
    fn an_unanswered_connection_names_the_address_that_should_answer() {
        let client = [192, 0, 2, 9];
        let node = [192, 0, 2, 1];
        let task = [100, 64, 64, 2];
        let with_status = |status: u32| {
            let mut attrs = Attrs::new();
            attrs.u32(STATUS, status);
            let tuples = connection(direction(client, node, 6, 80), direction(task, client, 6, 9));
            unanswered_address(&[attrs.as_slice(), &tuples].concat())
        };
        assert_eq!(with_status(0x20), Some(IpAddr::from(task)));
        assert_eq!(with_status(0x20 | ANSWERED), None);
    }

    proptest! {
        #[test]
        fn arbitrary_answers_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = (deletion(&bytes, &Selection::default()), half_open(&bytes, &BTreeSet::new()), unanswered_address(&bytes));
        }
    }
}
