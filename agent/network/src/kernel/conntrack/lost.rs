//! Ends the connections to tasks whose node has died or rebooted.
//!
//! The task of a dead node stays in the view and looks like one that drains, because its node never reports its end.
//! Its connections would hang, and a UDP client that keeps sending would never reach another task. The node is asked
//! directly: one that only the managers have lost still serves the connections that it has.
//!
//! A node that reboots quickly answers again before anybody asks, and its tasks restart with the same addresses. Only
//! the number of its boot shows that their connections are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use skep_io::backoff::Backoff;
use skep_proto::model::view::{NetworkView, Peer};
use skep_proto::model::{NodeId, TaskId};

use super::cleanup::CleanupRequest;
use super::reset::Sockets;
use crate::config::{Underlay, node_addresses};
use crate::doctor::{EchoRequests, echo};
use crate::error::{NetworkError, Step};
use crate::kernel::{Inner, blocking};
use crate::plan::change::ViewChange;
use crate::plan::released_addresses::{self, TaskAddresses};

/// Most tasks that drain are gone before the first check. The pause doubles after each one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// Number and size in bytes of the echo requests to one address.
const REQUESTS: u16 = 3;
const SIZE: u32 = 84;

impl Inner {
    /// Watches the tasks on other nodes that no longer serve, until they are gone or serve again.
    pub(crate) fn watch_withdrawn(self: &Arc<Self>, change: &ViewChange<'_>) {
        let own = self.state().identity.node;
        let pairs = change.endpoints.iter().filter_map(|(old, new)| old.zip(*new));
        let withdrawn = pairs.filter(|(old, new)| old.serving && !new.serving && Some(new.node) != own);
        let tasks: Vec<TaskId> = withdrawn.map(|(_, new)| new.task).collect();
        if !tasks.is_empty() {
            skep_io::task::spawn(watch(Arc::downgrade(self), tasks));
        }
    }

    /// Aborts the connections to the tasks that the view `before` had on nodes which have booted since.
    pub(crate) fn abort_rebooted(self: &Arc<Self>, before: &NetworkView, change: &ViewChange<'_>) {
        let inner = self.clone();
        let dead = released_addresses::rebooted(before, change, self.state().identity.node);
        if !dead.is_empty() {
            skep_io::task::spawn(async move { inner.abort_connections(&dead).await });
        }
    }

    async fn abort_connections(self: &Arc<Self>, dead: &TaskAddresses) {
        if let Err(error) = self.abort_in_sandboxes(dead).await {
            tracing::warn!(error = skep_proto::chain(&error), "connections to dead tasks stay until their next packet");
        }
    }

    /// Tries all sandboxes, and returns the first error.
    async fn abort_in_sandboxes(self: &Arc<Self>, dead: &TaskAddresses) -> Result<(), NetworkError> {
        let mut result = Ok(());
        let step = "abort connections to dead tasks";
        for (id, cell) in self.live.all() {
            let addresses = self.state().records.get(&id).map(|record| dead.on(&record.networks())).unwrap_or_default();
            if addresses.is_empty() {
                continue;
            }
            let Some(sockets) = cell.lock_owned().await.as_ref().map(|live| Sockets::open(&live.netns)) else {
                continue;
            };
            result = result.and(blocking(move || sockets.and_then(|all| all.abort(&addresses)).step(step)).await);
        }
        result
    }

    /// Those that answer neither through the tunnel nor, in a second round, through it or outside it.
    /// Without `may_connect`, a node that has never had a handshake is not asked.
    pub(crate) async fn dead_nodes(
        self: &Arc<Self>,
        view: &NetworkView,
        nodes: BTreeSet<NodeId>,
        may_connect: bool,
    ) -> Result<BTreeSet<NodeId>, NetworkError> {
        let mut peers: Vec<&Peer> = nodes.iter().filter_map(|node| view.peers.get(node)).collect();
        if !may_connect && view.networks.values().all(|network| network.encrypted) {
            // Without a handshake there are no connections, and a request would start one.
            let status = self.netd.tunnel().await.step("read the state of the WireGuard link")?;
            let known = status.iter().flat_map(|status| &status.peers).filter(|peer| peer.handshake_ms.is_some());
            let keys: BTreeSet<_> = known.map(|peer| peer.key).collect();
            peers.retain(|peer| peer.wireguard.as_ref().is_some_and(|own| keys.contains(&own.key)));
        }
        let (own, infra) = {
            let state = self.state();
            (state.identity.underlay(), state.infra)
        };
        let addresses = |peer: &Peer| -> Vec<IpAddr> {
            let inside = node_addresses(infra, peer.index).map(|addresses| IpAddr::V4(addresses.wireguard));
            inside.into_iter().chain(own.reaches(&Underlay::of(&peer.data_path))).collect()
        };
        let mut silent: BTreeMap<NodeId, Vec<IpAddr>> = peers.iter().map(|peer| (peer.node, addresses(peer))).collect();
        for paths in [1, 2] {
            if silent.is_empty() {
                break;
            }
            let all = silent.values().flat_map(|addresses| addresses.iter().take(paths));
            let asks: Vec<EchoRequests> = all.map(|to| EchoRequests { to: *to, size: SIZE, count: REQUESTS }).collect();
            let inner = self.clone();
            let answered = blocking(move || {
                let echoes = echo::echo(&inner.netns, rand::random(), &asks).step("send echo requests")?;
                let answered = asks.iter().zip(echoes).filter(|(_, echo)| !echo.is_silent());
                Ok::<_, NetworkError>(answered.map(|(ask, _)| ask.to).collect::<BTreeSet<_>>())
            });
            let answered = answered.await?;
            silent.retain(|_, addresses| !addresses.iter().any(|address| answered.contains(address)));
        }
        Ok(silent.into_keys().collect())
    }
}

async fn watch(inner: Weak<Inner>, mut tasks: Vec<TaskId>) {
    let mut backoff = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
    while !tasks.is_empty() {
        tokio::time::sleep(backoff.next_pause()).await;
        let Some(inner) = inner.upgrade() else { return };
        let view = inner.state().view.clone();
        let withdrawn: Vec<_> =
            tasks.iter().filter_map(|id| view.endpoints.get(id)).filter(|one| !one.serving).collect();
        if withdrawn.is_empty() {
            return;
        }
        let dead = inner.dead_nodes(&view, withdrawn.iter().map(|endpoint| endpoint.node).collect(), false).await;
        let dead = dead.inspect_err(|error| tracing::debug!(%error, "cannot check the nodes of withdrawn tasks"));
        let dead = dead.unwrap_or_default();
        let (lost, alive): (Vec<_>, Vec<_>) = withdrawn.into_iter().partition(|endpoint| dead.contains(&endpoint.node));
        let gone = released_addresses::addresses_of(lost.iter());
        let taken_over = released_addresses::serving(&inner.state().view, &[&gone]);
        inner.abort_connections(&gone.clone().without(&taken_over)).await;
        inner.delete_connections_later(CleanupRequest { gone, ..CleanupRequest::default() }, Default::default());
        tasks = alive.iter().map(|endpoint| endpoint.task).collect();
    }
}
