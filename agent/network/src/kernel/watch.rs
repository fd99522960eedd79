//! Restores what other programs remove: rules, links, addresses, forwarding entries, kernel parameters.
//!
//! A notification only says which namespace to check; the check is the same as after a start. Our own changes also
//! cause notifications, and cost one unnecessary check. Without notifications only a slow periodic check runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::MutexGuard;
use skep_proto::model::NetworkId;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::node::{MAIN_TABLE, Node, index_of, sysctl};
use super::sandbox::{self, LiveSandbox};
use super::state::{Bridge, Record, netns_path};
use super::switch::Switch;
use super::{Inner, LiveCell, blocking};
use crate::error::{NetworkError, Step};
use crate::netlink::{Link, Requests, Route, Rtnl, Via};
use crate::spec::{LinkKind, SandboxId, SandboxLink};
use crate::sys::changes::{ChangeListener, ChangeNotifier, Changes};
use crate::sys::netns::Netns;

/// Interval of the periodic check. The kernel's older iptables tables and most parameters send no notifications.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// Shortest time between two checks, however much changes.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// A check reads the links of all sandboxes and the routes to all peers. The time between two checks grows with both,
/// so that checks take the same share of a burst of changes at any size.
const INTERVAL_PER_SANDBOX: Duration = Duration::from_millis(5);
const INTERVAL_PER_PEER: Duration = Duration::from_millis(2);
/// Delay from the first change after a quiet period to the check: changes often come in groups.
const COLLECTION_TIME: Duration = Duration::from_millis(50);
/// While sandboxes are created or removed, a check waits for a pause of this length. It takes the locks that they need,
/// and each of them would cause the next one.
const PAUSE: Duration = Duration::from_millis(100);
/// It waits no longer than this.
const MAX_POSTPONEMENT: Duration = Duration::from_millis(1500);

/// What is to be checked. A sandbox that another task holds is skipped, and stays in here until the next check.
#[derive(Debug, Default)]
struct Changed {
    node: bool,
    /// The links of all sandboxes.
    links: bool,
    switches: BTreeSet<NetworkId>,
    sandboxes: BTreeSet<SandboxId>,
    /// The notifications of a sandbox or a switch were not read, because another task holds it.
    is_partial: bool,
}

impl Changed {
    fn is_empty(&self) -> bool {
        !self.node && !self.links && self.switches.is_empty() && self.sandboxes.is_empty()
    }
}

/// The current links, addresses and routes in the node's namespace.
#[derive(Debug)]
struct ObservedLinks {
    links: BTreeMap<String, Link>,
    addresses: BTreeSet<(u32, IpNet)>,
    routes: BTreeSet<Route>,
}

impl ObservedLinks {
    fn read(inner: &Inner) -> Result<Self, NetworkError> {
        let mut node = Rtnl::open(&inner.netns).step("open rtnetlink")?;
        let links = node.links().step("read links")?;
        Ok(Self {
            links: links.into_iter().map(|link| (link.name.clone(), link)).collect(),
            addresses: node.addresses().step("read addresses")?.into_iter().collect(),
            routes: node.routes().step("read routes")?,
        })
    }

    /// Whether the node's end of a task link has its addresses and routes.
    fn is_set_up(&self, index: u32, record: &Record, link: &SandboxLink) -> bool {
        let has_route = |address| {
            self.routes.contains(&Route { to: IpNet::from(address), via: Via::Link(index), table: MAIN_TABLE })
        };
        let has_address = |address| self.addresses.contains(&(index, IpNet::from(address)));
        link.addresses().all(has_route)
            && link.gateways().all(has_address)
            && sandbox::relayed_route(record, index).is_none_or(|route| self.routes.contains(&route))
    }
}

pub async fn run(inner: &Arc<Inner>, stop: CancellationToken) {
    let mut listener = ChangeListener::default();
    let notifier = ChangeNotifier::new();
    if let Err(error) = &notifier {
        tracing::warn!(%error, "changes of the network are detected late");
    }
    let notifier = notifier.ok();
    // The last logged failure, so that it is not logged twice a second.
    let mut last_failure = String::new();
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    sweep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut last = Instant::now();
    // When to check what has changed.
    let mut due = None;
    let mut changed = Changed::default();
    loop {
        let was_notified = tokio::select! {
            () = stop.cancelled() => return,
            () = notified(notifier.as_ref()), if due.is_none() => {
                due = Some((last + inner.check_interval()).max(Instant::now() + COLLECTION_TIME));
                continue;
            }
            () = tokio::time::sleep_until(due.unwrap_or(last)), if due.is_some() => true,
            _ = sweep.tick() => {
                let inner = inner.clone();
                // Failures are logged there.
                let _ = blocking(move || {
                    inner.open_firewalls();
                    inner.restore_parameters(true);
                    Ok::<_, NetworkError>(())
                })
                .await;
                false
            }
        };
        if was_notified {
            stop.run_until_cancelled(inner.wait_for_pause()).await;
            last = Instant::now();
            due = None;
            // Before the check: later changes must notify again.
            if let Some(notifier) = &notifier {
                notifier.reset();
            }
        }
        let subscription = Subscription { notifier: notifier.as_ref(), was_notified };
        let changes =
            if subscription.is_due(&listener) { listener.changed(&inner.netns, true) } else { Changes::default() };
        subscription.attach(&mut listener);
        inner.collect_changes(&mut changed, changes, &subscription, !last_failure.is_empty());
        let restored = if changed.is_empty() { Ok(()) } else { inner.restore(&mut changed).await };
        if changed.is_partial || !changed.is_empty() {
            due = due.or(Some(last + inner.check_interval()));
        }
        // A failed restoration is checked again, together with everything else.
        let text = restored.as_ref().err().map(ToString::to_string).unwrap_or_default();
        if let Err(error) = restored
            && text != last_failure
        {
            tracing::warn!(%error, source = ?std::error::Error::source(&error),
                "another program changed the network and it cannot be restored yet; trying again");
        }
        last_failure = text;
        if !last_failure.is_empty() {
            due = due.or(Some(last + MIN_INTERVAL));
        }
    }
}

async fn notified(notifier: Option<&ChangeNotifier>) {
    match notifier {
        Some(notifier) => notifier.notified().await,
        None => tokio::time::sleep(MIN_INTERVAL).await,
    }
}

/// Decides which namespaces are checked, and subscribes to their changes.
struct Subscription<'a> {
    notifier: Option<&'a ChangeNotifier>,
    was_notified: bool,
}

impl Subscription<'_> {
    /// Without a notification only unsubscribed namespaces can have unseen changes.
    fn is_due(&self, listener: &ChangeListener) -> bool {
        self.was_notified || !listener.is_attached()
    }

    fn attach(&self, listener: &mut ChangeListener) {
        if let Some(notifier) = self.notifier {
            listener.attach(notifier);
        }
    }
}

impl Inner {
    async fn wait_for_pause(&self) {
        let limit = Instant::now() + MAX_POSTPONEMENT;
        loop {
            let last = if self.busy.lock().is_empty() { *self.last_busy.lock() } else { Some(Instant::now()) };
            let Some(until) = last.map(|last| (last + PAUSE).min(limit)).filter(|until| *until > Instant::now()) else {
                return;
            };
            tokio::time::sleep_until(until).await;
        }
    }

    fn check_interval(&self) -> Duration {
        let state = self.state();
        let times = |each: Duration, count| each * u32::try_from(count).unwrap_or(u32::MAX);
        let sandboxes = times(INTERVAL_PER_SANDBOX, state.records.len());
        MIN_INTERVAL.max(sandboxes).max(times(INTERVAL_PER_PEER, state.view.peers.len()))
    }

    /// Adds the namespaces that changed since the last check; all of them if `all`.
    fn collect_changes(&self, changed: &mut Changed, changes: Changes, subscription: &Subscription<'_>, all: bool) {
        let are_rules_ours = |mut node: MutexGuard<'_, Node>| node.is_last_change_ours(&self.netns);
        // While another task changes the rules, that change may not be ours.
        let rules = changes.rules && !self.node.try_lock().is_some_and(are_rules_ours);
        changed.node = changes.links || rules || all;
        changed.is_partial = false;
        for (id, cell) in self.switches.all() {
            if all {
                changed.switches.insert(id);
            }
            let Some(mut switch) = cell.try_lock() else {
                changed.is_partial = true;
                continue;
            };
            let Some(switch) = switch.as_mut() else { continue };
            if subscription.is_due(&switch.listener) && switch.is_changed() {
                changed.switches.insert(id);
            }
            subscription.attach(&mut switch.listener);
        }
        for (id, cell) in self.live.all() {
            if all {
                changed.sandboxes.insert(id.clone());
            }
            let Ok(mut live) = cell.try_lock() else {
                changed.is_partial = true;
                continue;
            };
            let Some(live) = live.as_mut() else { continue };
            if subscription.is_due(&live.listener) && live.is_changed() {
                changed.sandboxes.insert(id);
            }
            subscription.attach(&mut live.listener);
        }
    }

    /// Restores what is missing in the changed namespaces. Leaves in `left` what it has skipped.
    async fn restore(self: &Arc<Self>, left: &mut Changed) -> Result<(), NetworkError> {
        let changed = std::mem::replace(left, Changed { is_partial: left.is_partial, ..Changed::default() });
        let _one = self.applying.lock().await;
        let mut result = Ok(());
        if changed.node {
            self.node.lock().distrust();
            let inner = self.clone();
            let synced = blocking(move || {
                let synced = inner.sync_node();
                inner.restore_parameters(false);
                inner.open_firewalls();
                synced
            });
            result = result.and(synced.await);
        }
        let inner = self.clone();
        let switches = changed.switches.clone();
        result = result.and(blocking(move || inner.restore_switches(&switches)).await);
        if changed.node || changed.links || !changed.switches.is_empty() {
            result = result.and(self.restore_links(left).await);
        }
        for id in changed.sandboxes {
            match self.live.get(&id).map(AsyncMutex::try_lock_owned) {
                Some(Ok(live)) => result = result.and(self.reload_rules(&id, live).await),
                Some(Err(_)) => left.sandboxes.extend([id]),
                None => {}
            }
        }
        result
    }

    /// Names of our links that do not start with the prefix.
    pub(super) fn own_names(&self) -> Vec<String> {
        self.state().bridges.values().filter_map(|bridge| bridge.options.link.clone()).collect()
    }

    /// Allows the traffic of our links in the host's firewalls.
    pub(super) fn open_firewalls(&self) {
        self.firewalls.lock().allow(&self.netns, &self.config.names(), &self.own_names());
    }

    /// `sysctl --system` and udev set the parameters of all links. Those of task links matter only for clients on
    /// 127.0.0.1, and are too many to be read after each change.
    fn restore_parameters(&self, with_tasks: bool) {
        let names = self.config.names();
        let mut wanted = sysctl::of_link(&names.mesh(), &sysctl::MESH_LINK);
        wanted
            .extend(sysctl::NODE.into_iter().chain([sysctl::ANY_WINDOW]).map(|(name, value)| (name.to_owned(), value)));
        let state = self.state();
        wanted.extend(state.bridges.values().flat_map(|bridge| sysctl::of_link(&bridge.link(&names), &sysctl::BRIDGE)));
        if with_tasks {
            let links = state.records.values().map(|record| names.task_link(record.slot));
            wanted.extend(links.flat_map(|link| sysctl::of_link(&link, &sysctl::TASK_LINK)));
        }
        drop(state);
        match sysctl::restore(&self.netns, wanted) {
            Ok(restored) if restored.is_empty() => {}
            Ok(restored) => tracing::info!(parameters = ?restored, "restored kernel parameters"),
            Err(error) => tracing::warn!(%error, "cannot restore a kernel parameter"),
        }
    }

    fn restore_switches(&self, changed: &BTreeSet<NetworkId>) -> Result<(), NetworkError> {
        let mut result = Ok(());
        for network in changed {
            let cell = self.switches.of(network);
            let mut slot = cell.lock();
            let Some(switch) = slot.as_mut() else { continue };
            if let Err(error) = switch.check() {
                tracing::warn!(%error, network.id = %network, "a switch is broken and is created again");
                // Its links in sandboxes are removed as well, and are created again like other missing links.
                result = result.and(slot.take().map_or(Ok(()), Switch::remove));
                continue;
            }
            let (view, node) = {
                let state = self.state();
                (state.view.clone(), state.identity.node)
            };
            // Until a view arrives, the state of the kernel is all that is known.
            if view.networks.contains_key(network) {
                result = result.and(switch.sync(&view, node));
            }
        }
        result
    }

    /// Creates missing links of sandboxes again.
    async fn restore_links(self: &Arc<Self>, left: &mut Changed) -> Result<(), NetworkError> {
        let locked = |(id, cell): (SandboxId, LiveCell)| {
            Some((id, cell.try_lock_owned().inspect_err(|_| left.links = true).ok()?))
        };
        let sandboxes: Vec<_> = self.live.all().into_iter().filter_map(locked).collect();
        let inner = self.clone();
        blocking(move || {
            // Read under the locks: a link that is missing now is really gone.
            let observed = ObservedLinks::read(&inner)?;
            let mut result = Ok(());
            for (id, live) in sandboxes {
                let record = inner.state().records.get(&id).cloned();
                if let (Some(live), Some(record)) = (live.as_ref(), record) {
                    result = result.and(inner.restore_links_of(live, &record, &observed));
                }
            }
            result
        })
        .await
    }

    fn restore_links_of(
        &self,
        live: &LiveSandbox,
        record: &Record,
        observed: &ObservedLinks,
    ) -> Result<(), NetworkError> {
        let missing = self.missing_links(record, observed)?;
        if missing.is_empty() {
            return Ok(());
        }
        tracing::warn!(sandbox.id = %record.spec.id, links = missing.len(), "links of a sandbox were missing and are \
                 created again");
        // Leftovers on either side.
        sandbox::remove_links(self, record, &missing)?;
        let mut inside = Rtnl::open(&live.netns).step("open rtnetlink")?;
        let mut leftovers = Requests::new();
        for link in &missing {
            leftovers.delete_link(&link.name);
        }
        inside.send(&leftovers).step("delete what is left of a link")?;
        sandbox::add_links(self, &live.netns, record, &missing)
    }

    /// Missing links of a sandbox. Other faults of its links are repaired here.
    fn missing_links(&self, record: &Record, observed: &ObservedLinks) -> Result<Vec<SandboxLink>, NetworkError> {
        let names = self.config.names();
        let node_links = &observed.links;
        let mut missing: Vec<SandboxLink> = Vec::new();
        for link in &record.links {
            let is_there = match &link.kind {
                LinkKind::Overlay(network) => {
                    let cell = self.switches.of(network);
                    let switch = cell.lock();
                    switch.as_ref().is_some_and(|switch| switch.has(&record.spec.id))
                }
                LinkKind::Task => match node_links.get(&names.task_link(record.slot)) {
                    Some(ours) if ours.up => {
                        if !observed.is_set_up(ours.index, record, link) {
                            let mut node = Rtnl::open(&self.netns).step("open rtnetlink")?;
                            sandbox::set_up_task_link(self, &mut node, record, link)?;
                        }
                        true
                    }
                    _ => false,
                },
                // It goes with the link of the node that it shares.
                LinkKind::Shared(_) => {
                    let inside = Netns::open(&netns_path(&self.config, &record.spec.id)).step("open a sandbox")?;
                    let inside = Rtnl::open(&inside).step("open rtnetlink")?;
                    inside.index_of(&link.name).step("read a link")?.is_some()
                }
                LinkKind::Bridge(bridge) => {
                    let there = node_links.get(&names.bridge_port(record.slot, link.number()));
                    let bridge = self.bridge(bridge)?;
                    let wanted = node_links.get(&bridge.link(&names));
                    match (there, wanted) {
                        (Some(there), Some(wanted)) if there.bridge != Some(wanted.index) || !there.up => {
                            self.attach_again(there.index, &bridge)?;
                            true
                        }
                        (there, _) => there.is_some(),
                    }
                }
            };
            if !is_there {
                missing.push(link.clone());
            }
        }
        Ok(missing)
    }

    /// Attaches a port whose bridge was created again, or that was set down.
    fn attach_again(&self, port: u32, bridge: &Bridge) -> Result<(), NetworkError> {
        let mut node = Rtnl::open(&self.netns).step("open rtnetlink")?;
        let index = index_of(&node, &bridge.link(&self.config.names()))?;
        let mut requests = Requests::new();
        requests.set_bridge(port, index).set_port(port, self.port_flags(bridge)).set_up(port);
        node.send(&requests).step("attach a port to its bridge again")
    }
}
