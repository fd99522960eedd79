//! DNS names: the content of each network's zone.
//!
//! Services, tasks and sandboxes of this node contribute records, and several of them may contribute the same one. A
//! [`ZoneIndex`] therefore counts the contributors of each record, which makes the cost of an update depend only on
//! what changed. The zones of a whole view are those of a new index.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use skep_proto::model::NetworkId;
use skep_proto::model::view::{EndpointView, NetworkView, ServiceView};

use self::records::DnsRecord;
use self::ref_counts::ZoneRefCounts;
use super::change::{Backends, ViewChange};
use super::pods::Pods;
use crate::dns::patch::{ZonePatch, ZonesPatch};
use crate::dns::zone::{ZoneKey, Zones};
use crate::spec::SandboxId;

mod records;
mod ref_counts;

/// The names of one of this node's sandboxes on one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalName {
    pub zone: ZoneKey,
    pub names: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

/// The input for the zones.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The view from the managers.
    pub view: Arc<NetworkView>,
    /// Tasks by service in that view.
    pub backends: Backends,
    /// Local bridges with DNS: all except the default one.
    pub bridges: BTreeSet<String>,
    /// Names of this node's sandboxes.
    pub local: BTreeMap<SandboxId, Vec<LocalName>>,
    /// Sandboxes that have names of their own for others.
    pub links: BTreeSet<SandboxId>,
}

/// Reference counts by zone.
type RefCounts = BTreeMap<ZoneKey, ZoneRefCounts>;

/// All zones, with the number of contributors of each record.
#[derive(Debug, Clone, Default)]
pub struct ZoneIndex {
    sources: Sources,
    pods: Pods,
    ref_counts: RefCounts,
    zones: Zones,
}

impl ZoneIndex {
    pub fn of(sources: Sources) -> Self {
        let mut index = Self::default();
        index.update(sources);
        index
    }

    pub fn zones(&self) -> &Zones {
        &self.zones
    }

    /// The view on which the zones are based.
    pub fn view(&self) -> &NetworkView {
        &self.sources.view
    }

    /// Updates the zones for new sources. Returns the differences.
    pub fn update(&mut self, after: Sources) -> ZonesPatch {
        let before = std::mem::take(&mut self.sources);
        let mut patch = ZonesPatch::default();
        let mut new = self.update_networks(&before, &after, &mut patch);
        // Existing zones are updated with what changed; new ones are filled from all sources.
        if !self.ref_counts.is_empty() {
            update(&mut self.ref_counts, &before, &after);
        }
        if !new.is_empty() {
            fill(&mut new, &after);
        }
        self.update_pods(&before, &after, &mut new);
        self.ref_counts.append(&mut new);
        for (key, ref_counts) in &mut self.ref_counts {
            if let Some((names, pointers)) = ref_counts.take_changes(self.zones.get(key)) {
                let network = ref_counts.network().to_owned();
                patch.0.insert(key.clone(), ZonePatch::Update { network, names, pointers });
            }
        }
        patch.apply(&mut self.zones);
        self.sources = after;
        patch
    }

    /// Updates the names of Kubernetes, which are in one zone. That may be among the `new` ones.
    fn update_pods(&mut self, before: &Sources, after: &Sources, new: &mut RefCounts) {
        let known = self.pods.clone();
        let changed = if before.view.networks == after.view.networks {
            self.pods.update(
                &before.view,
                &after.view,
                &after.backends,
                &ViewChange::between(&before.view, &after.view),
            )
        } else {
            self.pods = Pods::of(&after.view, &after.backends);
            &known.names() | &self.pods.names()
        };
        let Some(key) = self.pods.network().map(ZoneKey::Overlay) else { return };
        if let Some(zone) = new.get_mut(&key) {
            let all = self.pods.names().into_iter().map(|name| self.pods.names_in(&name));
            all.chain([self.pods.names_of_api()]).for_each(|names| records::of_pods(&names, |it| zone.count(it, true)));
        } else if let Some(zone) = self.ref_counts.get_mut(&key) {
            for name in changed {
                records::of_pods(&known.names_in(&name), |it| zone.count(it, false));
                records::of_pods(&self.pods.names_in(&name), |it| zone.count(it, true));
            }
        }
    }

    /// Removes the zones of removed networks; returns empty reference counts for new ones.
    fn update_networks(&mut self, before: &Sources, after: &Sources, patch: &mut ZonesPatch) -> RefCounts {
        let is_same = before.bridges == after.bridges && before.links == after.links;
        if is_same && before.view.networks == after.view.networks {
            return RefCounts::new();
        }
        let overlays =
            after.view.networks.values().map(|network| (ZoneKey::Overlay(network.id), network.name.as_str()));
        let bridges = after.bridges.iter().map(|name| (ZoneKey::Bridge(name.clone()), name.as_str()));
        // They have no suffix.
        let links = after.links.iter().map(|id| (ZoneKey::Links(id.clone()), ""));
        let mut wanted: BTreeMap<ZoneKey, &str> = overlays.chain(bridges).chain(links).collect();
        self.ref_counts.retain(|key, ref_counts| {
            let stays = wanted.get(key).is_some_and(|name| ref_counts.is_of(name));
            if stays {
                wanted.remove(key);
            } else {
                self.zones.remove(key);
                patch.0.insert(key.clone(), ZonePatch::Remove);
            }
            stays
        });
        wanted.into_iter().map(|(key, network)| (key, ZoneRefCounts::new(network))).collect()
    }
}

/// The addresses of a name on a network of the cluster, as the managers describe it.
pub fn addresses_of(view: &NetworkView, network: NetworkId, name: &str) -> BTreeSet<IpAddr> {
    let zone = ZoneKey::Overlay(network);
    let mut found = BTreeSet::new();
    let mut add = |key: &ZoneKey, it: DnsRecord<'_>| {
        if *key == zone && it.name.eq_ignore_ascii_case(name) {
            found.extend(it.to.map(|(address, _)| address));
        }
    };
    for task in view.endpoints.values() {
        records::task(task, service_of(view, task), &mut add);
    }
    for service in view.services.values() {
        records::service(service, &mut add);
    }
    found
}

/// Applies the differences between two sources to existing zones.
fn update(zones: &mut RefCounts, before: &Sources, after: &Sources) {
    let change = ViewChange::between(&before.view, &after.view);
    let mut changed = BTreeSet::new();
    for (old, now) in &change.endpoints {
        if let Some(task) = old {
            changed.insert(task.task);
            records::task(task, service_of(&before.view, task), &mut |key, it| remove(zones, key, it));
        }
        if let Some(task) = now {
            changed.insert(task.task);
            records::task(task, service_of(&after.view, task), &mut |key, it| add(zones, key, it));
        }
    }
    for id in &change.services {
        let old = before.view.services.get(id);
        let now = after.view.services.get(id);
        if records::has_same_records(old, now) {
            continue;
        }
        // The records of a task also depend on its service.
        let tasks = after.backends.tasks(*id).filter(|task| !changed.contains(task));
        let tasks: Vec<&EndpointView> = tasks.filter_map(|task| after.view.endpoints.get(&task)).collect();
        if let Some(service) = old {
            records::service(service, &mut |key, it| remove(zones, key, it));
        }
        if let Some(service) = now {
            records::service(service, &mut |key, it| add(zones, key, it));
        }
        for task in tasks {
            records::task(task, old, &mut |key, it| remove(zones, key, it));
            records::task(task, now, &mut |key, it| add(zones, key, it));
        }
    }
    let sandboxes: BTreeSet<&SandboxId> = before.local.keys().chain(after.local.keys()).collect();
    for id in sandboxes {
        let old = before.local.get(id);
        let now = after.local.get(id);
        if old != now {
            old.into_iter().flatten().for_each(|local| records::local(local, &mut |key, it| remove(zones, key, it)));
            now.into_iter().flatten().for_each(|local| records::local(local, &mut |key, it| add(zones, key, it)));
        }
    }
}

/// Adds all records to new zones.
fn fill(zones: &mut RefCounts, from: &Sources) {
    let mut add = |key: &ZoneKey, it: DnsRecord<'_>| add(zones, key, it);
    for task in from.view.endpoints.values() {
        records::task(task, service_of(&from.view, task), &mut add);
    }
    for service in from.view.services.values() {
        records::service(service, &mut add);
    }
    for local in from.local.values().flatten() {
        records::local(local, &mut add);
    }
}

fn add(zones: &mut RefCounts, key: &ZoneKey, it: DnsRecord<'_>) {
    if let Some(zone) = zones.get_mut(key) {
        zone.count(it, true);
    }
}

fn remove(zones: &mut RefCounts, key: &ZoneKey, it: DnsRecord<'_>) {
    if let Some(zone) = zones.get_mut(key) {
        zone.count(it, false);
    }
}

fn service_of<'a>(view: &'a NetworkView, task: &EndpointView) -> Option<&'a ServiceView> {
    view.services.get(&task.service?)
}

#[cfg(test)]
mod tests;
