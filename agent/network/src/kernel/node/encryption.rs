//! Encryption on this node: the WireGuard keys and link, and the VXLAN path of each network.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use skep_proto::model::NetworkId;
use skep_proto::model::node::WireGuard;
use skep_proto::model::view::{NetworkView, OverlayNetwork};

use crate::config::node_addresses;
use crate::error::{NetworkError, Step};
use crate::kernel::sandbox::LiveSandbox;
use crate::kernel::state::Record;
use crate::kernel::switch::Switch;
use crate::kernel::{Inner, NodeNetwork, blocking};
use crate::keys::{self, Keys};
use crate::netlink::{Requests, Rtnl};
use crate::plan::encryption;
use crate::plan::encryption::{Path, encrypted_path, plain_path, plain_port, plain_ports, tunnel};
use crate::spec::{LinkKind, SandboxLink};
use crate::tunnel::{Encryption, Key, TunnelStatus};

impl NodeNetwork {
    /// This node's WireGuard port and keys, which the managers send to the other nodes. The first call generates the
    /// key.
    pub fn wireguard(&self) -> Result<WireGuard, NetworkError> {
        let keys = self.inner.keys()?;
        Ok(WireGuard { port: self.inner.config.wireguard_port, key: keys.current, next: keys.next })
    }

    /// Generates the node's next key, unless there is one already. Until [`NodeNetwork::switch_key`] the key is only
    /// announced to the other nodes.
    pub fn begin_key_change(&self) -> Result<(), NetworkError> {
        self.inner.keys()?;
        let mut held = self.inner.keys.lock();
        held.as_mut().map_or(Ok(()), |keys| keys.begin().map(drop)).step("make a WireGuard key")
    }

    /// Switches to the next key if that is `key`; returns whether it did. All other nodes must know the key already.
    ///
    /// # Errors
    /// When the key cannot be written or the link refuses it. The next [`NodeNetwork::apply`] tries again.
    pub async fn switch_key(&self, key: Key) -> Result<bool, NetworkError> {
        let inner = self.inner.clone();
        let switch = async move {
            let _one = inner.applying.lock().await;
            inner.keys()?;
            let switched = inner.keys.lock().as_mut().map_or(Ok(false), |keys| keys.switch(key));
            if !switched.step("switch to the next WireGuard key")? {
                return Ok(false);
            }
            let (index, view) = {
                let state = inner.state();
                (state.last_known.index, state.view.clone())
            };
            if let Some(index) = index {
                let synced = inner.sync_tunnel(index, &view).await;
                inner.note_failure(synced)?;
            }
            Ok(true)
        };
        skep_io::task::spawn(switch).await.unwrap_or(Err(NetworkError::Stopped))
    }

    pub async fn encryption(&self) -> Encryption {
        let status: Option<TunnelStatus> = self.inner.netd.tunnel().await.ok().flatten();
        let state = self.inner.state();
        let plain = state.view.networks.values().filter(|network| !network.encrypted);
        Encryption {
            path: status.map(|status| status.path),
            failure: state.tunnel_failure.clone(),
            plain: plain.map(|network| network.name.clone()).collect(),
        }
    }

    /// This node's address on the WireGuard link, through which only nodes of the cluster reach it. `None` without a
    /// cluster.
    pub fn tunnel_address(&self) -> Option<Ipv4Addr> {
        self.inner.state().addresses().ok().map(|addresses| addresses.wireguard)
    }

    /// This node's address on the routing mesh, which tasks reach on one port. `None` without a cluster.
    pub fn mesh_address(&self) -> Option<Ipv4Addr> {
        self.inner.state().addresses().ok().map(|addresses| addresses.mesh)
    }

    /// The state of the WireGuard link; `None` when there is none.
    pub async fn tunnel(&self) -> io::Result<Option<TunnelStatus>> {
        self.inner.netd.tunnel().await
    }
}

impl Inner {
    fn keys(&self) -> Result<Keys, NetworkError> {
        let mut held = self.keys.lock();
        match held.as_ref() {
            Some(keys) => Ok(keys.clone()),
            None => {
                let keys = Keys::open(&self.config.key_dir()).step("open the node's WireGuard keys")?;
                Ok(held.insert(keys).clone())
            }
        }
    }

    pub(crate) fn forget_keys(&self) -> Result<(), NetworkError> {
        *self.keys.lock() = None;
        keys::forget(&self.config.key_dir()).step("remove the node's WireGuard keys")
    }

    /// Creates or updates the WireGuard link for a view. A host that cannot have one is not an error: unencrypted
    /// networks continue to work, and encrypted ones are refused with the reason.
    pub(crate) async fn sync_tunnel(&self, index: u16, view: &NetworkView) -> Result<(), NetworkError> {
        let key = self.keys()?.current;
        let (identity, infra) = {
            let state = self.state();
            (state.identity.clone(), state.infra)
        };
        let mtu = self.tunnel_underlay(self.mtu());
        let Some(mut wanted) = tunnel(&self.config, infra, &identity, view, index, mtu, key) else {
            return Err(NetworkError::RangeTooSmall { range: infra, index });
        };
        if self.state().is_tunnel_suspended {
            wanted.peers.clear();
        }
        let (failure, result) = match self.netd.put_tunnel(wanted).await {
            Ok(_) => (None, Ok(())),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => (Some(error.to_string()), Ok(())),
            Err(error) => (Some(error.to_string()), Err(error).step("have the WireGuard link created or changed")),
        };
        let mut state = self.state();
        if failure.is_some() && failure != state.tunnel_failure {
            tracing::error!(
                reason = failure,
                "this node has no WireGuard link: it cannot be reached on encrypted networks"
            );
        }
        state.tunnel_failure = failure;
        result
    }

    /// MTU in bytes that is available to WireGuard on the underlay, whose own MTU is `mtu`.
    fn tunnel_underlay(&self, mtu: u32) -> u32 {
        let state = self.state();
        encryption::tunnel_underlay(state.identity.underlay(), &state.last_known.peers, mtu)
    }

    /// The VXLAN path of the routing mesh. `mtu` is the underlay's, in bytes.
    pub(crate) fn mesh_path(&self, index: u16, mtu: u32) -> Result<Path, NetworkError> {
        let (mesh, infra) = {
            let state = self.state();
            (state.last_known.mesh, state.infra)
        };
        let path = if mesh.encrypted {
            let addresses = node_addresses(infra, index);
            let too_small = NetworkError::RangeTooSmall { range: infra, index };
            encrypted_path(&addresses.ok_or(too_small)?, self.tunnel_underlay(mtu))
        } else {
            plain_path(mesh.port, self.data_path()?, mtu)
        };
        Ok(path.with_max_mtu(mesh.mtu))
    }

    /// Source address of unencrypted VXLAN.
    fn data_path(&self) -> Result<IpAddr, NetworkError> {
        let underlay = self.state().identity.underlay().preferred();
        underlay.ok_or_else(|| NetworkError::Config { what: "no data path".into() })
    }

    pub(crate) fn path(&self, network: &OverlayNetwork) -> Result<Path, NetworkError> {
        let path = if network.encrypted {
            let state = self.state();
            if let Some(reason) = &state.tunnel_failure {
                return Err(NetworkError::NoEncryption { network: network.name.clone(), reason: reason.clone() });
            }
            let addresses = state.addresses()?;
            drop(state);
            encrypted_path(&addresses, self.tunnel_underlay(self.mtu()))
        } else {
            plain_path(plain_port(network, self.config.vxlan_port), self.data_path()?, self.mtu())
        };
        Ok(path.with_max_mtu(network.mtu))
    }

    /// The path of a network. Its UDP port is filtered before anything listens on it.
    pub(crate) fn open_path(&self, network: &OverlayNetwork) -> Result<Path, NetworkError> {
        let path = self.path(network)?;
        let is_new = !path.is_encrypted() && self.state().vxlan_ports.insert(path.port);
        if is_new {
            self.load_node_rules()?;
        }
        Ok(path)
    }

    /// Adds the VXLAN ports of a view to the filter, before the rules for the view are built.
    pub(crate) fn note_ports(&self, view: &NetworkView) {
        self.state().vxlan_ports.extend(plain_ports(view, self.config.vxlan_port));
    }

    /// Changes the path of a switch if the network needs another one.
    pub(crate) fn sync_path(&self, id: NetworkId, switch: &mut Switch, view: &NetworkView) -> Result<(), NetworkError> {
        match view.networks.get(&id) {
            Some(network) => {
                let temporary = self.config.names().temporary_vxlan(network.vni);
                switch.set_path(&self.netns, &temporary, network.vni, self.open_path(network)?)
            }
            None => Ok(()),
        }
    }

    /// Adjusts the MTU of a sandbox's links to the paths of its networks. The switch would silently drop larger
    /// packets.
    pub(crate) fn adjust_mtu(&self, there: &mut LiveSandbox, record: &Record) -> Result<(), NetworkError> {
        let view = self.state().view.clone();
        let overlay = |link: &SandboxLink| match &link.kind {
            LinkKind::Overlay(network) => view.networks.get(network),
            LinkKind::Bridge(_) | LinkKind::Shared(_) | LinkKind::Task => None,
        };
        let size = |network| self.path(network).ok().map(|path| path.mtu);
        let wanted: Vec<Option<u32>> = record.links.iter().map(|link| overlay(link).and_then(size)).collect();
        if there.sizes == wanted || wanted.iter().all(Option::is_none) {
            return Ok(());
        }
        let mut inside = Rtnl::open(&there.netns).step("open rtnetlink")?;
        let mut requests = Requests::new();
        for (link, mtu) in record.links.iter().zip(&wanted) {
            let found = inside.link(&link.name).step("read a link")?;
            if let (Some(found), Some(mtu)) = (found, mtu)
                && found.mtu != *mtu
            {
                requests.set_mtu(found.index, *mtu);
            }
        }
        inside.send(&requests).step("set the MTU of a sandbox's links")?;
        there.sizes = wanted;
        Ok(())
    }

    /// Removes the WireGuard link and the node's keys.
    pub(crate) async fn clear_tunnel(self: &std::sync::Arc<Self>) -> Result<(), NetworkError> {
        let removed = self.netd.remove_tunnel().await.step("remove the WireGuard link");
        let inner = self.clone();
        removed.and(blocking(move || inner.forget_keys()).await)
    }
}
