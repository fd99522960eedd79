//! The virtual addresses of Services, and that of the Kubernetes API.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use skep_proto::model::NetworkId;
use skep_proto::model::kube::backends::with_same_ports;
use skep_proto::model::kube::namespace::{API_PORT, KubeService, api_address};
use skep_proto::model::pod::PortRedirect;
use skep_proto::model::service::Protocol;
use skep_proto::model::view::NetworkView;

use super::{Pods, Resolved};
use crate::config::node_addresses;
use crate::plan::balance;
use crate::plan::vip::{Changed, VipBackends, Vips};

impl Pods {
    /// Adds all addresses to `vips`. Pods keep their numbers from `known` as far as possible.
    pub fn add_vips(&self, vips: &mut Vips, known: &Vips, view: &NetworkView, infra: IpNet) {
        for namespace in self.namespaces.values() {
            vips.extend(self.vips_of(namespace, known));
        }
        let Some((network, Some(address))) = self.network.map(|(id, subnet)| (id, api_address(subnet))) else { return };
        let managers = view.peers.values().filter(|peer| peer.serves_api);
        let tasks = managers.filter_map(|peer| Some(node_addresses(infra, peer.index)?.mesh.into())).collect();
        let redirects = vec![PortRedirect { protocol: Protocol::Tcp, port: 443, target: API_PORT }];
        vips.insert((network, address.into()), Arc::new(VipBackends { tasks, redirects, only_listed: true }));
    }

    /// Updates `vips` for the namespaces with these names, which were as in `before`. Returns the differences.
    pub fn update_vips(&self, before: &Self, names: &BTreeSet<String>, vips: &mut Vips) -> Changed {
        let known = vips.clone();
        let mut changed = Changed::new();
        let earlier = names.iter().filter_map(|name| before.namespaces.get(name));
        for key in earlier.flat_map(|namespace| &namespace.spec.services).filter_map(|service| before.key(service)) {
            changed.entry(key).or_insert_with(|| (vips.remove(&key), None));
        }
        for namespace in names.iter().filter_map(|name| self.namespaces.get(name)) {
            for (key, target) in self.vips_of(namespace, &known) {
                vips.insert(key, target.clone());
                changed.insert(key, (known.get(&key).cloned(), Some(target)));
            }
        }
        changed.retain(|_, (before, after)| before != after);
        changed
    }

    /// The addresses of Services with session affinity.
    pub fn sticky(&self) -> impl Iterator<Item = (NetworkId, IpAddr)> {
        let services = self.namespaces.values().flat_map(|namespace| &namespace.spec.services);
        services.filter(|service| service.is_sticky).filter_map(|service| self.key(service))
    }

    /// The addresses as one client has them: behind a sticky one is a single pod. It is chosen by rendezvous hashing, so
    /// that few clients move when pods come and go.
    pub fn vips_for(&self, client: &impl Hash, vips: &Vips) -> Vips {
        let weight = |task: &&IpAddr| {
            let mut hasher = DefaultHasher::new();
            (client, task).hash(&mut hasher);
            hasher.finish()
        };
        let mut own = vips.clone();
        for (key, all) in self.sticky().filter_map(|key| Some((key, vips.get(&key)?))) {
            let tasks = all.tasks.iter().max_by_key(weight).into_iter().copied().collect();
            own.insert(
                key,
                Arc::new(VipBackends { tasks, redirects: all.redirects.clone(), only_listed: all.only_listed }),
            );
        }
        own
    }

    fn key(&self, service: &KubeService) -> Option<(NetworkId, IpAddr)> {
        Some((self.network?.0, service.address?.into()))
    }

    fn vips_of(&self, namespace: &Resolved, known: &Vips) -> Vec<((NetworkId, IpAddr), Arc<VipBackends>)> {
        let with_address = namespace.spec.services.iter().filter_map(|service| Some((self.key(service)?, service)));
        let vip = |(key, service): (_, &KubeService)| {
            let pods = with_same_ports(namespace.backends(service));
            let redirects = pods.first().map(|first| first.ports.clone()).unwrap_or_default();
            let wanted = pods.iter().filter_map(|pod| pod.address).collect();
            let tasks = balance::arrange(known.get(&key).map_or(&[], |known| &known.tasks), &wanted);
            (key, Arc::new(VipBackends { tasks, redirects, only_listed: true }))
        };
        with_address.map(vip).collect()
    }
}
