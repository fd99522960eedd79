//! Start: finds what an earlier process created by its files and links, and removes what was left unfinished.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};

use ipnet::IpNet;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use skep_proto::model::NetworkId;
use tokio::sync::{Mutex as AsyncMutex, Semaphore, watch};

use super::cells::Cells;
use super::conntrack::cleanup::Cleanup;
use super::node::{Node, ranges, shared, sysctl};
use super::persisted::PersistedSandbox;
use super::sandbox::{LiveSandbox, ports_of};
use super::state::{Bridge, Bridge6, LastKnownCluster, Record, State, netns_path};
use super::switch::Switch;
use super::{Inner, LiveCell, MAX_BUSY_SANDBOXES, SwitchCell};
use crate::config::{Config, NodeIdentity};
use crate::error::{NetworkError, Step};
use crate::netd::NetdClient;
use crate::netlink::{Requests, Rtnl};
use crate::record;
use crate::spec::{Addressing, BridgeExtras, BridgeOptions, SandboxId};
use crate::sys::netns::{self, Netns};

/// Takes over the state of an earlier process.
///
/// # Errors
/// See [`super::NodeNetwork::start`].
pub fn recover(
    config: Config,
    identity: NodeIdentity,
    node_netns: Netns,
    netd: Arc<dyn NetdClient>,
) -> Result<Inner, NetworkError> {
    netns::private_folder(&config.state_dir).step("make the folder for namespaces")?;
    for folder in [config.sandbox_dir(), config.switch_dir()] {
        fs::create_dir_all(&folder).step("make the folder for namespaces")?;
    }
    let (records, live) = sandboxes(&config)?;
    let last_known = LastKnownCluster::read(&config.state_dir.join("node.record"));
    let uses = ranges::uses(&config, &node_netns)?;
    let infra = ranges::infra(&config, &last_known, &uses)?;
    let switches = switches(&config, infra, &records)?;
    remove_leftover_links(&config, &node_netns, &records)?;

    let mut state = State { records, last_known, infra, ..State::default() };
    state.ipv6 = sysctl::has_ipv6(&node_netns);
    // Unencrypted networks may use other ports: these are filtered before the first view arrives.
    let ports = switches.values().filter_map(|cell| Some(cell.lock().as_ref()?.path()));
    state.vxlan_ports = ports.filter(|path| !path.is_encrypted()).map(|path| path.port).collect();
    state.identity = identity;
    let underlay = state.last_known.underlay;
    if state.identity.node.is_none() && underlay.preferred().is_some() {
        // The cluster is not known yet. Its networks continue to work until then.
        state.identity.data_path = underlay.addresses().collect();
    }
    state.bridges = bridges(&config);
    state.shared = shared::read(&config).into_iter().map(|network| (network.name.clone(), network)).collect();
    ranges::settle_bridges(&config, &node_netns, &mut state, &uses)?;
    let node = Node::taking_over(&config);
    let inner = Inner {
        config,
        netns: node_netns,
        netd,
        state: Mutex::new(state),
        node: Mutex::new(node),
        switches: Cells::new(switches),
        live: Cells::new(live),
        permits: Semaphore::new(MAX_BUSY_SANDBOXES),
        busy: Mutex::default(),
        last_busy: Mutex::default(),
        deferred: Mutex::default(),
        changed: watch::Sender::new(0),
        mtu: AtomicU32::new(0),
        keys: Mutex::new(None),
        local_networks: Mutex::default(),
        applying: AsyncMutex::new(()),
        sockets: Mutex::default(),
        paths: Mutex::default(),
        silent_peers: tokio::sync::watch::Sender::default(),
        lacks_relay: AtomicBool::new(false),
        needs_full_apply: AtomicBool::new(false),
        stale_sandboxes_removed: AtomicBool::new(false),
        zones: AsyncMutex::default(),
        cleanup: Cleanup::default(),
        firewalls: Mutex::default(),
    };
    inner.write_bridges()?;
    sysctl::raise_neighbour_thresholds(&inner.netns);
    // With the stored state of the cluster, so that its traffic continues until the first view arrives.
    inner.sync_node()?;
    inner.open_firewalls();
    Ok(inner)
}

type Found = (BTreeMap<SandboxId, Record>, BTreeMap<SandboxId, LiveCell>);

/// Sandboxes with both a record and a namespace. After a reboot only the records are left.
fn sandboxes(config: &Config) -> Result<Found, NetworkError> {
    let mut records = BTreeMap::new();
    let mut live = BTreeMap::new();
    let folder = config.sandbox_dir();
    for name in file_names(&folder)? {
        let Some(id) = name.strip_suffix(".record").and_then(SandboxId::new) else { continue };
        let path = netns_path(config, &id);
        match (PersistedSandbox::read(&folder.join(&name)), Netns::open(&path)) {
            (Some(PersistedSandbox { record, dns }), Ok(netns)) => {
                live.insert(id.clone(), Arc::new(AsyncMutex::new(Some(LiveSandbox::new(netns, dns, false)))));
                records.insert(id, record);
            }
            _ => record::delete(&folder.join(&name))?,
        }
    }
    for name in file_names(&folder)? {
        let known = name.strip_suffix(".net").and_then(SandboxId::new).is_some_and(|id| records.contains_key(&id));
        if name.ends_with(".net") && !known {
            netns::remove(&folder.join(&name)).step("remove a leftover namespace")?;
        }
    }
    Ok((records, live))
}

fn switches(
    config: &Config,
    infra: IpNet,
    records: &BTreeMap<SandboxId, Record>,
) -> Result<BTreeMap<NetworkId, SwitchCell>, NetworkError> {
    let used: BTreeSet<NetworkId> = records.values().flat_map(Record::networks).collect();
    let mut found = BTreeMap::new();
    for name in file_names(&config.switch_dir())? {
        let network = name.parse::<NetworkId>().ok();
        let ports = network.map(|network| ports_of(records, network)).unwrap_or_default();
        let switch = network.map(|network| (network, Switch::recover(config, infra, network, &ports)));
        match switch {
            Some((network, Ok(switch))) if used.contains(&network) => {
                found.insert(network, Arc::new(Mutex::new(Some(switch))));
            }
            // The network identifier is free only after the links are deleted.
            Some((_, Ok(unused))) => unused.remove()?,
            _ => netns::remove(&config.switch_dir().join(&name)).step("remove a leftover namespace")?,
        }
    }
    Ok(found)
}

fn remove_leftover_links(
    config: &Config,
    netns: &Netns,
    records: &BTreeMap<SandboxId, Record>,
) -> Result<(), NetworkError> {
    let names = config.names();
    let mut known = BTreeSet::new();
    for record in records.values() {
        known.insert(names.task_link(record.slot));
        known.extend(record.links.iter().map(|link| names.bridge_port(record.slot, link.number())));
    }
    let mut rtnl = Rtnl::open(netns).step("open rtnetlink")?;
    let mut requests = Requests::new();
    for link in rtnl.links().step("read links")? {
        if names.is_temporary_vxlan(&link.name) || (names.is_sandbox_link(&link.name) && !known.contains(&link.name)) {
            requests.delete_link(&link.name);
        }
    }
    rtnl.send(&requests).step("delete leftover links")
}

/// No bridges if one of their records is damaged, so that the daemon requests them again with all their settings.
fn bridges(config: &Config) -> BTreeMap<String, Bridge> {
    read_bridges(&config.state_dir).unwrap_or_default()
}

/// A stored folder may lack the record.
fn read_settings<T: DeserializeOwned>(path: &Path) -> Option<BTreeMap<String, T>> {
    if path.exists() { record::read(path) } else { Some(BTreeMap::new()) }
}

fn read_bridges(folder: &Path) -> Option<BTreeMap<String, Bridge>> {
    let (kept, ipv6): (Vec<Bridge>, Vec<Option<Bridge6>>) = record::read_with(&folder.join("bridges.record"))?;
    let mut asked = read_settings::<Addressing>(&folder.join("addressing.record"))?;
    let mut options = read_settings::<BridgeOptions>(&folder.join("options.record"))?;
    let mut extras = read_settings::<BridgeExtras>(&folder.join("extras.record"))?;
    let ipv6 = ipv6.into_iter().chain(std::iter::repeat(None));
    let kept = kept.into_iter().zip(ipv6).map(|(mut bridge, ipv6)| {
        bridge.ipv6 = ipv6;
        bridge.addressing = asked.remove(&bridge.name).unwrap_or_default();
        bridge.options = options.remove(&bridge.name).unwrap_or_default();
        bridge.extras = extras.remove(&bridge.name).unwrap_or_default();
        bridge
    });
    Some(kept.map(|bridge| (bridge.name.clone(), bridge)).collect())
}

fn file_names(folder: &Path) -> Result<Vec<String>, NetworkError> {
    let entries = fs::read_dir(folder).step("read the folder of namespaces")?;
    Ok(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
}
