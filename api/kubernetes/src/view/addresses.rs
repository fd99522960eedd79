//! The subnet of the network that all pods share, and the fixed addresses of Services in it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};
use serde_json::Value;
use sha2::{Digest, Sha256};
use skep_proto::model::addressing::overlap;
use skep_proto::model::kube::namespace::{POD_NETWORK, api_address, halves};
use skep_proto::model::{Document, NodeState, kube};

use super::{World, meta};
use crate::kinds::known;

/// 10.42.0.0/16 for pods and 10.43.0.0/16 for Services, as in k3s.
const PREFERRED: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 42, 0, 0), 15);
/// The prefix length of the smallest subnet that is used.
const SMALLEST: u8 = 24;

/// The Service that has each address. Of several, which concurrent writes can cause, it is the one that was written first.
pub type Holders = BTreeMap<Ipv4Addr, Arc<Document>>;

impl World {
    /// `None` until all nodes can run pods on it, or if the cluster's pools have no room.
    pub fn pod_subnet(&self) -> Option<Ipv4Net> {
        let (networks, nodes) = (self.0.networks(), self.0.nodes());
        if let Some(network) = networks.iter().find(|network| network.spec.annotations.name == POD_NETWORK) {
            let pool = network.spec.ipam.first()?;
            let IpNet::V4(subnet) = pool.subnet? else { return None };
            // A user's network of that name may give its containers the addresses of Services.
            return (pool.range == Some(halves(subnet)?.0.into())).then_some(subnet);
        }
        let present = nodes.iter().filter(|node| node.manager.is_some() || node.state != NodeState::Down);
        let is_supported = present.map(|node| node.description.cluster_version).min()? >= kube::VERSION;
        let cluster = self.0.cluster().filter(|_| is_supported)?;
        let allocated = networks.iter().flat_map(|network| &network.subnets).map(|subnet| subnet.subnet);
        let asked = networks.iter().flat_map(|network| &network.spec.ipam).filter_map(|pool| pool.subnet);
        let of_nodes = nodes.iter().flat_map(|node| node.description.data_path.iter().chain(&node.address));
        let used: Vec<IpNet> = allocated.chain(asked).chain(of_nodes.map(|address| IpNet::from(*address))).collect();
        let pools =
            cluster.address_pools.iter().filter_map(|pool| if let IpNet::V4(pool) = pool { Some(*pool) } else { None });
        // At most a quarter of a pool, from its end, since other networks get their subnets from its start.
        let parts = |length: u8| {
            let large = pools.clone().filter(move |pool| pool.prefix_len() + 2 <= length);
            large.flat_map(move |pool| Vec::from_iter(pool.subnets(length).into_iter().flatten()).into_iter().rev())
        };
        let preferred =
            pools.clone().any(|pool| pool.prefix_len() + 2 <= PREFERRED.prefix_len() && pool.contains(&PREFERRED));
        let mut all =
            preferred.then_some(PREFERRED).into_iter().chain((PREFERRED.prefix_len()..=SMALLEST).flat_map(parts));
        all.find(|subnet| !used.iter().any(|other| overlap((*subnet).into(), *other)))
    }

    pub fn address_holders(&self) -> Holders {
        let mut all = self.documents(known("Service"), None);
        all.sort_by_key(|document| std::cmp::Reverse(document.meta.version));
        all.into_iter().filter_map(|document| Some((Self::address_of(&meta::content(&document))?, document))).collect()
    }

    pub fn address_of(service: &Value) -> Option<Ipv4Addr> {
        service["spec"]["clusterIP"].as_str()?.parse().ok()
    }

    /// Whether a Service is of a kind that has an address.
    pub fn needs_address(service: &Value) -> bool {
        service["spec"]["clusterIP"] != "None" && service["spec"]["type"] != "ExternalName"
    }

    /// The address for the Service at `path`: the `wanted` one if it can have it, or else a free one. The search starts
    /// at a hash of the path, so that concurrent writes rarely choose the same.
    pub fn choose_address(
        subnet: Ipv4Net,
        holders: &Holders,
        path: &str,
        wanted: Option<Ipv4Addr>,
    ) -> Option<Ipv4Addr> {
        let usable = u32::from(api_address(subnet)?) + 1..u32::from(subnet.broadcast());
        let start = u32::from_be_bytes(*Sha256::digest(path).first_chunk()?).checked_rem(usable.end - usable.start)?;
        let searched = (usable.start + start..usable.end).chain(usable.clone()).map(Ipv4Addr::from);
        let mut all = wanted.filter(|address| usable.contains(&u32::from(*address))).into_iter().chain(searched);
        all.find(|address| holders.get(address).is_none_or(|holder| holder.path == path))
    }
}
