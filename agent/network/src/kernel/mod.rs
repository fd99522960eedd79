//! Applies the planners' results to the kernel.
//!
//! No lock is held over kernel work on several sandboxes: each sandbox and each switch has its own lock, and the
//! bookkeeping in [`state::State`] is locked for moments only. Kernel work runs on threads that may block, inside the
//! namespace that it concerns; the namespace of the process itself never changes.

mod apply;
mod cells;
mod clear;
mod conntrack;
mod listeners;
mod membership;
mod node;
mod persisted;
mod probes;
mod reachability;
mod recover;
mod sandbox;
mod state;
mod switch;
mod watch;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use ipnet::IpNet;
use parking_lot::{Mutex, MutexGuard};
use skep_io::thread::blocking;
use skep_proto::model::view::{FULL_MESH, NetworkView};
use skep_proto::model::{NetworkId, NodeId};
use tokio::sync::{Mutex as AsyncMutex, Semaphore, watch as channel};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::cells::Cells;
use self::conntrack::cleanup::Cleanup;
use self::node::Node;
pub use self::node::shared::SharedNetwork;
use self::sandbox::LiveSandbox;
use self::state::State;
pub use self::state::{Bridge, Bridge6};
use self::switch::Switch;
use self::zones::PublishedZones;
use crate::config::{Config, NodeIdentity};
use crate::error::{NetworkError, Step};
use crate::firewall::Firewalls;
use crate::keys::Keys;
use crate::netd::NetdClient;
use crate::plan;
use crate::spec::{BridgeOptions, BridgeSpec, Sandbox, SandboxId, SandboxSpec, SharedSpec};
use crate::sys::netns::Netns;

/// Sandboxes that are created or removed at the same time. More are not faster, because they wait for one kernel lock
/// (rtnetlink's), and each one takes a thread with its own memory.
const MAX_BUSY_SANDBOXES: usize = 16;

/// The network of a node. Clones share the same state.
#[derive(Clone)]
pub struct NodeNetwork {
    inner: Arc<Inner>,
}

type LiveCell = Arc<AsyncMutex<Option<LiveSandbox>>>;
type SwitchCell = Arc<Mutex<Option<Switch>>>;

struct Inner {
    config: Config,
    /// The node's namespace.
    netns: Netns,
    netd: Arc<dyn NetdClient>,
    state: Mutex<State>,
    /// Held while local networks are created, changed, removed or restored, so that their state, links and records
    /// change together. Taken before `node`.
    local_networks: Mutex<()>,
    node: Mutex<Node>,
    switches: Cells<NetworkId, Mutex<Option<Switch>>>,
    live: Cells<SandboxId, AsyncMutex<Option<LiveSandbox>>>,
    /// Sandboxes that are being created, changed or removed, with the number of operations that run or wait.
    busy: Mutex<BTreeMap<SandboxId, usize>>,
    /// When the last of those operations ended.
    last_busy: Mutex<Option<tokio::time::Instant>>,
    /// Sandboxes that were busy when a view arrived, and that a background task updates afterwards.
    deferred: Mutex<BTreeSet<SandboxId>>,
    /// [`MAX_BUSY_SANDBOXES`] permits.
    permits: Semaphore,
    /// Number of the current view, for tasks that wait for a network.
    changed: channel::Sender<u64>,
    /// MTU in bytes of the data path's link, as of the last check.
    mtu: AtomicU32,
    /// The node's WireGuard keys; read on first use.
    keys: Mutex<Option<Keys>>,
    /// Held while a view is applied.
    applying: AsyncMutex<()>,
    /// A part of the last view could not be applied, so the next one is applied in full.
    needs_full_apply: AtomicBool,
    /// Whether sandboxes that no longer exist were removed from the name server.
    stale_sandboxes_removed: AtomicBool,
    /// The zones that the name server should have.
    zones: AsyncMutex<PublishedZones>,
    /// Connections to delete.
    cleanup: Cleanup,
    /// The rules that this node added to the host's firewalls.
    firewalls: Mutex<Firewalls>,
    sockets: Mutex<listeners::HostSockets>,
    paths: Mutex<crate::doctor::paths::Paths>,
    silent_peers: tokio::sync::watch::Sender<BTreeSet<NodeId>>,
    /// The kernel has refused the rules of the relay.
    lacks_relay: AtomicBool,
}

/// Marks a sandbox as being created, changed or removed while this value exists.
struct BusyGuard(Arc<Inner>, SandboxId);

impl BusyGuard {
    fn new(inner: &Arc<Inner>, id: &SandboxId) -> Self {
        *inner.busy.lock().entry(id.clone()).or_default() += 1;
        Self(inner.clone(), id.clone())
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        *self.0.last_busy.lock() = Some(tokio::time::Instant::now());
        let mut busy = self.0.busy.lock();
        if let Some(count) = busy.get_mut(&self.1) {
            *count -= 1;
            if *count == 0 {
                busy.remove(&self.1);
            }
        }
    }
}

impl From<tokio::task::JoinError> for NetworkError {
    fn from(_: tokio::task::JoinError) -> Self {
        Self::Stopped
    }
}

impl NodeNetwork {
    /// Takes over the network of the calling thread's network namespace: finds what an earlier process created, removes
    /// leftovers of unfinished operations, and creates the default bridge. Blocks for a few milliseconds.
    ///
    /// An `identity` without a node means that it is not known yet whether the node is in a cluster: the networks of an
    /// earlier process continue to work until [`NodeNetwork::enter`] or [`NodeNetwork::leave`].
    ///
    /// # Errors
    /// [`NetworkError::Config`] for invalid settings, [`NetworkError::RangeTaken`] when something else on this host
    /// uses addresses in a configured range, and errors of the kernel.
    pub fn start(config: Config, identity: NodeIdentity, netd: Arc<dyn NetdClient>) -> Result<Self, NetworkError> {
        config.validate()?;
        identity.validate()?;
        let netns = Netns::current().step("open the node's network namespace")?;
        let inner = recover::recover(config, identity, netns, netd)?;
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Joins the network of a cluster as this node. Sandboxes and bridges stay. Repeating the call changes nothing;
    /// with a new address, the links between nodes are moved to it.
    ///
    /// # Errors
    /// [`NetworkError::Config`] for an invalid data path, and errors of the kernel.
    pub async fn enter(&self, node: NodeId, data_path: Vec<IpAddr>) -> Result<(), NetworkError> {
        let identity = NodeIdentity { node: Some(node), data_path };
        identity.validate()?;
        let inner = self.inner.clone();
        skep_io::task::spawn(async move { inner.enter(identity).await }).await.unwrap_or(Err(NetworkError::Stopped))
    }

    /// Leaves the cluster: removes its networks, names and ports. Local bridges continue to work.
    ///
    /// # Errors
    /// The first failure; the remaining steps are still tried.
    pub async fn leave(&self) -> Result<(), NetworkError> {
        let inner = self.inner.clone();
        skep_io::task::spawn(async move { inner.leave().await }).await.unwrap_or(Err(NetworkError::Stopped))
    }

    /// Range of the infrastructure addresses.
    pub fn infra(&self) -> IpNet {
        self.inner.state().infra
    }

    /// A free address pool for the networks of a new cluster.
    pub fn free_pool(&self) -> Result<IpNet, NetworkError> {
        Ok(plan::ranges::pool(&self.inner.taken()?))
    }

    /// The networks of this host that no overlay should hide. Blocks.
    ///
    /// # Errors
    /// If the kernel's addresses or routes cannot be read.
    pub fn host_networks(&self) -> Result<Vec<IpNet>, NetworkError> {
        Ok(plan::ranges::reported(&node::ranges::uses(&self.inner.config, &self.inner.netns)?))
    }

    /// The peers whose last regular probe was lost.
    pub fn silent_peers(&self) -> tokio::sync::watch::Receiver<BTreeSet<NodeId>> {
        self.inner.silent_peers.subscribe()
    }

    /// The view that is applied on this node.
    pub fn view(&self) -> Arc<NetworkView> {
        self.inner.state().view.clone()
    }

    /// Applies a view, which contains the complete desired state. Does nothing until the view contains this node.
    /// Repeating it is harmless and restores rules that other programs removed.
    ///
    /// # Errors
    /// The first failure; the remaining steps are still tried.
    pub async fn apply(&self, view: Arc<NetworkView>) -> Result<(), NetworkError> {
        let inner = self.inner.clone();
        skep_io::task::spawn(async move { inner.apply(view).await }).await.unwrap_or(Err(NetworkError::Stopped))
    }

    /// Opens these TCP ports of the node in the host's firewalls, instead of those before.
    pub async fn open_ports(&self, ports: Vec<u16>) {
        let inner = self.inner.clone();
        // Fails only if the daemon stops.
        _ = skep_io::task::spawn_blocking(move || {
            inner.sockets.lock().gateway_ports.clone_from(&ports);
            inner.firewalls.lock().ports = ports;
            inner.open_firewalls();
        })
        .await;
    }

    /// Whether a network of the cluster has no way out. Waits up to 5 seconds for it to appear in the view.
    ///
    /// # Errors
    /// [`NetworkError::UnknownNetwork`] after that time.
    pub async fn is_internal(&self, network: NetworkId) -> Result<bool, NetworkError> {
        let until = tokio::time::Instant::now() + sandbox::lifecycle::NETWORK_TIMEOUT;
        let is_internal = |state: &State| state.view.networks.get(&network).map(|found| found.internal);
        self.inner.wait_until(until, |state| is_internal(state).ok_or(NetworkError::UnknownNetwork { network })).await
    }

    /// Creates a sandbox, or returns the existing one with the same specification. Waits up to 5 seconds for its
    /// networks to appear in the view.
    ///
    /// # Errors
    /// [`NetworkError::UnknownNetwork`] and [`NetworkError::NoIndex`] after that time, [`NetworkError::Differs`] if the
    /// id is in use with another specification, and errors in reserving addresses or ports or creating links. After an
    /// error nothing is left of the sandbox.
    ///
    /// # Cancel safety
    /// The creation continues; another call for the same id waits for it.
    pub async fn create_sandbox(&self, spec: SandboxSpec) -> Result<Sandbox, NetworkError> {
        let inner = self.inner.clone();
        skep_io::task::spawn(async move { inner.create_sandbox(spec).await })
            .await
            .unwrap_or(Err(NetworkError::Stopped))
    }

    /// Removes a sandbox and everything that belongs to it. A missing sandbox is not an error.
    ///
    /// # Errors
    /// When the kernel refuses; another call removes the rest.
    ///
    /// # Cancel safety
    /// The removal continues.
    pub async fn delete_sandbox(&self, id: &SandboxId) -> Result<(), NetworkError> {
        let inner = self.inner.clone();
        let id = id.clone();
        skep_io::task::spawn(async move { inner.delete_sandbox(&id).await }).await.unwrap_or(Err(NetworkError::Stopped))
    }

    /// Changes the networks of an existing sandbox, or its names on them. Links that stay, and their connections, are
    /// not touched.
    ///
    /// # Errors
    /// [`NetworkError::UnknownSandbox`], [`NetworkError::Differs`] when anything but networks and names differs, and
    /// errors in creating links. After an error the sandbox has the networks that both specifications have in common.
    ///
    /// # Cancel safety
    /// The change continues.
    pub async fn reshape_sandbox(&self, spec: SandboxSpec) -> Result<Sandbox, NetworkError> {
        let inner = self.inner.clone();
        skep_io::task::spawn(async move { inner.reshape_sandbox(spec).await })
            .await
            .unwrap_or(Err(NetworkError::Stopped))
    }

    /// What a sandbox was last created or reshaped with.
    ///
    /// # Errors
    /// [`NetworkError::UnknownSandbox`].
    pub fn specification(&self, id: &SandboxId) -> Result<SandboxSpec, NetworkError> {
        let known = self.inner.state().records.get(id).map(|record| record.spec.clone());
        known.ok_or_else(|| NetworkError::UnknownSandbox { id: id.to_string() })
    }

    /// All sandboxes, ordered by id.
    pub async fn sandboxes(&self) -> Vec<Sandbox> {
        let live = self.inner.live.all();
        let resolv_conf = state::node_resolv_conf();
        let mut found = Vec::new();
        for (id, cell) in live {
            // Waits for a sandbox that is being created.
            if cell.lock().await.is_some()
                && let Some(record) = self.inner.state().records.get(&id)
            {
                found.push(record.sandbox_with(&self.inner.config, &resolv_conf));
            }
        }
        found
    }

    /// The sandbox with that id, if it exists. Waits for one that is being created.
    pub async fn sandbox(&self, id: &SandboxId) -> Option<Sandbox> {
        let cell = self.inner.live.get(id)?;
        let live = cell.lock().await;
        live.as_ref()?;
        let record = self.inner.state().records.get(id).cloned()?;
        Some(record.sandbox(&self.inner.config))
    }

    /// Creates a local bridge.
    ///
    /// # Errors
    /// [`NetworkError::Bridge`] when the name exists or the specification is invalid, [`NetworkError::SubnetTaken`]
    /// when the subnet overlaps another one.
    pub async fn create_bridge(&self, spec: BridgeSpec) -> Result<Bridge, NetworkError> {
        let inner = self.inner.clone();
        let made = move || {
            let bridge = inner.with_local_networks(|| inner.create_bridge(spec))?;
            if bridge.options.link.is_some() {
                inner.open_firewalls();
            }
            Ok::<_, NetworkError>(bridge)
        };
        let bridge = blocking(made).await?;
        self.inner.publish_zones().await;
        Ok(bridge)
    }

    /// Creates a local network whose sandboxes share a link of the node, or returns the existing one of that name.
    ///
    /// # Errors
    /// [`NetworkError::Bridge`] when the specification is invalid or the link is missing, [`NetworkError::SubnetTaken`]
    /// when another local network has addresses of the subnet.
    pub async fn create_shared(&self, spec: SharedSpec) -> Result<SharedNetwork, NetworkError> {
        let inner = self.inner.clone();
        let made = blocking(move || inner.with_local_networks(|| inner.create_shared(spec))).await?;
        self.inner.publish_zones().await;
        Ok(made)
    }

    /// All local networks without a bridge.
    pub fn shared_networks(&self) -> Vec<SharedNetwork> {
        self.inner.state().shared.values().cloned().collect()
    }

    /// Changes how an existing bridge treats its containers. Its link name and MTU stay the same.
    pub async fn change_bridge(&self, name: &str, options: BridgeOptions) -> Result<(), NetworkError> {
        let inner = self.inner.clone();
        let name = name.to_owned();
        blocking(move || inner.with_local_networks(|| inner.change_bridge(&name, &options))).await
    }

    /// Removes a local network, with or without a bridge. A missing one is not an error.
    ///
    /// # Errors
    /// [`NetworkError::Bridge`] for the default bridge, and while sandboxes are attached.
    pub async fn remove_bridge(&self, name: &str) -> Result<(), NetworkError> {
        let inner = self.inner.clone();
        let name = name.to_owned();
        blocking(move || inner.with_local_networks(|| inner.remove_bridge(&name))).await?;
        self.inner.publish_zones().await;
        Ok(())
    }

    /// Those of these peers that answer no echo request. Takes up to three seconds.
    ///
    /// # Errors
    /// When the requests cannot be sent.
    pub async fn dead_hosts(&self, nodes: BTreeSet<NodeId>) -> Result<BTreeSet<NodeId>, NetworkError> {
        let view = self.inner.state().view.clone();
        self.inner.dead_nodes(&view, nodes, view.peers.len() <= FULL_MESH).await
    }

    /// Sets the addresses that sandboxes get by themselves only when their network has no other left.
    pub fn keep_addresses(&self, addresses: Vec<IpAddr>) {
        self.inner.state().kept = addresses.into_iter().collect();
    }

    pub fn bridges(&self) -> Vec<Bridge> {
        self.inner.state().bridges.values().cloned().collect()
    }

    /// Name of a bridge's link in the node's namespace.
    pub fn link_of(&self, bridge: &Bridge) -> String {
        bridge.link(&self.inner.config.names())
    }

    /// Until `stop`, restores rules, links, addresses of links and forwarding entries that other programs remove. It
    /// waits for kernel notifications and does nothing without them.
    pub async fn watch(&self, stop: CancellationToken) {
        watch::run(&self.inner, stop).await;
    }

    /// Removes everything that this crate created: sandboxes, switches, links, rules, records.
    ///
    /// # Errors
    /// The first failure; the remaining steps are still tried.
    pub async fn clear(&self) -> Result<(), NetworkError> {
        let ids: Vec<SandboxId> = self.inner.state().records.keys().cloned().collect();
        let mut result = Ok(());
        let mut removing = JoinSet::new();
        for id in ids {
            let inner = self.inner.clone();
            removing.spawn(async move { inner.delete_sandbox(&id).await });
        }
        while let Some(removed) = removing.join_next().await {
            result = result.and(removed.unwrap_or(Err(NetworkError::Stopped)));
        }
        result = result.and(self.inner.clear_tunnel().await);
        let inner = self.inner.clone();
        result.and(blocking(move || inner.clear()).await)
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn is_busy(&self, id: &SandboxId) -> bool {
        self.busy.lock().contains_key(id)
    }

    /// Number of the current view; a later view has a higher one.
    fn view_number(&self) -> u64 {
        *self.changed.borrow()
    }

    fn bridge(&self, name: &str) -> Result<Bridge, NetworkError> {
        let found = self.state().bridges.get(name).cloned();
        found.ok_or_else(|| NetworkError::UnknownBridge { name: name.to_owned() })
    }

    fn mtu(&self) -> u32 {
        self.mtu.load(Ordering::Relaxed)
    }

    fn record_path(&self, id: &SandboxId) -> std::path::PathBuf {
        self.config.sandbox_dir().join(format!("{id}.record"))
    }
}
