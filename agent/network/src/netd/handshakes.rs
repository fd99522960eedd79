//! With which peers a node starts a handshake before it has traffic for them. Pure.
//!
//! A peer may have a session that this node has lost: with its former key or process, or from before the peer was
//! removed here. Its packets would be dropped until the next handshake. Any other new peer only saves a round trip,
//! which a large cluster would pay for with handshakes between nodes that never talk.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use skep_proto::model::view::FULL_MESH;

use crate::tunnel::{Key, TunnelPeer};

/// WireGuard's `Reject-After-Time`.
const SESSION_LIFETIME: Duration = Duration::from_secs(180);

#[derive(Debug, Default)]
pub struct Handshakes {
    /// When former peers were removed.
    removed: BTreeMap<Key, Instant>,
}

impl Handshakes {
    /// The addresses of those among `peers` that need one. `before` is `None` for a new link or key.
    pub fn due(&mut self, before: Option<&[TunnelPeer]>, peers: &[TunnelPeer], now: Instant) -> Vec<Ipv4Addr> {
        let keys = |peers: &[TunnelPeer]| peers.iter().map(|peer| peer.key).collect::<BTreeSet<_>>();
        let known = keys(before.unwrap_or_default());
        self.removed.retain(|_, at| now < *at + SESSION_LIFETIME);
        self.removed.extend(known.difference(&keys(peers)).map(|key| (*key, now)));
        let are_all_due = before.is_none() || peers.len() < FULL_MESH;
        let new = peers.iter().filter(|peer| !known.contains(&peer.key));
        new.filter(|peer| self.removed.remove(&peer.key).is_some() || are_all_due).map(|peer| peer.address).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn among_many_peers_only_those_that_may_have_a_stale_session_get_a_handshake() {
        let peer = |last| TunnelPeer {
            key: [last; 32],
            next: None,
            endpoint: SocketAddr::from(([192, 0, 2, last], 51820)),
            address: Ipv4Addr::new(100, 127, 192, last),
        };
        let all: Vec<_> = (0..200).map(peer).collect();
        let start = Instant::now();
        let mut handshakes = Handshakes::default();
        let mut due = |before: Option<usize>, now: usize, seconds| {
            let at = start + Duration::from_secs(seconds);
            handshakes.due(before.map(|count| &all[..count]), &all[..now], at).len()
        };
        assert_eq!([due(None, 2, 0), due(Some(2), 10, 0)], [2, 8], "few peers");
        assert_eq!([due(Some(10), 190, 0), due(None, 190, 0)], [0, 190], "new nodes; a new key");
        assert_eq!([due(Some(190), 180, 0), due(Some(180), 185, 179), due(Some(185), 200, 180)], [0, 5, 0]);
    }
}
