//! Indexes and sums that are derived from the rows. One function updates them by comparing the old row with the new
//! one.
//!
//! Only partial indexes are worth their memory: tasks that wait for an address, for a node, or for a time. An index of
//! all running tasks would be as large as the table itself.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use imbl::{OrdMap, OrdSet};
use skep_proto::model::{Network, NetworkId, Node, TaskState};

use super::addresses::Addresses;
use super::claims::Claims;
use super::index_keys::{HostPortKey, MeshPortKey, RouteKey, SlotTaskKey, UnplacedAgeKey, UnplacedKey};
use super::refs::{NetworkRef, Reference};
use super::row::{TaskExtra, TaskRow};
use super::spec::SharedSpec;

/// Resources that tasks reserve on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NodeLoad {
    /// Tasks that use resources of the node.
    pub tasks: u32,
    /// In nano-CPUs.
    pub nano_cpus: i64,
    /// In bytes.
    pub memory: i64,
}

/// Numbers of tasks of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ServiceCount {
    /// All tasks in the store.
    pub tasks: u32,
    /// Tasks that are wanted and have not ended.
    pub live: u32,
    /// Tasks that run and are not being stopped.
    pub running: u32,
    /// Tasks that ended successfully.
    pub completed: u32,
    /// The sum of the tasks' versions. A write gives a task a version above all others, so two states with the same
    /// number of tasks and the same sum have the same tasks.
    pub versions: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Derived {
    /// (top bits of the id, task). A prefix of an id is a range; the rows show which of its tasks match.
    pub ids: OrdSet<(u32, u32)>,
    pub by_service: OrdSet<SlotTaskKey>,
    /// (node, task).
    pub by_node: OrdSet<(u32, u32)>,
    /// Wanted tasks in the state new: for the allocator.
    pub unallocated: OrdSet<u32>,
    /// Wanted tasks in the state pending: for the scheduler.
    pub unplaced: OrdSet<UnplacedKey>,
    /// The same tasks, the oldest first.
    pub unplaced_by_age: OrdSet<UnplacedAgeKey>,
    /// Dead tasks that can be deleted: for the reaper.
    pub removable: OrdSet<u32>,
    /// By node.
    pub loads: OrdMap<u32, NodeLoad>,
    /// Reserved generic resources, by (node, kind).
    pub generic: OrdMap<(u32, String), u64>,
    /// Used host-mode ports, with the task.
    pub host_ports: OrdMap<HostPortKey, u32>,
    /// By service.
    pub counts: OrdMap<u32, ServiceCount>,
    /// Addresses in use by tasks and services.
    pub addresses: Addresses,
    /// Ports of the routing mesh, with the service.
    pub ingress_ports: OrdMap<MeshPortKey, u32>,
    pub routes: imbl::OrdMap<RouteKey, std::sync::Arc<skep_proto::model::route::Route>>,
    /// Networks by VXLAN identifier.
    pub vnis: OrdMap<u32, NetworkId>,
    pub claims: Claims,
    /// Nodes in the Raft group.
    pub managers: OrdSet<u32>,
    /// The indexes that nodes have.
    pub node_indexes: OrdSet<u16>,
}

/// The part of an id that the index contains: long enough that few ids share it, short enough for a million entries.
pub(super) fn top_bits(id: u128) -> u32 {
    u32::try_from(id >> 96).expect("32 of 128 bits are left")
}

/// A task as stored: its row and what is stored besides it.
#[derive(Clone, Copy)]
pub(super) struct Parts<'a> {
    pub row: &'a TaskRow,
    /// Its IPv6 address on the network of the row's address.
    pub address6: Option<Ipv6Addr>,
    pub extra: Option<&'a TaskExtra>,
}

/// The addresses of a live task on its first network.
#[derive(PartialEq, Eq)]
struct FirstAddresses {
    network: NetworkRef,
    v4: Ipv4Addr,
    v6: Option<Ipv6Addr>,
}

fn first_addresses(parts: Parts<'_>) -> Option<FirstAddresses> {
    if parts.row.is_dead() {
        return None;
    }
    parts.row.attachment.map(|first| FirstAddresses { network: first.network, v4: first.address, v6: parts.address6 })
}

/// The other addresses of a live task.
fn further_addresses(row: &TaskRow, extra: Option<&TaskExtra>) -> Vec<(NetworkRef, IpAddr)> {
    if row.is_dead() {
        return Vec::new();
    }
    let held = extra.into_iter().flat_map(|extra| &extra.attachments);
    held.flat_map(|a| a.addresses.iter().map(|net| (a.network, net.addr()))).collect()
}

fn move_key<K: Ord + Clone>(set: &mut OrdSet<K>, old: Option<K>, new: Option<K>) {
    if old != new {
        if let Some(key) = old {
            set.remove(&key);
        }
        if let Some(key) = new {
            set.insert(key);
        }
    }
}

impl Derived {
    /// Updates the indexes for a task that was created (`old` is `None`), changed, or deleted (`new` is `None`). `spec`
    /// is the spec that the task was created from, which never changes.
    pub(super) fn task(
        &mut self,
        handle: u32,
        old: Option<Parts<'_>>,
        new: Option<Parts<'_>>,
        spec: Option<&SharedSpec>,
    ) {
        let rare = |parts: Option<Parts<'_>>| parts.is_some_and(|p| p.extra.is_some());
        if rare(old) || rare(new) {
            let held = |p: Parts<'_>| further_addresses(p.row, p.extra);
            let before = old.map(held).unwrap_or_default();
            let after = new.map(held).unwrap_or_default();
            if before != after {
                before.into_iter().for_each(|(network, address)| self.addresses.remove(network, address));
                after.into_iter().for_each(|(network, address)| self.addresses.insert(network, address));
            }
        }
        let before = old.and_then(first_addresses);
        let after = new.and_then(first_addresses);
        if before != after {
            let both = |FirstAddresses { network, v4, v6 }: FirstAddresses| {
                [IpAddr::V4(v4)].into_iter().chain(v6.map(IpAddr::V6)).map(move |address| (network, address))
            };
            before.into_iter().flat_map(both).for_each(|(network, address)| self.addresses.remove(network, address));
            after.into_iter().flat_map(both).for_each(|(network, address)| self.addresses.insert(network, address));
        }
        self.row(handle, old.map(|p| p.row), new.map(|p| p.row), spec);
    }

    /// Updates the indexes for a node that was created, changed or deleted.
    pub(super) fn node(&mut self, handle: u32, old: Option<&Node>, new: Option<&Node>) {
        let manager = |node: &Node| node.manager.map(|_| handle);
        move_key(&mut self.managers, old.and_then(manager), new.and_then(manager));
        move_key(&mut self.node_indexes, old.map(|node| node.index), new.map(|node| node.index));
    }

    /// Updates the indexes for a network that was created, changed or deleted.
    pub(super) fn network(&mut self, old: Option<&Network>, new: Option<&Network>) {
        if let Some(old) = old {
            if let Some(vni) = old.vni {
                self.vnis.remove(&vni);
            }
            self.claims.remove(old);
        }
        if let Some(new) = new {
            self.vnis.extend(new.vni.map(|vni| (vni, new.id)));
            self.claims.add(new);
        }
    }

    fn row(&mut self, handle: u32, old: Option<&TaskRow>, new: Option<&TaskRow>, spec: Option<&SharedSpec>) {
        let id = |row: &TaskRow| (top_bits(row.id.0), handle);
        move_key(&mut self.ids, old.map(id), new.map(id));
        let service = |row: &TaskRow| {
            row.service.map(|s| SlotTaskKey { service: s.handle(), slot: row.slot_key(), task: handle })
        };
        move_key(&mut self.by_service, old.and_then(service), new.and_then(service));
        let node = |row: &TaskRow| row.node.map(|n| (n.handle(), handle));
        move_key(&mut self.by_node, old.and_then(node), new.and_then(node));
        let unallocated = |row: &TaskRow| (row.state == TaskState::New && row.is_live()).then_some(handle);
        move_key(&mut self.unallocated, old.and_then(unallocated), new.and_then(unallocated));
        let unplaced = |row: &TaskRow| {
            let waits = row.state == TaskState::Pending && row.is_live();
            if !waits {
                return None;
            }
            Some(UnplacedKey { service: row.service?.handle(), spec_version: row.spec_version, task: handle })
        };
        move_key(&mut self.unplaced, old.and_then(unplaced), new.and_then(unplaced));
        let by_age = |row: &TaskRow| {
            let UnplacedKey { service, spec_version, task } = unplaced(row)?;
            Some(UnplacedAgeKey { created_index: row.created_index, service, spec_version, task })
        };
        move_key(&mut self.unplaced_by_age, old.and_then(by_age), new.and_then(by_age));
        // The attachment of a plain container has no history.
        let is_removable = |row: &TaskRow| (row.desired == TaskState::Remove || row.service.is_none()) && row.is_dead();
        let removable = |row: &TaskRow| is_removable(row).then_some(handle);
        move_key(&mut self.removable, old.and_then(removable), new.and_then(removable));

        let place = |row: &TaskRow| if row.occupies_node() { row.node.map(Reference::handle) } else { None };
        let old_place = old.and_then(place);
        let new_place = new.and_then(place);
        if old_place != new_place {
            if let Some(node) = old_place {
                self.leave(node, handle, spec);
            }
            if let Some(node) = new_place {
                self.take(node, handle, spec);
            }
        }
        let count = |row: &TaskRow| {
            row.service.map(|s| {
                let one = |is: bool| u32::from(is && !row.is_step());
                let completed = one(row.state == TaskState::Complete);
                (s.handle(), [1, one(row.is_live()), one(row.is_running()), completed], row.version)
            })
        };
        let old_count = old.and_then(count);
        let new_count = new.and_then(count);
        if old_count == new_count {
            return;
        }
        // A task never changes its service.
        let Some((service, ..)) = old_count.or(new_count) else { return };
        let [(minus, old_version), (plus, new_version)] =
            [old_count, new_count].map(|share| share.map_or(([0; 4], 0), |(_, numbers, version)| (numbers, version)));
        let count = self.counts.entry(service).or_default();
        let fields = [&mut count.tasks, &mut count.live, &mut count.running, &mut count.completed];
        fields.into_iter().enumerate().for_each(|(at, total)| *total = *total + plus[at] - minus[at]);
        count.versions = count.versions.wrapping_add(new_version).wrapping_sub(old_version);
        if count.tasks == 0 {
            self.counts.remove(&service);
        }
    }

    fn take(&mut self, node: u32, handle: u32, spec: Option<&SharedSpec>) {
        let load = self.loads.entry(node).or_default();
        load.tasks += 1;
        let Some(spec) = spec else { return };
        load.nano_cpus = load.nano_cpus.saturating_add(spec.nano_cpus);
        load.memory = load.memory.saturating_add(spec.memory);
        for (kind, amount) in spec.generic() {
            let used = self.generic.entry((node, kind.clone())).or_default();
            *used = used.saturating_add(*amount);
        }
        for &(protocol, port) in &spec.host_ports {
            self.host_ports.insert(HostPortKey { node, protocol, port }, handle);
        }
    }

    fn leave(&mut self, node: u32, handle: u32, spec: Option<&SharedSpec>) {
        let Some(load) = self.loads.get_mut(&node) else { return };
        load.tasks -= 1;
        if let Some(spec) = spec {
            load.nano_cpus = load.nano_cpus.saturating_sub(spec.nano_cpus);
            load.memory = load.memory.saturating_sub(spec.memory);
        }
        if load.tasks == 0 {
            self.loads.remove(&node);
        }
        let Some(spec) = spec else { return };
        for (kind, amount) in spec.generic() {
            let key = (node, kind.clone());
            let left = self.generic.get(&key).copied().unwrap_or_default().saturating_sub(*amount);
            if left == 0 {
                self.generic.remove(&key);
            } else {
                self.generic.insert(key, left);
            }
        }
        for &(protocol, port) in &spec.host_ports {
            let key = HostPortKey { node, protocol, port };
            if self.host_ports.get(&key) == Some(&handle) {
                self.host_ports.remove(&key);
            }
        }
    }
}
