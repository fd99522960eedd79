//! The names of Services and pods on the shared network (Kubernetes DNS-Based Service Discovery, 1.1.0).

use std::net::IpAddr;

use skep_proto::model::NetworkId;
use skep_proto::model::kube::backends::Pod;
use skep_proto::model::kube::namespace::{API_NAMES, DNS_SERVICE, KubeService, api_address, dns_address};
use skep_proto::model::service::Protocol;

use super::{Pods, Resolved};
use crate::dns::record::Record;

/// A name, with an address unless it only exists. The first name of an address answers reverse queries.
pub type Name = (String, Option<IpAddr>);

/// What follows `SERVICE.NAMESPACE`, the complete name first.
const DOMAINS: [&str; 3] = [".svc.cluster.local", ".svc", ""];

impl Pods {
    pub fn network(&self) -> Option<NetworkId> {
        self.network.map(|(id, _)| id)
    }

    pub fn names_of_api(&self) -> Vec<Name> {
        let address = self.network.and_then(|(_, subnet)| api_address(subnet)).map(IpAddr::V4);
        API_NAMES.map(|name| (name.to_owned(), address)).into()
    }

    pub fn names_in(&self, namespace: &str) -> Vec<Name> {
        let mut names = if namespace == DNS_SERVICE.0 { self.names_of_resolver() } else { Vec::new() };
        let Some(resolved) = self.namespaces.get(namespace) else { return names };
        resolved.spec.services.iter().for_each(|service| add_names(resolved, service, &mut names));
        let of_pod = |address| (format!("{}.{namespace}.pod.cluster.local", dashed(address)), Some(address));
        names.extend(resolved.pods.values().filter_map(|pod| pod.address).map(of_pod));
        names
    }

    /// A stored Service of the same name takes its place.
    fn names_of_resolver(&self) -> Vec<Name> {
        let (namespace, name) = DNS_SERVICE;
        let mut stored = self.namespaces.get(namespace).into_iter().flat_map(|own| &own.spec.services);
        if stored.any(|service| service.name == name) {
            return Vec::new();
        }
        let address = self.network.and_then(|(_, subnet)| dns_address(subnet)).map(IpAddr::V4);
        DOMAINS.map(|domain| (format!("{name}.{namespace}{domain}"), address)).into()
    }
}

fn add_names(namespace: &Resolved, service: &KubeService, names: &mut Vec<Name>) {
    // Pods with Docker's defaults are only on their namespace's network, whose zone then answers.
    if namespace.selected(service).any(|pod| pod.address.is_none() && !pod.addresses.is_empty()) {
        return;
    }
    let own = format!("{}.{}", service.name, namespace.spec.name);
    let mut add = |name: &str, address: Option<IpAddr>| {
        names.extend(DOMAINS.map(|domain| (format!("{name}{domain}"), address)));
    };
    if !service.external_name.is_empty() {
        let alias = Record::Alias(service.external_name.trim_end_matches('.').to_owned());
        return names.extend(DOMAINS.map(|domain| (alias.name(&format!("{own}{domain}")), None)));
    }
    let is_named = |pod: &Pod| namespace.workload(pod).subdomain == service.name && !pod.hostname.is_empty();
    // Members find each other before they are ready.
    for pod in namespace.selected(service).filter(|pod| is_named(pod)) {
        add(&format!("{}.{own}", pod.hostname), pod.address);
    }
    let mut hosts = Vec::new();
    if let Some(address) = service.address {
        add(&own, Some(address.into()));
        hosts.push((own.clone(), Vec::new()));
    }
    for backend in if service.address.is_none() { namespace.backends(service) } else { Vec::new() } {
        let Some(address) = backend.address else { continue };
        let host = format!(
            "{}.{own}",
            if backend.hostname.is_empty() { dashed(address) } else { backend.hostname.to_owned() }
        );
        add(&host, Some(address));
        add(&own, Some(address));
        hosts.push((host, backend.ports));
    }
    for (host, ports) in hosts {
        for port in &service.ports {
            let target = ports.iter().find(|known| (known.protocol, known.port) == (port.protocol, port.port));
            let number = target.map_or(port.port, |known| known.target);
            let record = Record::Server { port: number, host: format!("{host}{}", DOMAINS[0]) };
            let protocol = if port.protocol == Protocol::Udp { "udp" } else { "tcp" };
            let by_port = (!port.name.is_empty()).then(|| format!("_{}._{protocol}.{own}", port.name));
            let owners = by_port.into_iter().chain([own.clone()]);
            names.extend(owners.map(|owner| (record.name(&format!("{owner}{}", DOMAINS[0])), None)));
        }
    }
}

fn dashed(address: IpAddr) -> String {
    address.to_string().replace('.', "-")
}
