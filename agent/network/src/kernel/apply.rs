//! Applies a view from the managers to the node's namespace, the switches, the sandboxes and the name server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use skep_proto::model::NetworkId;
use skep_proto::model::service::Protocol;
use skep_proto::model::view::{NetworkView, Peer};
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinSet;

use super::conntrack::cleanup::CleanupRequest;
use super::node::{self, MeshConfig, sysctl};
use super::sandbox::LiveSandbox;
use super::state::{Bridge, LastKnownCluster, Record, State};
use super::{Inner, LiveCell, blocking};
use crate::config::{NodeIdentity, Underlay};
use crate::error::{NetworkError, Step};
use crate::netlink::Rtnl;
use crate::plan;
use crate::plan::change::{Backends, ViewChange};
use crate::plan::peers::PeerChange;
use crate::plan::released_addresses::TaskAddresses;
use crate::plan::vip::Changed;
use crate::spec::SandboxId;

/// Sandboxes whose rules are changed at the same time.
const MAX_CONCURRENT_UPDATES: usize = 4;
/// Sandboxes whose rules are reloaded in one blocking call. Most have nothing to change, which takes less time than
/// waking a thread.
const RELOAD_BATCH: usize = 32;

type LockedSandbox = OwnedMutexGuard<Option<LiveSandbox>>;

impl Inner {
    pub(super) async fn apply(self: Arc<Self>, view: Arc<NetworkView>) -> Result<(), NetworkError> {
        let _one = self.applying.lock().await;
        self.apply_view(view).await
    }

    /// The caller holds `applying`.
    pub(super) async fn apply_view(self: &Arc<Self>, view: Arc<NetworkView>) -> Result<(), NetworkError> {
        if self.use_infra(view.infra)? && self.state().last_known.index.is_some() {
            // Existing links and routes have addresses from another range.
            self.apply_full(LastKnownCluster::default(), Arc::default()).await?;
        }
        let view = self.filter_view(view);
        let (before, identity, known, mut backends) = {
            let state = self.state();
            let known = (state.last_known.index, state.last_known.underlay);
            (state.view.clone(), state.identity.clone(), known, state.backends.clone())
        };
        let Some(own) = identity.node.and_then(|node| view.peers.get(&node)) else { return Ok(()) };
        let change = ViewChange::with_paths(&before, &view);
        let meets_listener = self.meets_listener([&before, &view], &change).await?;
        // The same view again repairs what other programs changed, and a view after a failure completes what was left
        // undone. Both are applied in full.
        let is_incremental = !change.has_other_networks
            && change.peers.iter().all(|(old, new)| old.iter().chain(new).all(|peer| is_ordinary(peer, &identity)))
            && !change.is_empty()
            && !meets_listener
            && !self.needs_full_apply.load(Ordering::Relaxed)
            && known == (Some(own.index), identity.underlay());
        let result = if is_incremental {
            backends.update(&change);
            self.apply_diff(&before, &view, backends, &change).await
        } else {
            let ingress = self.state().last_known.ingress.clone();
            let last_known = LastKnownCluster {
                index: Some(own.index),
                underlay: identity.underlay(),
                peers: plan::peers::underlays(&view, identity.node),
                mesh: plan::encryption::MeshTransport::of(&view, self.config.vxlan_port),
                ingress: self.spare_listeners(plan::ingress::ingress(&view, &Backends::of(&view), &ingress), &view),
                ipv4_only: plan::peers::ipv4_only(&view),
            };
            self.apply_full(last_known, view).await
        };
        self.needs_full_apply.store(result.is_err(), Ordering::Relaxed);
        result
    }

    /// Applies a view in which only tasks, services and ordinary peers changed, and touches only what depends on them. The caller holds
    /// `applying`.
    async fn apply_diff(
        self: &Arc<Self>,
        before: &Arc<NetworkView>,
        view: &Arc<NetworkView>,
        backends: Backends,
        change: &ViewChange<'_>,
    ) -> Result<(), NetworkError> {
        let (mut vips, mut ingress, known_pods) = {
            let state = self.state();
            (state.vips.clone(), state.last_known.ingress.clone(), state.pods.clone())
        };
        let mut changed = plan::vip::update(&mut vips, (before, view), &backends, change);
        let mut pods = known_pods.clone();
        let namespaces = pods.update(before, view, &backends, change);
        changed.extend(pods.update_vips(&known_pods, &namespaces, &mut vips));
        let changed = Arc::new(changed);
        let published = plan::ingress::update(&mut ingress, (before, view), &backends, change);
        let opened = published.iter().filter(|(_, (before, after))| before.is_none() && after.is_some());
        let opened = udp_ports(opened.map(|(port, _)| port));
        let networks = change.networks(before, view);
        let mut peers = PeerChange::default();
        self.set_view(|state| {
            state.withdraw(change);
            if !change.peers.is_empty() {
                peers = state.last_known.set_peers(view, state.identity.node);
            }
            state.view = view.clone();
            state.backends = backends;
            state.vips = vips;
            state.pods = pods;
            state.last_known.ingress = ingress;
        });
        // Concurrently: a name server that does not answer must not delay the rules.
        let withdrawn = self.withdraw_names();
        let (gone, deleted) = self.delete_inherited_connections(change).await;
        let mut result = match published.is_empty() && peers.is_empty() {
            true => Ok(()),
            false => {
                let inner = self.clone();
                blocking(move || inner.update_node(&peers, &published)).await
            }
        };
        let index = self.state().last_known.index;
        if !change.peers.is_empty()
            && let Some(index) = index
        {
            result = result.and(self.sync_tunnel(index, view).await);
        }
        let inner = self.clone();
        let views = (before.clone(), view.clone());
        let on = networks.clone();
        result = result.and(blocking(move || inner.update_switches(&views.0, &views.1, &on)).await);
        // A policy may name pods of any namespace.
        let has_pods = |id: &&NetworkId| plan::pods::is_for_pods(view, **id) || plan::pods::is_for_pods(before, **id);
        let of_pods = view.networks.keys().filter(|id| !namespaces.is_empty() && has_pods(id));
        let networks = networks.iter().chain(of_pods).copied().collect();
        result = result.and(self.update_sandboxes(&networks, &changed).await);
        let _ = withdrawn.await;
        self.state().withdrawn_view = None;
        self.publish_zones().await;
        self.delete_connections_later(
            CleanupRequest { gone, opened, ..CleanupRequest::default() },
            plan::released_addresses::drained(change),
        );
        self.watch_withdrawn(change);
        self.abort_rebooted(before, change);
        result.and(deleted)
    }

    /// Updates the virtual addresses in the sandboxes on these networks, a few sandboxes at a time.
    async fn update_sandboxes(
        self: &Arc<Self>,
        networks: &BTreeSet<NetworkId>,
        changed: &Arc<Changed>,
    ) -> Result<(), NetworkError> {
        let mut updates = JoinSet::new();
        let mut result = Ok(());
        let is_affected = |record: &&Record| record.spec.overlays.iter().any(|on| networks.contains(&on.network));
        for (id, cell) in self.live.all() {
            let Some(record) = self.state().records.get(&id).filter(is_affected).cloned() else { continue };
            if self.is_busy(&id) {
                self.update_later(id, cell);
                continue;
            }
            let mut live = cell.lock_owned().await;
            if updates.len() == MAX_CONCURRENT_UPDATES
                && let Some(updated) = updates.join_next().await
            {
                result = result.and(updated.unwrap_or(Err(NetworkError::Stopped)));
            }
            let inner = self.clone();
            let changed = changed.clone();
            updates.spawn_blocking(move || match live.as_mut() {
                Some(sandbox) => sandbox.update_rules(&inner, &record, &changed),
                None => Ok(()),
            });
        }
        while let Some(updated) = updates.join_next().await {
            result = result.and(updated.unwrap_or(Err(NetworkError::Stopped)));
        }
        result
    }

    /// Updates a sandbox once its current operation (create, change or remove) has finished. Other sandboxes, and the
    /// withdrawal of names of removed tasks, do not wait for it.
    fn update_later(self: &Arc<Self>, id: SandboxId, cell: LiveCell) {
        if !self.deferred.lock().insert(id.clone()) {
            return;
        }
        let inner = self.clone();
        skep_io::task::spawn(async move {
            let mut live = cell.lock_owned().await;
            // Requests from here on need a newer view than the one read below, so they must register again.
            inner.deferred.lock().remove(&id);
            let served = match live.as_mut() {
                Some(sandbox) => inner.register_sandbox(&id, sandbox).await,
                None => Ok(()),
            };
            let updated = served.and(inner.reload_rules(&id, live).await);
            if let Err(error) = inner.note_failure(updated) {
                tracing::warn!(%error, sandbox.id = %id, "a sandbox does not have the latest view yet; trying again");
            }
        });
    }

    /// Records a failure: the next view is then applied in full.
    pub(super) fn note_failure<T>(&self, result: Result<T, NetworkError>) -> Result<T, NetworkError> {
        if result.is_err() {
            self.needs_full_apply.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Replaces the current view and what is derived from it, and wakes up those who wait for a network.
    fn set_view(&self, view: impl FnOnce(&mut State)) {
        view(&mut self.state());
        self.changed.send_modify(|count| *count += 1);
    }

    /// Updates the changed peers and published ports in the node's namespace.
    fn update_node(&self, peers: &PeerChange, ports: &plan::ingress::Changed) -> Result<(), NetworkError> {
        let names = self.config.names();
        let last_known = self.state().last_known.clone();
        last_known.write(&self.config.state_dir.join("node.record"))?;
        if !peers.is_empty() && !self.node.lock().update_peers(&names, &self.netns, peers)? {
            return self.sync_node();
        }
        if ports.is_empty() || self.node.lock().update_rules(&names, &self.netns, ports)? {
            return Ok(());
        }
        self.load_node_rules()
    }

    /// Deletes connections to removed tasks whose address now belongs to another task, so that the new task does not
    /// receive them. This must happen before the new task has connections of its own, which could not be told apart.
    /// Returns the addresses of all removed tasks.
    async fn delete_inherited_connections(
        self: &Arc<Self>,
        change: &ViewChange<'_>,
    ) -> (TaskAddresses, Result<(), NetworkError>) {
        let gone = plan::released_addresses::released(change);
        let new_owners = gone.clone().among(&plan::released_addresses::new_owners(change));
        let deleted = match new_owners.is_empty() {
            true => Ok(()),
            false => self.delete_connections(CleanupRequest { gone: new_owners, ..CleanupRequest::default() }).await,
        };
        (gone, deleted)
    }

    /// Applies a view and everything derived from it in full. The caller holds `applying`.
    pub(super) async fn apply_full(
        self: &Arc<Self>,
        last_known: LastKnownCluster,
        view: Arc<NetworkView>,
    ) -> Result<(), NetworkError> {
        self.note_ports(&view);
        let index = last_known.index;
        let (before, known, udp_before, keep) = {
            let state = self.state();
            // After a failure the record may not have been written.
            let is_other = state.last_known != last_known || self.needs_full_apply.load(Ordering::Relaxed);
            let keep = is_other.then(|| last_known.clone());
            (state.view.clone(), state.vips.clone(), udp_ports(state.last_known.ingress.keys()), keep)
        };
        let backends = Backends::of(&view);
        let mut vips = plan::vip::vips(&view, &backends, &known);
        let pods = plan::pods::Pods::of(&view, &backends);
        let infra = self.state().infra;
        pods.add_vips(&mut vips, &known, &view, infra);
        let opened = udp_ports(last_known.ingress.keys()).difference(&udp_before).copied().collect();
        let change = ViewChange::between(&before, &view);
        self.set_view(|state| {
            state.withdraw(&change);
            state.view = view.clone();
            state.backends = backends;
            state.vips = vips;
            state.pods = pods;
            state.last_known = last_known;
        });
        let withdrawn = self.withdraw_names();
        let (gone, deleted) = self.delete_inherited_connections(&change).await;
        let inner = self.clone();
        let node = blocking(move || {
            if let Some(last_known) = keep {
                last_known.write(&inner.config.state_dir.join("node.record"))?;
            }
            inner.sync_node()
        })
        .await;
        // After the rules that keep WireGuard traffic on its link.
        let tunnel = match index {
            Some(index) => self.sync_tunnel(index, &view).await,
            None => self.clear_tunnel().await,
        };
        let inner = self.clone();
        let switches = blocking(move || inner.sync_switches()).await;
        let mut names = self.remove_stale_sandboxes().await;
        let mut sandboxes = Ok(());
        let mut batch = Vec::new();
        for (id, cell) in self.live.all() {
            if self.is_busy(&id) {
                self.update_later(id, cell);
                continue;
            }
            let mut live = cell.lock_owned().await;
            // Once the name server has failed to answer, the remaining sandboxes do not wait for it as well.
            if names.is_ok()
                && let Some(sandbox) = live.as_mut()
            {
                names = self.register_sandbox(&id, sandbox).await;
            }
            batch.push((id, live));
            if batch.len() == RELOAD_BATCH {
                sandboxes = sandboxes.and(self.reload_batch(std::mem::take(&mut batch)).await);
            }
        }
        sandboxes = sandboxes.and(self.reload_batch(batch).await);
        let _ = withdrawn.await;
        self.state().withdrawn_view = None;
        self.publish_all_zones().await;
        self.delete_connections_later(
            CleanupRequest { gone, opened, ..CleanupRequest::default() },
            plan::released_addresses::drained(&change),
        );
        self.watch_withdrawn(&change);
        self.abort_rebooted(&before, &change);
        node.and(tunnel).and(switches).and(sandboxes).and(deleted).and(names)
    }

    /// Removes sandboxes that no longer exist from the name server; once after a start.
    pub(super) async fn remove_stale_sandboxes(&self) -> Result<(), NetworkError> {
        if self.stale_sandboxes_removed.load(Ordering::Relaxed) {
            return Ok(());
        }
        let failed = |id: &str| {
            let id = id.to_owned();
            move |source| NetworkError::Names { id, source }
        };
        for id in self.netd.sandboxes().await.map_err(failed("of an earlier process"))? {
            if !self.state().records.contains_key(&id) {
                self.netd.remove_sandbox(&id).await.map_err(failed(id.as_str()))?;
            }
        }
        self.stale_sandboxes_removed.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Registers a sandbox with the name server; once after a start.
    pub(super) async fn register_sandbox(&self, id: &SandboxId, live: &mut LiveSandbox) -> Result<(), NetworkError> {
        let Some(record) = self.state().records.get(id).cloned() else { return Ok(()) };
        if !live.is_registered {
            let ports = self.netd.put_sandbox(record.dns(&self.config)).await;
            live.dns = ports.map_err(|source| NetworkError::Names { id: id.to_string(), source })?;
            live.is_registered = true;
        }
        Ok(())
    }

    /// Reloads the rules of one sandbox from the latest view.
    pub(super) async fn reload_rules(
        self: &Arc<Self>,
        id: &SandboxId,
        live: LockedSandbox,
    ) -> Result<(), NetworkError> {
        self.reload_batch(vec![(id.clone(), live)]).await
    }

    /// Tries all sandboxes, and returns the first error.
    async fn reload_batch(self: &Arc<Self>, batch: Vec<(SandboxId, LockedSandbox)>) -> Result<(), NetworkError> {
        let inner = self.clone();
        let reload = move |(id, mut live): (SandboxId, LockedSandbox)| {
            let record = inner.state().records.get(&id).cloned();
            let (Some(sandbox), Some(record)) = (live.as_mut(), record) else { return Ok(()) };
            sandbox.load_rules(&inner, &record)?;
            inner.adjust_mtu(sandbox, &record)
        };
        blocking(move || batch.into_iter().map(reload).fold(Ok(()), Result::and)).await
    }

    pub(super) fn sync_node(&self) -> Result<(), NetworkError> {
        let _one = self.local_networks.lock();
        let mut node = self.node.lock();
        let ipv6 = sysctl::has_ipv6(&self.netns);
        let (index, underlay, facts, bridges, infra) = {
            let mut state = self.state();
            state.ipv6 = ipv6;
            let bridges: Vec<Bridge> = state.bridges.values().map(|bridge| state.with_twin(bridge)).collect();
            let underlay = state.identity.underlay().preferred();
            (state.last_known.index, underlay, state.facts(&self.config), bridges, state.infra)
        };
        sysctl::write(&self.netns, &sysctl::NODE).step("let the node forward packets")?;
        if ipv6 && (index.is_some() || bridges.iter().any(|bridge| bridge.ipv6.is_some())) {
            sysctl::forward6(&self.netns).step("let the node forward packets of IPv6")?;
        }
        let mtu = node::underlay_mtu(underlay, &mut Rtnl::open(&self.netns).step("open rtnetlink")?)?;
        self.mtu.store(mtu, Ordering::Relaxed);
        for bridge in bridges {
            let attached = self.state().neighbours_on(&bridge.name);
            node::ensure_bridge(&self.config, &self.netns, &bridge, mtu, &attached)?;
        }
        self.ensure_parents();
        let own = match index {
            Some(index) => Some(MeshConfig {
                index,
                path: self.mesh_path(index, mtu)?,
                ipv6,
                infra,
                replies: self.config.mesh_replies,
            }),
            None => None,
        };
        node.sync(&self.config, &self.netns, own, &facts)?;
        sysctl::write(&self.netns, &[sysctl::ANY_WINDOW]).step("set up connection tracking")
    }

    pub(super) fn load_node_rules(&self) -> Result<(), NetworkError> {
        let mut node = self.node.lock();
        // Read under the lock, so that a later caller never loads older rules.
        let facts = self.state().facts(&self.config);
        node.load_rules(&self.netns, facts)
    }

    pub(super) fn sync_switches(&self) -> Result<(), NetworkError> {
        let mut result = Ok(());
        for (network, cell) in self.switches.all() {
            let mut switch = cell.lock();
            let (view, node) = {
                let state = self.state();
                (state.view.clone(), state.identity.node)
            };
            if let Some(switch) = switch.as_mut() {
                result = result.and(self.sync_path(network, switch, &view));
                result = result.and(switch.sync(&view, node));
            }
        }
        result
    }

    fn update_switches(
        &self,
        before: &NetworkView,
        view: &NetworkView,
        networks: &BTreeSet<NetworkId>,
    ) -> Result<(), NetworkError> {
        let change = ViewChange::with_paths(before, view);
        let mut result = Ok(());
        for network in networks {
            let Some(cell) = self.switches.get(network) else { continue };
            let mut switch = cell.lock();
            let node = self.state().identity.node;
            if let Some(switch) = switch.as_mut() {
                result = result.and(switch.update_entries(&change, before, view, node));
            }
        }
        result
    }
}

/// Whether only the way to this node depends on it. Managers are behind the address of the Kubernetes API, and a node that
/// is reached over IPv6 may lower the MTU of all networks.
fn is_ordinary(peer: &Peer, own: &NodeIdentity) -> bool {
    let here = own.underlay();
    let there = Underlay::of(&peer.data_path);
    let lowers_mtu = here.v4.is_some() && here.reaches(&there).is_some_and(|address| address.is_ipv6());
    Some(peer.node) != own.node && !peer.serves_api && !lowers_mtu
}

fn udp_ports<'a>(ports: impl Iterator<Item = &'a plan::ingress::ListenPort>) -> BTreeSet<u16> {
    ports.filter(|port| port.protocol == Protocol::Udp).map(|port| port.number).collect()
}
