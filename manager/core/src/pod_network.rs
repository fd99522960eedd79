//! The subnet of the network that all pods share, which kubectl and `skep apply` must agree on.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use skep_proto::model::NetworkSpec;
use skep_proto::model::addressing::overlap;
use skep_proto::model::kube::namespace::{POD_NETWORK, halves, shared_network};

use crate::view::View;

/// 10.42.0.0/16 for pods and 10.43.0.0/16 for Services, as in k3s.
const PREFERRED: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 42, 0, 0), 15);
/// The prefix length of the smallest subnet that is used.
const SMALLEST: u8 = 24;

/// The subnet that the network has, or is to get. `None` if the cluster's pools have no room.
pub fn subnet(state: &View) -> Option<Ipv4Net> {
    let networks = state.networks();
    let nodes = state.nodes();
    if let Some(network) = networks.iter().find(|network| network.spec.annotations.name == POD_NETWORK) {
        let pool = network.spec.ipam.first()?;
        let IpNet::V4(subnet) = pool.subnet? else { return None };
        // A user's network of that name may give its containers the addresses of Services.
        return (pool.range == Some(halves(subnet)?.0.into())).then_some(subnet);
    }
    let cluster = state.cluster()?;
    let allocated = networks.iter().flat_map(|network| &network.subnets).map(|subnet| subnet.subnet);
    let asked = networks.iter().flat_map(|network| &network.spec.ipam).filter_map(|pool| pool.subnet);
    let of_nodes = nodes.iter().flat_map(|node| node.description.data_path.iter().chain(&node.address));
    let used: Vec<IpNet> = allocated.chain(asked).chain(of_nodes.map(|address| IpNet::from(*address))).collect();
    let pools =
        cluster.address_pools.iter().filter_map(|pool| if let IpNet::V4(pool) = pool { Some(*pool) } else { None });
    // At most a quarter of a pool, from its end, since other networks get their subnets from its start.
    let parts = |length: u8| {
        let large = pools.clone().filter(move |pool| pool.prefix_len() + 2 <= length);
        large.flat_map(move |pool| pool.subnets(length).into_iter().flatten().collect::<Vec<_>>().into_iter().rev())
    };
    let preferred =
        pools.clone().any(|pool| pool.prefix_len() + 2 <= PREFERRED.prefix_len() && pool.contains(&PREFERRED));
    let mut all = preferred.then_some(PREFERRED).into_iter().chain((PREFERRED.prefix_len()..=SMALLEST).flat_map(parts));
    all.find(|subnet| !used.iter().any(|other| overlap((*subnet).into(), *other)))
}

/// What the planner of the Kubernetes API creates before it includes the first pods.
pub fn missing(state: &View) -> Option<NetworkSpec> {
    if state.networks().iter().any(|network| network.spec.annotations.name == POD_NETWORK) {
        return None;
    }
    Some(shared_network(subnet(state)?))
}
