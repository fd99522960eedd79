//! The pods of Kubernetes' namespaces, and what follows from selecting them: the addresses and names of Services, and
//! the rules of network policies.
//!
//! A change is resolved for the namespaces that it concerns, each as a whole.

pub mod host_relay;
pub mod names;
pub mod policy;
mod services;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use ipnet::{IpNet, Ipv4Net};
use skep_proto::model::NetworkId;
use skep_proto::model::kube::backends::Resolved;
use skep_proto::model::kube::namespace::{DNS_SERVICE, POD_NETWORK};
use skep_proto::model::view::NetworkView;

use super::change::{Backends, ViewChange};

/// The pods in a view. Copies share equal parts.
#[derive(Debug, Clone, Default)]
pub struct Pods {
    /// The network that all namespaces share, if this node has it.
    network: Option<(NetworkId, Ipv4Net)>,
    namespaces: OrdMap<String, Arc<Resolved>>,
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
        before: &NetworkView,
        after: &NetworkView,
        backends: &Backends,
        change: &ViewChange<'_>,
    ) -> BTreeSet<String> {
        let services = change.services.iter().filter_map(|id| after.services.get(id).or(before.services.get(id)));
        let known =
            services.map(|service| namespace_of(&service.name)).filter(|name| self.namespaces.contains_key(*name));
        let names = known.map(str::to_owned).chain(change.namespaces.iter().cloned()).collect();
        self.resolve(after, backends, &names);
        names
    }

    /// The subnet of the shared network, if that is among these.
    pub fn subnet_among(&self, networks: &BTreeSet<NetworkId>) -> Option<Ipv4Net> {
        self.network.filter(|(id, _)| networks.contains(id)).map(|(_, subnet)| subnet)
    }

    /// The namespaces that may have names.
    pub fn names(&self) -> BTreeSet<String> {
        self.namespaces.keys().cloned().chain([DNS_SERVICE.0.to_owned()]).collect()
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
            let tasks_of = |service: &str| {
                let tasks = ids.get(service).into_iter().flat_map(|id| backends.tasks(*id));
                tasks.filter_map(|task| view.endpoints.get(&task)).collect()
            };
            self.namespaces.insert(name.clone(), Arc::new(Resolved::new(spec, network, tasks_of)));
        }
    }
}

/// Whether sandboxes on the network may be pods.
pub fn is_for_pods(view: &NetworkView, network: NetworkId) -> bool {
    let name = view.networks.get(&network).map_or("", |network| &network.name);
    name == POD_NETWORK || view.namespaces.contains_key(namespace_of(name))
}

/// Of a service, a task or a network: their names begin with their stack's.
pub fn namespace_of(name: &str) -> &str {
    name.split_once('_').map_or("", |(namespace, _)| namespace)
}
