//! Checks the paths to other nodes for `skep doctor`: echo requests inside and outside the tunnel.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use skep_proto::model::doctor::Check;
use skep_proto::model::view::{FULL_MESH, Peer};

use crate::config::{Underlay, node_addresses};
use crate::doctor::{Echo, EchoRequests, Ipv6Path, Link, PeerProbe, echo, judge_pair};
use crate::error::{NetworkError, Step};
use crate::kernel::Inner;
use crate::plan;
use crate::plan::encryption::{tunnel_mtu, tunnel_underlay};
use crate::tunnel::{TunnelPeerStatus, TunnelStatus};

/// Number of small and full-size packets to each node.
const SMALL: u16 = 5;
const FULL: u16 = 3;
/// Size of a small packet in bytes, as sent by ping.
pub(super) const PING: u32 = 84;

impl Inner {
    /// Checks the paths to these nodes, each given with its name. Blocks for up to two seconds.
    pub(crate) fn examine_paths(
        &self,
        peers: &[(Peer, String)],
        tunnel: Option<&TunnelStatus>,
    ) -> Result<Vec<Check>, NetworkError> {
        let (own, all, announced, infra) = {
            let state = self.state();
            let announced = state.identity.node.and_then(|node| state.view.peers.get(&node));
            let announced = announced.map(|peer| Underlay::of(&peer.data_path)).unwrap_or_default();
            (
                state.identity.underlay(),
                plan::peers::underlays(&state.view, state.identity.node),
                announced,
                state.infra,
            )
        };
        let mtu = self.mtu();
        let full = tunnel_mtu(tunnel_underlay(own, &all, mtu));
        let mut asks = Vec::new();
        let mut targets = Vec::new();
        let mut checks = Vec::new();
        for (peer, name) in peers {
            let there = Underlay::of(&peer.data_path);
            let Some(addresses) = node_addresses(infra, peer.index) else { continue };
            // Another check reports nodes without a common IP version.
            let Some(underlay) = own.reaches(&there) else { continue };
            // Both nodes announce an IPv6 address, although the tunnel uses IPv4.
            let is_routed = |address: &Ipv6Addr| !address.is_unicast_link_local();
            let ipv6_path = there
                .v6
                .filter(|v6| underlay.is_ipv4() && announced.v6.as_ref().is_some_and(is_routed) && is_routed(v6));
            let ipv6_path = ipv6_path.map(IpAddr::V6);
            let inside = IpAddr::V4(addresses.wireguard);
            let mut ask = |to, size, count| {
                asks.push(EchoRequests { to, size, count });
                asks.len() - 1
            };
            let first = [
                ask(inside, PING, SMALL),
                ask(inside, full, FULL),
                ask(underlay, PING, FULL),
                ask(underlay, mtu, FULL),
            ];
            let ipv6_path = ipv6_path.map(|to| (to, [ask(to, PING, FULL), ask(to, mtu, FULL)]));
            targets.push((peer, name, underlay, first, ipv6_path));
        }
        let echoes = echo::echo(&self.netns, rand::random(), &asks).step("send echo requests")?;
        let echo = |at: usize| -> Echo { echoes[at].clone() };
        let in_use = asks.iter().zip(&echoes).any(|(ask, echo)| ask.to.is_ipv6() && !echo.is_silent());
        for (peer, name, underlay, first, ipv6_path) in targets {
            let ipv6_path = ipv6_path.map(|(address, both)| {
                let [small, full] = both.map(echo);
                Ipv6Path { address, small, full, in_use }
            });
            let [tunnel_small, tunnel_full, outside, outside_full] = first.map(echo);
            checks.extend(judge_pair(&PeerProbe {
                peer: name.clone(),
                underlay,
                endpoint: peer.wireguard.as_ref().map(|own| SocketAddr::new(underlay, own.port)),
                link: link(peer, tunnel),
                is_kept_alive: tunnel.is_some_and(|tunnel| tunnel.peers.len() <= FULL_MESH),
                mtu,
                tunnel_mtu: full,
                lowered_mtu: self.paths.lock().mtu(peer.node),
                tunnel: tunnel_small,
                tunnel_full,
                outside,
                outside_full,
                ipv6_path,
            }));
        }
        Ok(checks)
    }
}

/// State of the other node on this node's WireGuard link.
pub(super) fn link(peer: &Peer, tunnel: Option<&TunnelStatus>) -> Option<Link> {
    let own = peer.wireguard.as_ref()?;
    let is_theirs = |status: &&TunnelPeerStatus| own.key == status.key || own.next == Some(status.key);
    let known = tunnel.into_iter().flat_map(|tunnel| &tunnel.peers).filter(is_theirs);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // If the node has two keys, the one with the latest handshake.
    known.max_by_key(|status| status.handshake_ms).map(|status| Link {
        last_source: status.endpoint,
        handshake: status.handshake_ms.map(|at| now.saturating_sub(Duration::from_millis(at))),
        received: status.received,
        sent: status.sent,
    })
}
