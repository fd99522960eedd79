//! WireGuard in the kernel: a link of that type, configured over generic netlink (`wireguard-control`;
//! include/uapi/linux/wireguard.h).
//!
//! [`difference`] computes the changes without I/O: unchanged peers are not touched, so that their sessions continue.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

use ipnet::IpNet;
use skep_wireguard::{Config, Peer};
use wireguard_control::{Backend, Device, DeviceUpdate, InterfaceName, Key as KernelKey, PeerConfigBuilder};

use crate::netlink::{Requests, Rtnl};
use crate::sys::netns::Netns;
use crate::tunnel::{Key, Tunnel, TunnelPath, TunnelPeerStatus, TunnelStatus};

pub struct KernelDevice {
    name: InterfaceName,
    /// The last settings of each peer, by key.
    set: BTreeMap<Key, PeerSettings>,
    key: Option<Key>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct PeerSettings {
    endpoint: Option<SocketAddr>,
    allowed: Vec<IpNet>,
    /// Seconds; 0 for none.
    keepalive: u16,
}

/// Changes in the set of peers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Difference {
    gone: Vec<Key>,
    /// Peers to set. The endpoint is included only if it changed, because the kernel tracks peers that move.
    put: Vec<(Key, PeerSettings)>,
}

fn difference(before: &BTreeMap<Key, PeerSettings>, wanted: &BTreeMap<Key, PeerSettings>) -> Difference {
    let gone = before.keys().filter(|key| !wanted.contains_key(*key)).copied().collect();
    let mut put: Vec<(Key, PeerSettings)> = Vec::new();
    for (key, set) in wanted {
        let known = before.get(key);
        if known != Some(set) {
            let is_same = known.is_some_and(|known| known.endpoint == set.endpoint);
            let endpoint = if is_same { None } else { set.endpoint };
            put.push((*key, PeerSettings { endpoint, ..set.clone() }));
        }
    }
    // An address that moves between peers belongs to the peer that is set last.
    put.sort_by_key(|(_, set)| set.allowed.len());
    Difference { gone, put }
}

fn wanted(peers: &[Peer]) -> BTreeMap<Key, PeerSettings> {
    let set = |peer: &Peer| PeerSettings {
        endpoint: peer.endpoint,
        allowed: peer.allowed_ips.clone(),
        keepalive: peer.keepalive.map_or(0, |every| u16::try_from(every.as_secs()).unwrap_or(u16::MAX)),
    };
    peers.iter().map(|peer| (peer.public_key.to_bytes(), set(peer))).collect()
}

impl KernelDevice {
    /// Creates the link; it stays down.
    ///
    /// # Errors
    /// `Unsupported` when the kernel has no WireGuard.
    pub fn make(tunnel: &Tunnel) -> io::Result<Self> {
        let name = name(&tunnel.link)?;
        let mut rtnl = Rtnl::open(&Netns::current()?)?;
        rtnl.send(Requests::new().add_wireguard(&tunnel.link, tunnel.mtu))?;
        Ok(Self { name, set: BTreeMap::new(), key: None })
    }

    /// Takes over the link that an earlier process has configured for `tunnel`.
    pub fn find(tunnel: &Tunnel) -> io::Result<Self> {
        let name = name(&tunnel.link)?;
        let device = Device::get(&name, Backend::Kernel)?;
        // All peers are set again, except for their endpoints: only the kernel knows that of a peer behind NAT.
        let endpoints: BTreeMap<Key, SocketAddr> = tunnel.peers.iter().map(|peer| (peer.key, peer.endpoint)).collect();
        let set = device.peers.iter().map(|peer| {
            let key = peer.config.public_key.0;
            let keepalive = peer.config.persistent_keepalive_interval.unwrap_or(0);
            (key, PeerSettings { endpoint: endpoints.get(&key).copied(), allowed: Vec::new(), keepalive })
        });
        Ok(Self { name, set: set.collect(), key: device.public_key.map(|key| key.0) })
    }

    /// Sets key, port and peers.
    pub fn configure(&mut self, tunnel: &Tunnel, config: &Config) -> io::Result<()> {
        let wanted = wanted(&config.peers);
        let difference = difference(&self.set, &wanted);
        let mut update = DeviceUpdate::new();
        if self.key != Some(tunnel.key) {
            let key = KernelKey(config.private_key.to_bytes());
            update = update.set_private_key(key).set_listen_port(tunnel.listen.port());
        }
        for gone in &difference.gone {
            update = update.remove_peer_by_key(&KernelKey(*gone));
        }
        for (key, set) in &difference.put {
            let mut peer = PeerConfigBuilder::new(&KernelKey(*key)).replace_allowed_ips();
            peer = peer.set_persistent_keepalive_interval(set.keepalive);
            if let Some(endpoint) = set.endpoint {
                peer = peer.set_endpoint(endpoint);
            }
            for net in &set.allowed {
                peer = peer.add_allowed_ip(net.addr(), net.prefix_len());
            }
            update = update.add_peer(peer);
        }
        update.apply(&self.name, Backend::Kernel)?;
        self.set = wanted;
        self.key = Some(tunnel.key);
        Ok(())
    }

    pub fn status(&self, key: Key) -> io::Result<TunnelStatus> {
        let device = Device::get(&self.name, Backend::Kernel)?;
        let peers = device.peers.iter().map(|peer| TunnelPeerStatus {
            key: peer.config.public_key.0,
            endpoint: peer.config.endpoint,
            handshake_ms: peer.stats.last_handshake_time.and_then(|at| {
                let since = at.duration_since(UNIX_EPOCH).ok().filter(|since| !since.is_zero())?;
                u64::try_from(since.as_millis()).ok()
            }),
            received: peer.stats.rx_bytes,
            sent: peer.stats.tx_bytes,
        });
        Ok(TunnelStatus { path: TunnelPath::Kernel, key, peers: peers.collect() })
    }
}

fn name(link: &str) -> io::Result<InterfaceName> {
    link.parse().map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("{link}: {error:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(endpoint: &str, allowed: &[&str]) -> PeerSettings {
        PeerSettings {
            endpoint: Some(endpoint.parse().unwrap()),
            allowed: allowed.iter().map(|net| net.parse().unwrap()).collect(),
            keepalive: 0,
        }
    }

    #[test]
    fn a_peer_of_an_earlier_release_gets_its_keepalive_and_keeps_its_endpoint() {
        let before = set("192.0.2.1:1", &["10.0.0.1/32"]);
        let after = PeerSettings { keepalive: 25, ..before.clone() };
        let found = difference(&[([1; 32], before)].into(), &[([1; 32], after.clone())].into());
        assert_eq!(found.put, [([1; 32], PeerSettings { endpoint: None, ..after })]);
    }

    #[test]
    fn only_differences_are_sent_and_a_peer_that_moved_keeps_its_endpoint() {
        let before = BTreeMap::from([
            ([1; 32], set("192.0.2.1:1", &["10.0.0.1/32"])),
            ([2; 32], set("192.0.2.2:1", &["10.0.0.2/32"])),
            ([3; 32], set("192.0.2.3:1", &[])),
            ([4; 32], set("192.0.2.4:1", &[])),
        ]);
        let mut after = before.clone();
        after.remove(&[4; 32]);
        after.insert([2; 32], set("192.0.2.9:1", &["10.0.0.2/32"]));
        after.insert([5; 32], set("192.0.2.5:1", &[]));
        let found = difference(&before, &after);
        assert_eq!(found.gone, [[4; 32]]);
        let put = vec![([5; 32], set("192.0.2.5:1", &[])), ([2; 32], set("192.0.2.9:1", &["10.0.0.2/32"]))];
        assert_eq!(found.put, put);
        assert_eq!(difference(&before, &before), Difference::default());
    }

    #[test]
    fn an_address_moves_from_the_former_key_to_the_next_in_one_step() {
        let before =
            BTreeMap::from([([1; 32], set("192.0.2.1:1", &[])), ([2; 32], set("192.0.2.1:1", &["10.0.0.1/32"]))]);
        let after =
            BTreeMap::from([([1; 32], set("192.0.2.1:1", &["10.0.0.1/32"])), ([2; 32], set("192.0.2.1:1", &[]))]);
        let keys: Vec<u8> = difference(&before, &after).put.iter().map(|(key, _)| key[0]).collect();
        assert_eq!(keys, [2, 1], "the peer that loses the address comes first");
        assert!(difference(&before, &after).put.iter().all(|(_, set)| set.endpoint.is_none()));
    }
}
