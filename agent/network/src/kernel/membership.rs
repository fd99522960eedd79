//! Entering and leaving a cluster. Sandboxes and local bridges stay.

use std::net::IpAddr;
use std::sync::Arc;

use skep_proto::model::view::NetworkView;

use super::state::LastKnownCluster;
use super::{Inner, NodeNetwork, blocking};
use crate::config::NodeIdentity;
use crate::error::{NetworkError, Step};
use crate::netlink::Rtnl;

impl NodeNetwork {
    /// Underlay addresses that this node announces to the other nodes: its data path, and the first IPv6 address of the
    /// same link. The other nodes use them to recognise a client of theirs as a node.
    pub fn announced(&self) -> Result<Vec<IpAddr>, NetworkError> {
        let mut announced = self.inner.state().identity.data_path.clone();
        let mut node = Rtnl::open(&self.inner.netns).step("open rtnetlink")?;
        let all = node.addresses().step("read addresses")?;
        let link = all.iter().find(|(_, net)| announced.contains(&net.addr())).map(|(link, _)| *link);
        let of_link = all.iter().filter(|(index, net)| Some(*index) == link && net.addr().is_ipv6());
        if !announced.iter().any(IpAddr::is_ipv6) {
            announced.extend(of_link.map(|(_, net)| net.addr()).next());
        }
        Ok(announced)
    }

    /// Disconnects the WireGuard link from its peers, or connects it again. A host with a copy of a node's disk has that
    /// node's key, and each of its handshakes would take a tunnel away from the original.
    ///
    /// # Errors
    /// When the link cannot be changed; the call can be repeated.
    pub async fn suspend_tunnel(&self, is_suspended: bool) -> Result<(), NetworkError> {
        let _one = self.inner.applying.lock().await;
        let (index, view) = {
            let mut state = self.inner.state();
            state.is_tunnel_suspended = is_suspended;
            (state.last_known.index, state.view.clone())
        };
        match index {
            Some(index) => self.inner.sync_tunnel(index, &view).await,
            None => Ok(()),
        }
    }
}

impl Inner {
    pub(super) async fn enter(self: Arc<Self>, identity: NodeIdentity) -> Result<(), NetworkError> {
        let _one = self.applying.lock().await;
        let (before, underlay) = {
            let mut state = self.state();
            // Nothing was stored for a node outside a cluster.
            let underlay = state.last_known.underlay;
            (std::mem::replace(&mut state.identity, identity.clone()), underlay)
        };
        let other_cluster = before.node.is_some_and(|node| identity.node != Some(node));
        let moved = underlay.preferred().is_some() && underlay != identity.underlay();
        if !other_cluster && !moved {
            return Ok(());
        }
        let forgotten = match other_cluster {
            true => self.apply_full(LastKnownCluster::default(), Arc::default()).await,
            false => Ok(()),
        };
        let inner = self.clone();
        let moved = blocking(move || inner.move_plain_links()).await;
        let (index, view) = {
            let state = self.state();
            (state.last_known.index, state.view.clone())
        };
        // Only with a view: without one the link would lose its peers.
        let tunnel = match index {
            Some(index) if !view.peers.is_empty() => self.sync_tunnel(index, &view).await,
            _ => Ok(()),
        };
        self.note_failure(forgotten.and(moved).and(tunnel))
    }

    pub(super) async fn leave(self: Arc<Self>) -> Result<(), NetworkError> {
        let _one = self.applying.lock().await;
        {
            let mut state = self.state();
            state.is_tunnel_suspended = false;
            if state.identity.node.take().is_none() && state.last_known == LastKnownCluster::default() {
                return Ok(());
            }
        }
        self.apply_full(LastKnownCluster::default(), Arc::new(NetworkView::default())).await
    }

    /// Unencrypted VXLAN links use a source address that no longer belongs to this node, and change to the new one.
    /// Encrypted links use the WireGuard address, which stays; WireGuard's own listening address changes with the next
    /// view.
    fn move_plain_links(&self) -> Result<(), NetworkError> {
        let (local, last_known) = {
            let mut state = self.state();
            state.last_known.underlay = state.identity.underlay();
            (state.identity.underlay().preferred(), state.last_known.clone())
        };
        let mut result = last_known.write(&self.config.state_dir.join("node.record"));
        result = result.and(self.sync_node());
        let Some(local) = local else { return result };
        for (_, cell) in self.switches.all() {
            if let Some(switch) = cell.lock().as_mut() {
                result = result.and(switch.set_source(local));
            }
        }
        result
    }
}
