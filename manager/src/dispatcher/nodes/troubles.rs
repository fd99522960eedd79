//! Problems with the sessions of nodes, which only their manager sees: a link that flaps or is cut, and hosts that are
//! refused. Pure.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::time::Duration;

use skep_proto::model::NodeId;
use skep_proto::model::doctor::Check;
use skep_proto::model::version::{OLDEST_RELEASE, Outdated};
use tokio::time::Instant;

/// So many lost sessions are a link that flaps.
const FLAPS: usize = 3;
/// How long a refused host is reported after its last attempt; longer than an agent's pause between two.
const REFUSAL_MEMORY: Duration = Duration::from_secs(30);
/// Refused hosts that are remembered.
const MAX_REFUSED: usize = 1024;
/// A connection also takes a detour when one packet is lost. Within this time it returns to the direct way.
const DETOUR_SHOWN_AFTER: Duration = Duration::from_secs(20);

/// Why a host with a valid certificate gets no session. The text is for its operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "the managers do not know this node, as after the restore of a backup from before it joined: run `skep swarm \
         leave --force` here, then join again"
    )]
    Unknown,
    #[error(
        "this node has followed a later history of the cluster than the managers have, as after the return of an old \
         disk. To continue with the managers' state, check the clock of one and run `skep swarm init \
         --force-new-cluster` there"
    )]
    Ahead,
    #[error("{}", Outdated)]
    Outdated,
}

#[derive(Debug)]
pub struct Troubles {
    /// How long a lost session counts.
    memory: Duration,
    /// The daemon of each node, and when it had to connect again.
    sessions: HashMap<NodeId, (u64, Vec<Instant>)>,
    refused: BTreeMap<NodeId, RefusedHost>,
}

/// The last attempt of a host that was refused.
#[derive(Debug)]
struct RefusedHost {
    why: Refusal,
    address: IpAddr,
    at: Instant,
}

impl Troubles {
    pub fn new(memory: Duration) -> Self {
        Self { memory, sessions: HashMap::new(), refused: BTreeMap::new() }
    }

    /// A session has begun. That of a new daemon is no fault of the link.
    pub fn connected(&mut self, node: NodeId, instance: u64, now: Instant) {
        self.refused.remove(&node);
        match self.sessions.get_mut(&node).filter(|(known, _)| *known == instance) {
            Some((_, again)) => {
                again.drain(..again.len().saturating_sub(FLAPS - 1));
                again.push(now);
            }
            None => drop(self.sessions.insert(node, (instance, Vec::new()))),
        }
    }

    pub fn refuse(&mut self, node: NodeId, why: Refusal, address: IpAddr, now: Instant) {
        if self.refused.len() < MAX_REFUSED || self.refused.contains_key(&node) {
            self.refused.insert(node, RefusedHost { why, address, at: now });
        }
    }

    pub fn forget(&mut self, node: NodeId) {
        self.sessions.remove(&node);
    }

    pub fn prune(&mut self, now: Instant) {
        self.refused.retain(|_, host| now < host.at + REFUSAL_MEMORY);
    }

    /// `detour` is the start of the node's session, if that takes one.
    pub fn of_link(&self, node: NodeId, detour: Option<Instant>, now: Instant) -> Option<Check> {
        if detour.is_some_and(|since| now >= since + DETOUR_SHOWN_AFTER) {
            let seen = "it cannot reach its manager's port, and takes a detour through another manager or the tunnel";
            return Some(Check::warning("link", seen, "check the firewalls and routes for TCP port 2377"));
        }
        let (_, again) = self.sessions.get(&node)?;
        let seen = || format!("its session was lost {FLAPS} times within {} s", self.memory.as_secs());
        (again.iter().filter(|at| now < **at + self.memory).count() >= FLAPS).then(|| {
            Check::warning("link", seen(), "check the network between it and the managers for loss and outages")
        })
    }

    /// For the record of the manager's own node: a refused host may have none.
    pub fn of_refused(&self, now: Instant) -> Vec<Check> {
        let check = |kind: Refusal| {
            let hosts = self.refused.values().filter(|host| host.why == kind && now < host.at + REFUSAL_MEMORY);
            let mut hosts = hosts.map(|host| host.address);
            let first = hosts.next()?;
            let others = hosts.count();
            let who = if others == 0 { format!("the host at {first}") } else { format!("{first} and {others} more") };
            Some(match kind {
                Refusal::Unknown => Check::failed(
                    "membership",
                    format!("it refuses {who}, which joined after the backup that was restored and may run tasks"),
                    "there, run `skep swarm leave --force`, then join again",
                ),
                Refusal::Ahead => Check::failed(
                    "history",
                    format!(
                        "it refuses {who}, which has followed a later history of the cluster than the managers have"
                    ),
                    "to continue with the managers' state, check the clock of one and run `skep swarm init \
                     --force-new-cluster` there",
                ),
                Refusal::Outdated => Check::failed(
                    "release",
                    format!("it refuses {who}, for running a release before {OLDEST_RELEASE}"),
                    "run `skep cluster upgrade`, or replace the programs there and restart the daemon",
                ),
            })
        };
        [Refusal::Unknown, Refusal::Ahead, Refusal::Outdated].into_iter().filter_map(check).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_flaps_while_one_daemon_has_lost_three_recent_sessions() {
        let start = Instant::now();
        let node = NodeId(1);
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut troubles = Troubles::new(Duration::from_secs(150));
        let flaps = [(1, 0), (2, 1), (3, 2), (3, 10), (3, 70), (3, 130)].map(|(instance, second)| {
            troubles.connected(node, instance, at(second));
            troubles.of_link(node, None, at(second)).is_some()
        });
        assert_eq!(flaps, [false, false, false, false, false, true]);
        assert_eq!(troubles.of_link(node, None, at(160)), None);
    }
}
