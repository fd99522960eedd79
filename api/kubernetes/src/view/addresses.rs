//! The fixed addresses of Services in the subnet that all pods share.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use serde_json::Value;
use sha2::{Digest, Sha256};
use skep_proto::model::Document;
use skep_proto::model::document::Kind;
use skep_proto::model::kube::backends::why_forbidden;
use skep_proto::model::kube::namespace::{KubeService, Namespace, api_address};
use skep_proto::model::view::INFRA;

use super::{World, meta};
use crate::kinds::known;

/// The path of the Service that has each address. Of several, which concurrent writes can cause, it is the one that was written first.
pub type Holders = BTreeMap<Ipv4Addr, String>;

impl World {
    /// `None` if the cluster's pools have no room.
    pub fn pod_subnet(&self) -> Option<Ipv4Net> {
        skep_core::pod_network::subnet(&self.0)
    }

    /// Why no Service may lead to an address. The cluster's own range has the tasks of all networks.
    pub fn why_no_backend(&self, address: IpAddr) -> Option<String> {
        let infra = self.0.cluster().and_then(|cluster| cluster.infra).unwrap_or(INFRA.into());
        let own = || infra.contains(&address).then(|| format!("may not be in the cluster's own range ({infra})"));
        why_forbidden(address).map(str::to_owned).or_else(own)
    }

    pub fn address_holders(&self) -> Holders {
        let mut all = self.documents(known("Service"), None);
        all.sort_by_key(|document| std::cmp::Reverse(document.meta.version));
        let stored = all.iter().filter_map(|one| Some((Self::address_of(&meta::content(one))?, one.path.clone())));
        // The Services of `skep apply` have no documents.
        let applied = self.0.documents(&Kind::Applied.prefix());
        let records = applied.iter().filter_map(|one| self.0.document(&Namespace::path(one.namespace()))?.read().ok());
        let applied = records.flat_map(|Namespace { name, services, .. }| {
            let holder =
                move |service: KubeService| Some((service.address?, Document::path("services", &name, &service.name)));
            services.into_iter().filter_map(holder)
        });
        stored.chain(applied).collect()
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
        all.find(|address| holders.get(address).is_none_or(|holder| holder == path))
    }
}
