//! Sends full-size packets through a few tunnels now and then, and lowers the MTU towards a peer that loses them.
//!
//! The MTU is that of a route to the peer's address in the tunnel. The kernel then reports it to senders that forbid
//! fragments, and fragments for the others inside the tunnel, where no router sees it. Links keep their MTU, because
//! they would drop the larger packets of other nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use skep_proto::model::NodeId;
use skep_proto::model::node::NodeProblem;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::NETD_TIMEOUT;
use super::ping::{PING, link};
use crate::config::node_addresses;
use crate::doctor::echo::{EchoRequests, echo};
use crate::doctor::paths::{Probe, smaller_sizes};
use crate::error::{NetworkError, Step};
use crate::kernel::node::MAIN_TABLE;
use crate::kernel::{Inner, NodeNetwork, blocking};
use crate::netlink::{Requests, Rtnl, Via};

const ROUND: Duration = Duration::from_secs(10);
/// Until a failed probe is repeated.
const RECHECK: Duration = Duration::from_secs(4);

impl NodeNetwork {
    /// Keeps `found` up to date until `stop`.
    pub async fn probe_paths(self, found: watch::Sender<Vec<NodeProblem>>, stop: CancellationToken) {
        let rounds = async {
            let mut next_round = Instant::now() + RECHECK;
            loop {
                let has_suspects = !self.inner.paths.lock().suspects().is_empty();
                tokio::time::sleep_until(if has_suspects { Instant::now() + RECHECK } else { next_round }).await;
                let is_round = Instant::now() >= next_round;
                if is_round {
                    next_round = Instant::now() + ROUND;
                }
                match self.probe_peers(is_round).await {
                    Ok(problems) if problems == *found.borrow() => {}
                    Ok(problems) => _ = found.send_replace(problems),
                    Err(error) => tracing::warn!(error = skep_proto::chain(&error), "cannot probe the tunnels"),
                }
            }
        };
        stop.run_until_cancelled(rounds).await;
    }

    /// Probes the peers whose last probe failed, and with `is_round` the next ones in turn.
    pub async fn probe_peers(&self, is_round: bool) -> Result<Vec<NodeProblem>, NetworkError> {
        let (view, infra) = {
            let state = self.inner.state();
            (state.view.clone(), state.infra)
        };
        let due = self.inner.due_peers(is_round);
        for peer in due.iter().filter_map(|id| view.peers.get(id)) {
            let Some(addresses) = node_addresses(infra, peer.index) else { continue };
            let inner = self.inner.clone();
            let node = peer.node;
            let to = IpAddr::V4(addresses.wireguard);
            if !blocking(move || inner.probe_peer(node, to)).await? {
                // The tunnel of a `skep net` that hangs carries nothing either.
                let tunnel = timeout(NETD_TIMEOUT, self.tunnel()).await.ok().and_then(Result::ok).flatten();
                let received = link(peer, tunnel.as_ref()).map_or(0, |link| link.received);
                self.inner.paths.lock().record(node, Probe::Lost { received }, Instant::now());
            }
        }
        let silent = self.inner.paths.lock().silent();
        if silent != *self.inner.silent_peers.borrow() {
            self.inner.silent_peers.send_replace(silent);
        }
        Ok(self.inner.paths.lock().problems(self.inner.config.wireguard_port))
    }
}

impl Inner {
    fn due_peers(&self, is_round: bool) -> BTreeSet<NodeId> {
        let state = self.state();
        let Some(own) = state.identity.node else { return BTreeSet::new() };
        let mut peers = BTreeSet::new();
        // A host without WireGuard works with unencrypted networks.
        if is_round && state.tunnel_failure.is_none() {
            peers.extend(
                state
                    .view
                    .peers
                    .values()
                    .filter(|peer| peer.node != own && peer.wireguard.is_some())
                    .map(|peer| peer.node),
            );
        }
        drop(state);
        let mut paths = self.paths.lock();
        let round = if is_round { paths.next_round(own, &peers) } else { BTreeSet::new() };
        &round | &paths.suspects()
    }

    /// Finds the size of packets that come back, and sets the route. `false` if none does.
    fn probe_peer(&self, node: NodeId, to: IpAddr) -> Result<bool, NetworkError> {
        let mut rtnl = Rtnl::open(&self.netns).step("open rtnetlink")?;
        let Some(link) = rtnl.link(&self.config.names().wireguard()).step("read a link")? else { return Ok(false) };
        let mut size = self.largest_echo(to, [PING, link.mtu], 1)?;
        if size == Some(PING) {
            size = self.largest_echo(to, [link.mtu].into_iter().chain(smaller_sizes(link.mtu)), 3)?;
        }
        let Some(size) = size else { return Ok(false) };
        let probe = if size == link.mtu { Probe::Full } else { Probe::Narrow(size) };
        let mut paths = self.paths.lock();
        paths.record(node, probe, Instant::now());
        let mut requests = Requests::new();
        match paths.mtu(node) {
            Some(mtu) => requests.replace_route_with_mtu(to.into(), Via::Link(link.index), MAIN_TABLE, mtu),
            // Also one of an earlier daemon.
            None if probe == Probe::Full => requests.delete_route(to, Via::Link(link.index), MAIN_TABLE),
            None => return Ok(true),
        };
        rtnl.send(&requests).step("set the MTU towards a node")?;
        Ok(true)
    }

    fn largest_echo(
        &self,
        to: IpAddr,
        sizes: impl IntoIterator<Item = u32>,
        count: u16,
    ) -> Result<Option<u32>, NetworkError> {
        let asks: Vec<_> = sizes.into_iter().map(|size| EchoRequests { to, size, count }).collect();
        let echoes = echo(&self.netns, rand::random(), &asks).step("send echo requests")?;
        Ok(asks.iter().zip(echoes).filter(|(_, echo)| !echo.is_silent()).map(|(ask, _)| ask.size).max())
    }
}
