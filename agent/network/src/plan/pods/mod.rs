//! The pods of Kubernetes' namespaces, and what follows from selecting them: the addresses and names of Services, and
//! the rules of network policies.
//!
//! A change is resolved for the namespaces that it concerns, each as a whole.

pub mod names;
pub mod policy;
mod services;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;
use ipnet::{IpNet, Ipv4Net};
use skep_proto::model::kube::namespace::{Namespace, POD_INDEX_LABEL, POD_NAME_LABEL, POD_NETWORK, Workload};
use skep_proto::model::kube::selector::Selector;
use skep_proto::model::view::{EndpointView, NetworkView};
use skep_proto::model::{Labels, NetworkId, TaskId};

use super::change::{Backends, Change};

/// The pods in a view. Copies share equal parts.
#[derive(Debug, Clone, Default)]
pub struct Pods {
    /// The network that all namespaces share, if this node has it.
    network: Option<(NetworkId, Ipv4Net)>,
    namespaces: OrdMap<String, Arc<Resolved>>,
}

/// A namespace with its pods.
#[derive(Debug)]
struct Resolved {
    spec: Arc<Namespace>,
    pods: BTreeMap<TaskId, Pod>,
}

#[derive(Debug)]
struct Pod {
    /// A position in the namespace's workloads.
    workload: usize,
    /// Empty if it has none of its own.
    hostname: String,
    /// Only for a member of a StatefulSet, and a pod that was labelled; the others have those of their workload.
    labels: Option<Labels>,
    /// On all networks that this node has.
    addresses: Vec<IpAddr>,
    /// On the shared network, which pods of earlier releases lack.
    address: Option<IpAddr>,
    serving: bool,
}

impl Pods {
    pub fn of(view: &NetworkView, backends: &Backends) -> Self {
        let network = view.networks.values().find(|network| network.name == POD_NETWORK).and_then(|network| {
            let IpNet::V4(subnet) = network.subnets.first()?.subnet else { return None };
            Some((network.id, subnet))
        });
        let mut pods = Self { network, ..Self::default() };
        pods.resolve(view, backends, &view.namespaces.keys().cloned().collect());
        pods
    }

    /// Follows a change in which the networks stay. `backends` must match `after`. Returns the names of the namespaces
    /// that it concerns.
    pub fn update(
        &mut self,
        (before, after): (&NetworkView, &NetworkView),
        backends: &Backends,
        change: &Change<'_>,
    ) -> BTreeSet<String> {
        let services = change.services.iter().filter_map(|id| after.services.get(id).or(before.services.get(id)));
        let known =
            services.map(|service| namespace_of(&service.name)).filter(|name| self.namespaces.contains_key(*name));
        let names = known.map(str::to_owned).chain(change.namespaces.iter().cloned()).collect();
        self.resolve(after, backends, &names);
        names
    }

    pub fn names(&self) -> BTreeSet<String> {
        self.namespaces.keys().cloned().collect()
    }

    fn resolve(&mut self, view: &NetworkView, backends: &Backends, names: &BTreeSet<String>) {
        if names.is_empty() {
            return;
        }
        let services = view.services.values().filter(|service| names.contains(namespace_of(&service.name)));
        let ids: BTreeMap<&str, _> = services.map(|service| (service.name.as_str(), service.id)).collect();
        let network = self.network.map(|(id, _)| id);
        for name in names {
            let Some(spec) = view.namespaces.get(name) else {
                self.namespaces.remove(name);
                continue;
            };
            let mut pods = BTreeMap::new();
            for (position, workload) in spec.workloads.iter().enumerate() {
                let tasks = ids.get(workload.service.as_str()).into_iter().flat_map(|id| backends.tasks(*id));
                let endpoints = tasks.filter_map(|task| view.endpoints.get(&task));
                pods.extend(endpoints.map(|task| (task.task, Pod::new(task, (position, workload), network))));
            }
            self.namespaces.insert(name.clone(), Arc::new(Resolved { spec: spec.clone(), pods }));
        }
    }
}

/// Whether sandboxes on the network may be pods.
pub fn is_for_pods(view: &NetworkView, network: NetworkId) -> bool {
    let name = view.networks.get(&network).map_or("", |network| &network.name);
    name == POD_NETWORK || view.namespaces.contains_key(namespace_of(name))
}

/// Of a service, a task or a network: their names begin with their stack's.
fn namespace_of(name: &str) -> &str {
    name.split_once('_').map_or("", |(namespace, _)| namespace)
}

impl Resolved {
    fn workload(&self, pod: &Pod) -> &Workload {
        &self.spec.workloads[pod.workload]
    }

    fn labels<'a>(&'a self, pod: &'a Pod) -> &'a Labels {
        pod.labels.as_ref().unwrap_or(&self.workload(pod).labels)
    }

    fn select<'a>(&'a self, selector: &'a Selector) -> impl Iterator<Item = &'a Pod> {
        self.pods.values().filter(|pod| selector.matches(self.labels(pod)))
    }
}

impl Pod {
    fn new(task: &EndpointView, (position, workload): (usize, &Workload), network: Option<NetworkId>) -> Self {
        let shared = task.addresses.iter().find(|own| Some(own.network) == network);
        let mut pod = Self {
            workload: position,
            hostname: workload.hostname.clone(),
            labels: None,
            addresses: task.addresses.iter().map(|own| own.address.addr()).collect(),
            address: shared.map(|own| own.address.addr()),
            serving: task.serving,
        };
        if let Some(ordinal) = task.slot().and_then(|slot| slot.checked_sub(1)).filter(|_| workload.has_members) {
            pod.hostname = format!("{}-{ordinal}", workload.hostname);
            let own = [(POD_NAME_LABEL, pod.hostname.clone()), (POD_INDEX_LABEL, ordinal.to_string())];
            let own = own.map(|(key, value)| (key.to_owned(), value));
            pod.labels = Some(workload.labels.clone().into_iter().chain(own).collect());
        }
        pod.labels = workload.own_labels(task.task).cloned().or(pod.labels);
        pod
    }
}
