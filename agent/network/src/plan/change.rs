//! The differences between two views, computed in proportion to their size, and the tasks of each service.

use std::collections::{BTreeMap, BTreeSet};

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use skep_proto::model::view::{EndpointView, NetworkView, Peer};
use skep_proto::model::{NetworkId, ServiceId, TaskId};

use super::pods::namespace_of;

#[derive(Debug, Clone, Default)]
pub struct ViewChange<'a> {
    /// Whether networks differ, on which everything else depends.
    pub has_other_networks: bool,
    /// Changed nodes, before and after.
    pub peers: Vec<(Option<&'a Peer>, Option<&'a Peer>)>,
    /// Services that were added, changed or removed, or whose tasks were.
    pub services: BTreeSet<ServiceId>,
    /// Namespaces of Kubernetes that were added, changed or removed.
    pub namespaces: BTreeSet<String>,
    /// Changed tasks, before and after.
    pub endpoints: Vec<(Option<&'a EndpointView>, Option<&'a EndpointView>)>,
}

impl<'a> ViewChange<'a> {
    /// Compares two views. This is cheap when one was created from a copy of the other.
    pub fn between(before: &'a NetworkView, after: &'a NetworkView) -> Self {
        let mut change = Self {
            has_other_networks: before.networks != after.networks,
            peers: before.peers.diff(&after.peers).map(sides).collect(),
            endpoints: before.endpoints.diff(&after.endpoints).map(sides).collect(),
            ..Self::default()
        };
        for item in before.services.diff(&after.services) {
            let (DiffItem::Add(id, _) | DiffItem::Remove(id, _) | DiffItem::Update { new: (id, _), .. }) = item;
            change.services.insert(*id);
        }
        for item in before.namespaces.diff(&after.namespaces) {
            let (DiffItem::Add(name, _) | DiffItem::Remove(name, _) | DiffItem::Update { new: (name, _), .. }) = item;
            change.namespaces.insert(name.clone());
        }
        let tasks = change.endpoints.iter().flat_map(|(old, new)| old.iter().chain(new));
        change.services.extend(tasks.filter_map(|task| task.service));
        change.add_owners([before, after]);
        change
    }

    /// The frontends of a namespace may lead to any of its pods.
    fn add_owners(&mut self, views: [&NetworkView; 2]) {
        for view in views.into_iter().filter(|view| !view.namespaces.is_empty()) {
            let of_services = self.services.iter().filter_map(|id| Some(namespace_of(&view.services.get(id)?.name)));
            let names: BTreeSet<_> = of_services.chain(self.namespaces.iter().map(String::as_str)).collect();
            let frontends =
                names.into_iter().filter_map(|name| view.namespaces.get(name)).flat_map(|one| one.frontends());
            let owners: BTreeSet<_> = frontends.map(|(_, frontend)| &frontend.owner).collect();
            if !owners.is_empty() {
                self.services.extend(view.services.values().filter(|one| owners.contains(&one.name)).map(|one| one.id));
            }
        }
    }

    /// The same, with the unchanged tasks of changed nodes among the changed tasks: the way to them may be another one.
    pub fn with_paths(before: &'a NetworkView, after: &'a NetworkView) -> Self {
        let mut change = Self::between(before, after);
        let nodes: BTreeSet<_> = change.peers.iter().filter_map(|(old, new)| Some(old.or(*new)?.node)).collect();
        if nodes.is_empty() {
            return change;
        }
        for task in after.endpoints.values().filter(|task| nodes.contains(&task.node)) {
            if before.endpoints.get(&task.task) == Some(task) {
                change.endpoints.push((Some(task), Some(task)));
                change.services.extend(task.service);
            }
        }
        change.add_owners([before, after]);
        change
    }

    pub fn is_empty(&self) -> bool {
        !self.has_other_networks
            && self.peers.is_empty()
            && self.services.is_empty()
            && self.namespaces.is_empty()
            && self.endpoints.is_empty()
    }

    /// `before` without the removed tasks, and with draining tasks marked as such: the effect of all removals without
    /// any addition.
    pub fn withdrawn(&self, before: &NetworkView) -> NetworkView {
        let mut left = before.clone();
        for (old, new) in &self.endpoints {
            let Some(old) = old else { continue };
            match new {
                Some(new) if new.addresses == old.addresses && new.service == old.service => {
                    left.endpoints
                        .insert(old.task, EndpointView { serving: old.serving && new.serving, ..(*old).clone() });
                }
                _ => drop(left.endpoints.remove(&old.task)),
            }
        }
        left
    }

    /// Networks of the changed services and tasks, before or after the change.
    pub fn networks(&self, before: &NetworkView, after: &NetworkView) -> BTreeSet<NetworkId> {
        let of_tasks = self.endpoints.iter().flat_map(|(old, new)| old.iter().chain(new));
        let of_tasks = of_tasks.flat_map(|task| task.addresses.iter().map(|address| address.network));
        let services = self.services.iter().flat_map(|id| [before.services.get(id), after.services.get(id)]).flatten();
        let of_services = services.flat_map(|service| {
            service.virtual_ips.iter().map(|vip| vip.network).chain(service.aliases.keys().copied())
        });
        of_tasks.chain(of_services).collect()
    }
}

fn sides<'a, K, V>(item: DiffItem<'a, 'a, K, V>) -> (Option<&'a V>, Option<&'a V>) {
    match item {
        DiffItem::Add(_, new) => (None, Some(new)),
        DiffItem::Remove(_, old) => (Some(old), None),
        DiffItem::Update { old: (_, old), new: (_, new) } => (Some(old), Some(new)),
    }
}

/// Tasks by service. Searching all tasks for each service would take quadratic time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backends(OrdMap<ServiceId, OrdSet<TaskId>>);

impl Backends {
    pub fn of(view: &NetworkView) -> Self {
        let mut all: BTreeMap<ServiceId, Vec<TaskId>> = BTreeMap::new();
        for endpoint in view.endpoints.values() {
            if let Some(service) = endpoint.service {
                all.entry(service).or_default().push(endpoint.task);
            }
        }
        Self(all.into_iter().map(|(service, tasks)| (service, OrdSet::from(tasks))).collect())
    }

    /// Applies the difference to another view.
    pub fn update(&mut self, change: &ViewChange<'_>) {
        for old in change.endpoints.iter().filter_map(|(old, _)| *old) {
            let Some(service) = old.service else { continue };
            if let Some(tasks) = self.0.get_mut(&service) {
                tasks.remove(&old.task);
                if tasks.is_empty() {
                    self.0.remove(&service);
                }
            }
        }
        for new in change.endpoints.iter().filter_map(|(_, new)| *new) {
            if let Some(service) = new.service {
                self.0.entry(service).or_default().insert(new.task);
            }
        }
    }

    pub fn tasks(&self, service: ServiceId) -> impl Iterator<Item = TaskId> {
        self.0.get(&service).into_iter().flatten().copied()
    }

    /// The tasks behind a service's addresses and ports: those that serve, or without any, those that are starting.
    pub fn reachable<'a>(&self, view: &'a NetworkView, service: ServiceId) -> Vec<&'a EndpointView> {
        let all = || self.0.get(&service).into_iter().flatten().filter_map(|task| view.endpoints.get(task));
        let is_served = all().any(|task| task.serving);
        all().filter(|task| if is_served { task.serving } else { task.is_starting }).collect()
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::NodeId;

    use super::*;

    fn task(id: u128, serving: bool) -> EndpointView {
        let name = format!("web.{id}");
        EndpointView {
            task: TaskId(id),
            service: None,
            node: NodeId(1),
            name,
            addresses: Vec::new(),
            mesh: None,
            serving,
            is_canary: false,
            is_starting: false,
            spec_version: 0,
        }
    }

    fn view(tasks: impl IntoIterator<Item = EndpointView>) -> NetworkView {
        NetworkView { endpoints: tasks.into_iter().map(|task| (task.task, task)).collect(), ..NetworkView::default() }
    }

    #[test]
    fn a_withdrawn_view_has_all_removals_and_no_additions() {
        let before = view([task(1, true), task(2, true), task(3, true), task(4, false)]);
        let moved = EndpointView { service: Some(ServiceId(9)), ..task(3, true) };
        let after = view([task(2, false), moved, task(4, true), task(5, true)]);
        let left = ViewChange::between(&before, &after).withdrawn(&before);
        assert_eq!(left, view([task(2, false), task(4, false)]));
    }
}
