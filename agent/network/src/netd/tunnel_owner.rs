//! Owns the node's WireGuard link: creates it, keeps it in the desired state, and switches to the next keys of other
//! nodes.
//!
//! It works in the network namespace of the calling thread, which is the node's. When a call returns, the link is up
//! and has its routes. When the process ends, a userspace link is gone, and the daemon's rules block the traffic that
//! it would have carried.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant, UNIX_EPOCH};

use ipnet::{IpNet, Ipv4Net};
use skep_proto::model::view::FULL_MESH;
use skep_wireguard::{Config, Device, Handover, Options, Peer, PublicKey, Status};

use super::handshakes::Handshakes;
use super::kernel_wireguard::KernelDevice;
use crate::keys;
use crate::netlink::{Requests, Rtnl, Via};
use crate::plan::encryption::key_in_use;
use crate::sys::netns::Netns;
use crate::tunnel::{KEEPALIVE, Key, Tunnel, TunnelPath, TunnelPeer, TunnelPeerStatus, TunnelStatus};

/// Interval for checking whether a node uses its next key. Packets that it sends in between are lost.
pub const KEY_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The main routing table (`RT_TABLE_MAIN`).
const MAIN_TABLE: u32 = 254;
/// Destination port of packets whose only purpose is to start a handshake (discard, RFC 863); the other node drops
/// them.
const DISCARD: u16 = 9;

enum Link {
    Userspace(Device),
    Kernel(KernelDevice),
}

#[derive(Default)]
pub struct TunnelOwner {
    open: Option<Open>,
}

struct Open {
    wanted: Tunnel,
    link: Link,
    /// The key that each peer currently uses.
    active_keys: Vec<Key>,
    handshakes: Handshakes,
}

/// The link during a handover: its desired state, and the device if it runs in this process.
pub struct TunnelHandover {
    pub wanted: Tunnel,
    pub device: Option<Handover>,
}

impl TunnelOwner {
    /// Takes over the link of a predecessor.
    pub fn adopt(handover: TunnelHandover) -> io::Result<Self> {
        let link = match handover.device {
            Some(device) => Link::Userspace(Device::adopt(device).map_err(io::Error::other)?),
            None => Link::Kernel(KernelDevice::find(&handover.wanted)?),
        };
        let mut open =
            Open { active_keys: Vec::new(), wanted: handover.wanted, link, handshakes: Handshakes::default() };
        open.configure()?;
        Ok(Self { open: Some(open) })
    }

    /// Creates or updates the link.
    ///
    /// # Errors
    /// When the host cannot have the link. Then there is either no link, or the former one.
    pub fn put(&mut self, wanted: Tunnel) -> io::Result<TunnelStatus> {
        // Another port, address or MTU needs a new link; keys and peers can change on an existing one.
        let kept = self.open.take().filter(|open| {
            let a = &open.wanted;
            let b = &wanted;
            (&a.link, a.listen, a.mtu, a.address, a.range) == (&b.link, b.listen, b.mtu, b.address, b.range)
                && open.is_there()
        });
        let mut open = match kept {
            Some(open) => open,
            None => Open::new(&wanted)?,
        };
        let is_new = open.wanted.key != wanted.key || open.active_keys.is_empty();
        let before = std::mem::replace(&mut open.wanted, wanted);
        let configured = open.configure();
        if configured.is_err() {
            open.wanted = before;
        } else {
            let before = if is_new { None } else { Some(&before.peers[..]) };
            let due = open.handshakes.due(before, &open.wanted.peers, Instant::now());
            open.start_handshakes(due);
        }
        let open = self.open.insert(open);
        configured?;
        open.status()
    }

    pub fn remove(&mut self) {
        if let Some(open) = self.open.take() {
            open.close();
        }
    }

    /// Whether a node may switch to its next key, so that [`TunnelOwner::update_peer_keys`] must be called.
    pub fn has_key_changes(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.wanted.peers.iter().any(|peer| peer.next.is_some()))
    }

    /// For each node that has switched to its next key, moves the node's address to that key.
    pub fn update_peer_keys(&mut self) -> io::Result<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        if open.choose()? != open.active_keys { open.configure() } else { Ok(()) }
    }

    /// The state of the link; `None` when there is none.
    pub fn status(&self) -> io::Result<Option<TunnelStatus>> {
        self.open.as_ref().map(Open::status).transpose()
    }

    /// The desired state.
    pub fn wanted(&self) -> Option<&Tunnel> {
        self.open.as_ref().map(|open| &open.wanted)
    }

    /// Whether the link exists in the kernel.
    pub fn is_there(&self) -> bool {
        self.open.as_ref().is_some_and(Open::is_there)
    }

    /// Restores the up state, the address and the route of an existing link. The kernel removes a link's routes when it
    /// is set down.
    pub fn repair(&self) -> io::Result<()> {
        let Some(open) = &self.open else { return Ok(()) };
        let mut rtnl = Netns::current().and_then(|netns| Rtnl::open(&netns))?;
        match rtnl.link(&open.wanted.link)? {
            Some(link) => rtnl.send(set_up_requests(&mut Requests::new(), link.index, &open.wanted)),
            None => Ok(()),
        }
    }

    /// The state for a successor. The link continues to work here until [`TunnelOwner::release`].
    pub fn hand_over(&self) -> io::Result<Option<TunnelHandover>> {
        let Some(open) = &self.open else { return Ok(None) };
        let device = match &open.link {
            Link::Userspace(device) => Some(device.handover().map_err(io::Error::other)?),
            Link::Kernel(_) => None,
        };
        Ok(Some(TunnelHandover { wanted: open.wanted.clone(), device }))
    }

    /// Stops using the link after a successor has taken it over, without removing it.
    pub fn release(&mut self) {
        if let Some(Open { link: Link::Userspace(device), .. }) = self.open.take() {
            device.stop();
        }
    }
}

impl Open {
    fn new(wanted: &Tunnel) -> io::Result<Self> {
        let netns = Netns::current()?;
        let mut rtnl = Rtnl::open(&netns)?;
        rtnl.send(Requests::new().delete_link(&wanted.link))?;
        let link = match KernelDevice::make(wanted) {
            Ok(kernel) => Link::Kernel(kernel),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Link::Userspace(open_device(wanted)?),
            Err(error) => return Err(error),
        };
        let open = Self { wanted: wanted.clone(), link, active_keys: Vec::new(), handshakes: Handshakes::default() };
        set_up(&mut rtnl, wanted)?;
        Ok(open)
    }

    fn close(self) {
        match self.link {
            Link::Userspace(device) => device.stop(),
            Link::Kernel(_) => {
                let removed = Netns::current().and_then(|netns| Rtnl::open(&netns));
                let removed = removed.and_then(|mut rtnl| rtnl.send(Requests::new().delete_link(&self.wanted.link)));
                if let Err(error) = removed {
                    tracing::warn!(%error, link = self.wanted.link, "cannot delete the WireGuard link");
                }
            }
        }
    }

    fn is_there(&self) -> bool {
        let found = Netns::current().and_then(|netns| Rtnl::open(&netns)?.link(&self.wanted.link));
        found.is_ok_and(|link| link.is_some())
    }

    /// The key that each peer uses now.
    fn choose(&self) -> io::Result<Vec<Key>> {
        let changing = self.wanted.peers.iter().any(|peer| peer.next.is_some());
        let seen = if changing { self.status()?.peers } else { Vec::new() };
        let handshake = |key: &Key| seen.iter().find(|peer| peer.key == *key)?.handshake_ms;
        Ok(self.wanted.peers.iter().map(|peer| key_in_use(peer, handshake)).collect())
    }

    fn configure(&mut self) -> io::Result<()> {
        let active_keys = self.choose()?;
        let private_key = keys::load(&self.wanted.keys, self.wanted.key)?;
        let has_address = || UdpSocket::bind((self.wanted.listen.ip(), 0)).is_ok();
        let keepalive = keepalive(self.wanted.peers.len(), has_address);
        let config = Config { private_key, peers: peers(&self.wanted.peers, &active_keys, keepalive) };
        match &mut self.link {
            Link::Userspace(device) => device.configure(config).map_err(io::Error::other)?,
            Link::Kernel(kernel) => kernel.configure(&self.wanted, &config)?,
        }
        self.active_keys = active_keys;
        Ok(())
    }

    fn status(&self) -> io::Result<TunnelStatus> {
        match &self.link {
            Link::Userspace(device) => Ok(status(self.wanted.key, &device.status())),
            Link::Kernel(kernel) => kernel.status(self.wanted.key),
        }
    }

    fn start_handshakes(&self, peers: Vec<Ipv4Addr>) {
        let Ok(socket) = UdpSocket::bind((self.wanted.address, 0)) else { return };
        // Never blocks. If the queue is full, the first packet to the node starts the handshake.
        let _ = socket.set_nonblocking(true);
        for peer in peers {
            let _ = socket.send_to(&[0], (peer, DISCARD));
        }
    }
}

/// A node cannot see a stateful firewall in front of it, so it keeps all paths open while that is cheap. Each keepalive
/// also causes a handshake every three minutes: with more peers, only a node whose address is a router's pays for that.
fn keepalive(peers: usize, has_address: impl FnOnce() -> bool) -> Option<Duration> {
    (peers <= FULL_MESH || !has_address()).then_some(KEEPALIVE)
}

/// The peers for the device. A node that changes its key appears as two peers, and its address belongs to the one that
/// it uses.
fn peers(wanted: &[TunnelPeer], active_keys: &[Key], keepalive: Option<Duration>) -> Vec<Peer> {
    let mut all = Vec::new();
    for (peer, active_key) in wanted.iter().zip(active_keys) {
        for key in std::iter::once(peer.key).chain(peer.next) {
            let address = IpNet::V4(Ipv4Net::from(peer.address));
            all.push(Peer {
                public_key: PublicKey::from_bytes(key),
                preshared_key: None,
                endpoint: Some(peer.endpoint),
                allowed_ips: if key == *active_key { vec![address] } else { Vec::new() },
                keepalive: if key == *active_key { keepalive } else { None },
            });
        }
    }
    all
}

fn open_device(wanted: &Tunnel) -> io::Result<Device> {
    let options = |listen| Options { name: wanted.link.clone(), listen, mtu: wanted.mtu };
    let opened = Device::open(&options(wanted.listen)).or_else(|error| {
        // Behind NAT the host does not have the data path's address.
        tracing::debug!(%error, "listening on all addresses");
        let all = match wanted.listen {
            SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        Device::open(&options(SocketAddr::new(all, wanted.listen.port())))
    });
    opened.map_err(io::Error::other)
}

/// Configures a new link: address, routes and parameters.
fn set_up(rtnl: &mut Rtnl, wanted: &Tunnel) -> io::Result<()> {
    let gone = || io::Error::new(io::ErrorKind::NotFound, "the link is gone");
    // A kernel without IPv6 does not have this parameter.
    let _ = std::fs::write(format!("/proc/sys/net/ipv6/conf/{}/disable_ipv6", wanted.link), "1");
    let index = rtnl.link(&wanted.link)?.ok_or_else(gone)?.index;
    rtnl.send(set_up_requests(Requests::new().set_mtu(index, wanted.mtu), index, wanted))
}

/// Requests without effect on a link that is up and has its address and route.
fn set_up_requests<'a>(requests: &'a mut Requests, index: u32, wanted: &Tunnel) -> &'a Requests {
    requests.add_address(index, wanted.address, 32).set_up(index);
    requests.replace_route(wanted.range, Via::Link(index), MAIN_TABLE)
}

fn status(key: Key, device: &Status) -> TunnelStatus {
    let peers = device.peers.iter().map(|peer| TunnelPeerStatus {
        key: peer.public_key.to_bytes(),
        endpoint: peer.endpoint,
        handshake_ms: peer.latest_handshake.and_then(|at| {
            let since = at.duration_since(UNIX_EPOCH).ok()?;
            u64::try_from(since.as_millis()).ok()
        }),
        received: peer.received_bytes,
        sent: peer.sent_bytes,
    });
    TunnelStatus { path: TunnelPath::Userspace, key, peers: peers.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn among_many_peers_only_a_node_behind_a_router_sends_keepalives() {
        let all = [keepalive(FULL_MESH, || true), keepalive(FULL_MESH + 1, || true), keepalive(1000, || false)];
        assert_eq!(all, [Some(KEEPALIVE), None, Some(KEEPALIVE)]);
    }

    #[test]
    fn a_node_that_changes_its_key_is_two_peers_and_its_address_belongs_to_the_key_in_use() {
        let one = |last: u8, next: Option<u8>| TunnelPeer {
            key: [last; 32],
            next: next.map(|next| [next; 32]),
            endpoint: SocketAddr::from(([192, 0, 2, last], 51820)),
            address: Ipv4Addr::new(100, 127, 192, last),
        };
        let seen = |active_keys: &[u8]| {
            let active_keys: Vec<Key> = active_keys.iter().map(|key| [*key; 32]).collect();
            let all = peers(&[one(1, None), one(2, Some(22))], &active_keys, Some(KEEPALIVE));
            assert!(all.iter().all(|p| p.keepalive.is_none() == p.allowed_ips.is_empty()));
            all.iter().map(|p| (p.public_key.to_bytes()[0], p.allowed_ips.len())).collect::<Vec<_>>()
        };
        assert_eq!(seen(&[1, 2]), [(1, 1), (2, 1), (22, 0)]);
        assert_eq!(seen(&[1, 22]), [(1, 1), (2, 0), (22, 1)]);
    }
}
