//! The rtnetlink socket, which sends requests and reads the current state.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage,
};
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{LinkAttribute, LinkExtMask, LinkMessage};
use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::floating::is_floating;
use super::link::Link;
use super::requests::{Neighbour, Requests};
use super::routes::{ROUTE_PROTOCOL, Route, Via};
use crate::mac::Mac;
use crate::sys::netlink::{NetlinkSocket, Protocol};
use crate::sys::netns::Netns;

#[derive(Debug)]
pub struct Rtnl {
    socket: NetlinkSocket,
}

impl Rtnl {
    pub fn open(netns: &Netns) -> io::Result<Self> {
        Ok(Self { socket: NetlinkSocket::open(netns, Protocol::Route)? })
    }

    /// Sends all requests in the list. The kernel executes them in order, and continues after an error.
    ///
    /// # Errors
    /// The first error that does not mean that the desired state exists already.
    pub fn send(&mut self, requests: &Requests) -> io::Result<()> {
        // The kernel accepts a list of any length, but the replies to one part must fit into the receive buffer.
        if requests.is_empty() {
            return Ok(());
        }
        for part in requests.list.chunks(2000) {
            let mut bytes = Vec::new();
            for (number, request) in part.iter().enumerate() {
                let sequence = u32::try_from(number).expect("at most 2000");
                append(&mut bytes, &request.message, NLM_F_REQUEST | NLM_F_ACK | request.flags, sequence)?;
            }
            let answer = self.socket.request(&bytes)?;
            for (sequence, error) in answer.errors {
                let request = part.get(sequence as usize);
                if !request.is_some_and(|r| error.raw_os_error().is_some_and(|code| r.done.contains(&code))) {
                    tracing::debug!(request = ?request.map(|r| &r.message), %error, "the kernel refused a request");
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// The payloads of the replies to one request.
    fn get(&mut self, message: &RouteNetlinkMessage, flags: u16) -> io::Result<Vec<Vec<u8>>> {
        let mut bytes = Vec::new();
        append(&mut bytes, message, NLM_F_REQUEST | flags, 0)?;
        let answer = self.socket.request(&bytes)?;
        match answer.errors.into_iter().next() {
            Some((_, error)) => Err(error),
            None => Ok(answer.messages),
        }
    }

    /// All objects of a kind; `reply` is the type of their messages.
    fn dump(&mut self, request: &RouteNetlinkMessage, reply: u16) -> io::Result<Vec<RouteNetlinkMessage>> {
        let mut header = NetlinkHeader::default();
        header.message_type = reply;
        let payloads = self.get(request, NLM_F_DUMP)?.into_iter();
        // A message that cannot be parsed is of a kind that is not needed here.
        Ok(payloads.filter_map(|payload| RouteNetlinkMessage::deserialize(&header, &payload).ok()).collect())
    }

    /// Index of the link with that name; `None` if it does not exist.
    pub fn index_of(&self, name: &str) -> io::Result<Option<u32>> {
        match self.socket.index_of(name) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
            found => found.map(Some),
        }
    }

    /// The link with that name; `None` if it does not exist.
    pub fn link(&mut self, name: &str) -> io::Result<Option<Link>> {
        let mut message = LinkMessage::default();
        message.attributes = vec![LinkAttribute::IfName(name.into())];
        self.one_link(message)
    }

    fn one_link(&mut self, message: LinkMessage) -> io::Result<Option<Link>> {
        match self.get(&RouteNetlinkMessage::GetLink(message), 0) {
            Ok(messages) => Ok(messages.iter().find_map(|message| Link::parse(message))),
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The link with that index; `None` if it does not exist.
    pub fn link_at(&mut self, index: u32) -> io::Result<Option<Link>> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        self.one_link(message)
    }

    pub fn links(&mut self) -> io::Result<Vec<Link>> {
        let mut request = LinkMessage::default();
        request.attributes = vec![LinkAttribute::ExtMask(LinkExtMask::SkipStats)];
        let messages = self.get(&RouteNetlinkMessage::GetLink(request), NLM_F_DUMP)?;
        Ok(messages.iter().filter_map(|message| Link::parse(message)).collect())
    }

    /// IPv4 and IPv6 addresses with the index of their link, without link-local and floating addresses.
    pub fn addresses(&mut self) -> io::Result<Vec<(u32, IpNet)>> {
        self.addresses_where(|message| !is_floating(message))
    }

    pub fn floating_addresses(&mut self) -> io::Result<Vec<(u32, IpNet)>> {
        self.addresses_where(is_floating)
    }

    fn addresses_where(&mut self, is_wanted: fn(&AddressMessage) -> bool) -> io::Result<Vec<(u32, IpNet)>> {
        let message = AddressMessage::default();
        let messages = self.dump(&RouteNetlinkMessage::GetAddress(message), libc::RTM_NEWADDR)?;
        Ok(messages
            .into_iter()
            .filter_map(|message| {
                let RouteNetlinkMessage::NewAddress(message) = message else { return None };
                if !is_wanted(&message) {
                    return None;
                }
                // IPv6 addresses have the attribute `Local` only on point-to-point links.
                let part = |wanted: fn(&AddressAttribute) -> Option<IpAddr>| message.attributes.iter().find_map(wanted);
                let local = part(|a| if let AddressAttribute::Local(address) = a { Some(*address) } else { None });
                let address = part(|a| if let AddressAttribute::Address(address) = a { Some(*address) } else { None });
                let address = local.or(address).filter(|address| !is_of_link(*address))?;
                Some((message.header.index, IpNet::new(address, message.header.prefix_len).ok()?))
            })
            .collect())
    }

    /// The routes that we created, except unreachable ones.
    pub fn routes(&mut self) -> io::Result<BTreeSet<Route>> {
        let messages = self.dump(&RouteNetlinkMessage::GetRoute(RouteMessage::default()), libc::RTM_NEWROUTE)?;
        let routes = messages.into_iter().filter_map(|message| match message {
            RouteNetlinkMessage::NewRoute(message) if is_ours(&message) => read_route(&message),
            _ => None,
        });
        Ok(routes.collect())
    }

    /// Destinations of the routes of other programs, with the index of the link.
    pub fn foreign_routes(&mut self) -> io::Result<Vec<(IpNet, u32)>> {
        let messages = self.dump(&RouteNetlinkMessage::GetRoute(RouteMessage::default()), libc::RTM_NEWROUTE)?;
        let routes = messages.into_iter().filter_map(|message| match message {
            RouteNetlinkMessage::NewRoute(message) if !is_ours(&message) => read_route(&message),
            _ => None,
        });
        Ok(routes
            .filter_map(|Route { to, via, .. }| match via {
                Via::Link(link) | Via::Gateway(_, link) => Some((to, link)),
                Via::Nowhere => None,
            })
            .collect())
    }

    /// Permanent entries of a link: its own forwarding table, the bridge's forwarding table, and the neighbour table.
    pub fn neighbours(&mut self, index: u32) -> io::Result<Vec<Neighbour>> {
        let mut found = Vec::new();
        for family in [AddressFamily::Bridge, AddressFamily::Inet, AddressFamily::Inet6] {
            let mut message = NeighbourMessage::default();
            message.header.family = family;
            let messages = self.dump(&RouteNetlinkMessage::GetNeighbour(message), libc::RTM_NEWNEIGH)?;
            found.extend(messages.into_iter().filter_map(|message| match message {
                RouteNetlinkMessage::NewNeighbour(m) if m.header.ifindex == index => read_neighbour(&m),
                _ => None,
            }));
        }
        Ok(found)
    }
}

fn append(out: &mut Vec<u8>, message: &RouteNetlinkMessage, flags: u16, sequence: u32) -> io::Result<()> {
    let mut message = NetlinkMessage::from(message.clone());
    message.header.flags = flags;
    message.header.sequence_number = sequence;
    message.emit(out).map_err(io::Error::other)?;
    out.resize(out.len().next_multiple_of(4), 0);
    Ok(())
}

fn is_ours(message: &RouteMessage) -> bool {
    message.header.protocol == RouteProtocol::Other(ROUTE_PROTOCOL)
}

fn read_route(message: &RouteMessage) -> Option<Route> {
    let address = |address: &RouteAddress| match address {
        RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
        RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        _ => None,
    };
    let any = match message.header.address_family {
        AddressFamily::Inet => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        AddressFamily::Inet6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        _ => return None,
    };
    let mut to = any;
    let mut gateway = None;
    let mut link = None;
    let mut table = message.header.table.into();
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(destination) => to = address(destination)?,
            RouteAttribute::Gateway(by) => gateway = address(by),
            RouteAttribute::Oif(index) => link = Some(*index),
            RouteAttribute::Table(number) => table = *number,
            _ => (),
        }
    }
    let link = link?;
    let via = gateway.map_or(Via::Link(link), |gateway| Via::Gateway(gateway, link));
    Some(Route { to: IpNet::new(to, message.header.destination_prefix_length).ok()?, via, table })
}

fn is_of_link(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

fn read_neighbour(message: &NeighbourMessage) -> Option<Neighbour> {
    let mac = message.attributes.iter().find_map(|a| match a {
        NeighbourAttribute::LinkLayerAddress(mac) => <[u8; 6]>::try_from(mac.as_slice()).ok().map(Mac),
        _ => None,
    })?;
    let destination = message.attributes.iter().find_map(|a| match a {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => Some(IpAddr::V4(*address)),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => Some(IpAddr::V6(*address)),
        NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => match bytes.len() {
            4 => <[u8; 4]>::try_from(bytes.as_slice()).ok().map(|bytes| Ipv4Addr::from(bytes).into()),
            _ => <[u8; 16]>::try_from(bytes.as_slice()).ok().map(|bytes| Ipv6Addr::from(bytes).into()),
        },
        _ => None,
    });
    let controlled = message.attributes.iter().any(|a| matches!(a, NeighbourAttribute::Controller(_)));
    match (message.header.family, destination) {
        (AddressFamily::Inet | AddressFamily::Inet6, Some(address))
            if message.header.state == NeighbourState::Permanent =>
        {
            Some(Neighbour::Address(address, mac))
        }
        (AddressFamily::Bridge, Some(to)) => Some(Neighbour::Tunnel(mac, to)),
        (AddressFamily::Bridge, None) if controlled && message.header.state == NeighbourState::NoArp => {
            Some(Neighbour::Port(mac))
        }
        _ => None,
    }
}
