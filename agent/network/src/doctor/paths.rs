//! What the regular probes know about the tunnels to other nodes, and whose turn it is. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use skep_proto::model::NodeId;
use skep_proto::model::doctor::{PATH_MTU, TUNNEL};
use skep_proto::model::node::NodeProblem;
use tokio::time::Instant;

/// Peers in one round. As many again are probed because their last probe failed.
const PER_ROUND: usize = 3;
/// WireGuard acknowledges data within 10 s, so a peer that only ignores echo requests is not silent for this long.
const SILENCE: Duration = Duration::from_secs(14);
/// Peers in a report.
const MAX_NAMED: usize = 32;

/// The result of probing one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    Full,
    /// Packets of up to this size came back.
    Narrow(u32),
    /// None came back. With the bytes that WireGuard has ever received from it.
    Lost {
        received: u64,
    },
}

#[derive(Debug, Default)]
pub struct Paths {
    /// The last peer of the last round.
    cursor: Option<NodeId>,
    suspects: BTreeMap<NodeId, Suspect>,
    lowered: BTreeMap<NodeId, u32>,
}

/// A peer whose probes have had the same bad result.
#[derive(Debug)]
struct Suspect {
    probe: Probe,
    first: Instant,
    last: Instant,
}

impl Paths {
    /// The next peers in turn. Each node begins after itself, so that all are probed equally often.
    pub fn next_round(&mut self, own: NodeId, peers: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        self.suspects.retain(|peer, _| peers.contains(peer));
        self.lowered.retain(|peer, _| peers.contains(peer));
        let later = peers.range((Bound::Excluded(self.cursor.unwrap_or(own)), Bound::Unbounded));
        later.chain(peers).take(PER_ROUND).copied().inspect(|peer| self.cursor = Some(*peer)).collect()
    }

    /// The suspects that have waited longest.
    pub fn suspects(&self) -> BTreeSet<NodeId> {
        let mut all: Vec<_> = self.suspects.iter().map(|(peer, suspect)| (suspect.last, *peer)).collect();
        all.sort_unstable();
        all.into_iter().take(PER_ROUND).map(|(_, peer)| peer).collect()
    }

    /// The peers whose last probe was lost.
    pub fn silent(&self) -> BTreeSet<NodeId> {
        let lost = self.suspects.iter().filter(|(_, suspect)| matches!(suspect.probe, Probe::Lost { .. }));
        lost.map(|(peer, _)| *peer).collect()
    }

    pub fn record(&mut self, peer: NodeId, probe: Probe, now: Instant) {
        let same = self.suspects.remove(&peer).filter(|suspect| suspect.probe == probe);
        match probe {
            Probe::Full => _ = self.lowered.remove(&peer),
            // Random loss does not end at the same size twice.
            Probe::Narrow(mtu) if same.is_some() || self.mtu(peer) == Some(mtu) => _ = self.lowered.insert(peer, mtu),
            Probe::Narrow(_) | Probe::Lost { .. } => {
                self.suspects.insert(peer, Suspect { probe, first: same.map_or(now, |same| same.first), last: now });
            }
        }
    }

    pub fn mtu(&self, peer: NodeId) -> Option<u32> {
        self.lowered.get(&peer).copied()
    }

    /// `port` is that of this node's tunnels.
    pub fn problems(&self, port: u16) -> Vec<NodeProblem> {
        let closed = self.suspects.iter().filter(|(_, suspect)| suspect.last - suspect.first >= SILENCE);
        let closed = NodeProblem {
            check: TUNNEL.into(),
            failed: true,
            seen: "no packet comes back".into(),
            advice: format!("let UDP {port} pass between these nodes, both ways, also in the provider's firewall"),
            peers: closed.map(|(peer, _)| *peer).take(MAX_NAMED).collect(),
        };
        let narrow = self.lowered.values().min().map(|mtu| NodeProblem {
            check: PATH_MTU.into(),
            failed: false,
            seen: format!("full-size packets are lost, so the tunnel is limited to {mtu} bytes"),
            advice: "lower the MTU of the nodes' links to what the path carries; only tunnels adapt by themselves"
                .into(),
            peers: self.lowered.keys().copied().take(MAX_NAMED).collect(),
        });
        narrow.into_iter().chain([closed]).filter(|problem| !problem.peers.is_empty()).collect()
    }
}

/// The sizes to try below `full`, in bytes. WireGuard pads to multiples of 16.
pub fn smaller_sizes(full: u32) -> impl Iterator<Item = u32> {
    [576, 1024].into_iter().chain((1152..=1440).step_by(16)).chain([2048, 4096, 8192]).filter(move |size| *size < full)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The problems after probes of one peer, ten seconds apart.
    fn after(probes: &[Probe]) -> Vec<String> {
        let mut paths = Paths::default();
        let start = Instant::now();
        for (probe, number) in probes.iter().zip(0..) {
            paths.record(NodeId(1), *probe, start + Duration::from_secs(10) * number);
        }
        paths.problems(51820).into_iter().map(|problem| problem.check).collect()
    }

    #[test]
    fn a_tunnel_is_closed_only_if_nothing_at_all_arrives() {
        let lost = |received| Probe::Lost { received };
        assert_eq!(after(&[lost(5); 3]), [TUNNEL]);
        for open in [&[lost(5); 2][..], &[5, 37, 69].map(lost), &[lost(5), lost(5), lost(5), Probe::Full]] {
            assert_eq!(after(open), [""; 0]);
        }
    }

    #[test]
    fn the_mtu_is_lowered_by_two_equal_results() {
        assert_eq!(after(&[1328, 1328].map(Probe::Narrow)), [PATH_MTU]);
        assert_eq!(after(&[1328, 1424, 1408].map(Probe::Narrow)), [""; 0]);
    }

    #[test]
    fn rounds_reach_each_of_a_thousand_dead_peers_and_stay_small() {
        let mut paths = Paths::default();
        let peers = (0..1000).map(NodeId).collect();
        let mut probed = BTreeSet::new();
        for _ in 0..334 {
            let round = &paths.next_round(NodeId(500), &peers) | &paths.suspects();
            assert!(round.len() <= 6);
            round.iter().for_each(|peer| paths.record(*peer, Probe::Lost { received: 0 }, Instant::now()));
            probed.extend(round);
        }
        assert_eq!(probed, peers);
    }
}
