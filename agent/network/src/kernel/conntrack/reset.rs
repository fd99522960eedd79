//! Aborts the TCP connections of a sandbox to dead tasks (sock_diag(7), `SOCK_DESTROY`). A program that only waits for
//! data sends nothing, so no reset would ever reach it.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::{DUMP, GET, REQUEST, TUPLE_ORIGINAL, TUPLE_REPLY, tuple};
use crate::nft::diff::header;
use crate::nft::table::Ip;
use crate::nlattr::find;
use crate::sys::netlink::{NetlinkSocket, Protocol};
use crate::sys::netns::Netns;

const LIST: u16 = 20;
const DESTROY: u16 = 21;
const TCP: u8 = 6;
/// `1 << TCP_ESTABLISHED`. In any other state the program has seen the end, or a timer brings it.
const ESTABLISHED: u32 = 1 << 1;
/// `struct inet_diag_sockid`: both ports, both addresses in 16 bytes each, the link and a cookie.
type SocketId = [u8; 48];

/// They stay in the namespace, so no lock on the sandbox is needed afterwards.
pub struct Sockets {
    tracked: NetlinkSocket,
    open: NetlinkSocket,
}

impl Sockets {
    pub fn open(netns: &Netns) -> io::Result<Self> {
        let tracked = NetlinkSocket::open(netns, Protocol::Netfilter)?;
        let open = NetlinkSocket::open(netns, Protocol::Sockets)?;
        Ok(Self { tracked, open })
    }

    /// Also those that reach `dead` through a virtual address, so this must precede the deletion of their translations.
    pub fn abort(mut self, dead: &BTreeSet<IpAddr>) -> io::Result<()> {
        let mut all = Vec::new();
        for family in [Ip::V4, Ip::V6].map(|ip| ip.family() as u8) {
            all.extend(self.open.request(&request(LIST, DUMP, family, &[0; _]))?.messages);
        }
        if all.is_empty() {
            return Ok(());
        }
        let mut dump = Vec::new();
        header(&mut dump, GET, REQUEST | DUMP, 1, 0, 0, &[]);
        let tracked = self.tracked.request(&dump)?.messages;
        let translated: BTreeSet<_> =
            tracked.iter().filter_map(|one| ends_if_answered_by(one.get(4..)?, dead)).collect();
        for (family, id) in all.iter().filter_map(|message| Some((*message.first()?, message.get(4..)?.first_chunk()?)))
        {
            let ends = ends(family, id);
            if dead.contains(&ends.remote.ip()) || translated.contains(&ends) {
                let mut errors = self.open.request(&request(DESTROY, 0, family, id))?.errors.into_iter();
                // It may have been closed since.
                let is_gone = |error: &io::Error| matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESTALE));
                errors.find(|(_, error)| !is_gone(error)).map_or(Ok(()), |(_, error)| Err(error))?;
            }
        }
        Ok(())
    }
}

/// A netlink header and `struct inet_diag_req_v2`.
fn request(kind: u16, flags: u16, family: u8, id: &SocketId) -> Vec<u8> {
    let length = (24 + id.len()) as u32;
    let head = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &(REQUEST | flags).to_ne_bytes(), &[0; 8]].concat();
    [&head[..], &[family, TCP, 0, 0], &ESTABLISHED.to_ne_bytes(), id].concat()
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ConnectionEnds {
    local: SocketAddr,
    remote: SocketAddr,
}

/// An IPv6 socket may have IPv4 peers.
fn ends(family: u8, id: &SocketId) -> ConnectionEnds {
    let end = |port: usize, at: usize| {
        let address = if family == Ip::V4.family() as u8 {
            IpAddr::V4(Ipv4Addr::from(std::array::from_fn::<u8, 4, _>(|index| id[at + index])))
        } else {
            Ipv6Addr::from(std::array::from_fn::<u8, 16, _>(|index| id[at + index])).to_canonical()
        };
        SocketAddr::new(address, u16::from_be_bytes([id[port], id[port + 1]]))
    };
    ConnectionEnds { local: end(0, 4), remote: end(2, 20) }
}

/// The ends of a tracked TCP connection as its client sees them, if one of these addresses answers it.
fn ends_if_answered_by(connection: &[u8], addresses: &BTreeSet<IpAddr>) -> Option<ConnectionEnds> {
    let original = find(connection, TUPLE_ORIGINAL)?;
    let back = tuple(find(connection, TUPLE_REPLY)?)?;
    let there = tuple(original)?;
    let protocol = find(original, 2)?;
    let port = |kind| Some(u16::from_be_bytes(find(protocol, kind)?.try_into().ok()?));
    let local = SocketAddr::new(there.source, port(2)?);
    let remote = SocketAddr::new(there.destination, port(3)?);
    (addresses.contains(&back.source) && find(protocol, 1)? == [TCP]).then_some(ConnectionEnds { local, remote })
}
