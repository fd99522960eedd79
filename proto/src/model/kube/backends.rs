//! The backends of a Service: the pods that it selects, or the addresses that a client has written. Its address, its
//! names, its published ports and its routes all read this one list.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::namespace::{KubeService, NamedPort, Namespace, POD_INDEX_LABEL, POD_NAME_LABEL, ServicePort, Workload};
use super::selector::Selector;
use crate::model::pod::PortRedirect;
use crate::model::service::Protocol;
use crate::model::view::{EndpointView, NetworkView};
use crate::model::{Labels, NetworkId, TaskId};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenAddress {
    pub address: Ipv4Addr,
    /// May be empty.
    pub hostname: String,
    /// By the names of the Service's ports.
    pub ports: Vec<NamedPort>,
    pub location: Location,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    /// A pod of the Service's namespace, by the id of its task.
    Pod(String),
    /// Any other address of an overlay network, to which nodes have no route.
    Overlay,
    Outside,
}

/// A published port or a route that leads to a port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frontend {
    /// The name of the cluster's service that holds the port or route.
    pub owner: String,
    pub listener: Listener,
    pub protocol: Protocol,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Listener {
    Port(u16),
    /// By its address.
    Route(String),
}

/// A namespace with its pods.
#[derive(Debug, PartialEq, Eq)]
pub struct Resolved {
    pub spec: Arc<Namespace>,
    pub pods: BTreeMap<TaskId, Pod>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Pod {
    task: TaskId,
    /// A position in the namespace's workloads.
    workload: usize,
    spec_version: u64,
    /// Empty if it has none of its own.
    pub hostname: String,
    /// Only for a member of a StatefulSet, and a pod that was labelled; the others have those of their template.
    labels: Option<Labels>,
    /// On all networks that this node has.
    pub addresses: Vec<IpAddr>,
    /// On the shared network, which pods with Docker's defaults lack.
    pub address: Option<IpAddr>,
    mesh: Option<IpAddr>,
    serving: bool,
    /// Another task holds the name of its member.
    is_displaced: bool,
}

pub struct Backend<'a> {
    task: Option<TaskId>,
    /// Where pods reach it.
    pub address: Option<IpAddr>,
    /// Where nodes reach it.
    mesh: Option<IpAddr>,
    /// Below the Service's name; may be empty.
    pub hostname: &'a str,
    /// The ports of the Service that it has.
    pub ports: Vec<PortRedirect>,
}

/// Why no Service may lead to an address, in Kubernetes' words.
pub fn why_forbidden(address: IpAddr) -> Option<&'static str> {
    match address.to_canonical() {
        any if any.is_loopback() => Some("may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        any if any.is_unspecified() => Some("may not be unspecified"),
        any if any.is_multicast() => Some("may not be a multicast address"),
        IpAddr::V4(v4) if v4.is_link_local() => Some("may not be in the link-local range (169.254.0.0/16)"),
        IpAddr::V6(v6) if v6.is_unicast_link_local() => Some("may not be in the link-local range (fe80::/10)"),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

impl Resolved {
    /// `tasks_of` returns the tasks of a service by its name. `network` is the one that all pods share.
    pub fn new<'a>(
        spec: &Arc<Namespace>,
        network: Option<NetworkId>,
        mut tasks_of: impl FnMut(&str) -> Vec<&'a EndpointView>,
    ) -> Self {
        let mut pods = BTreeMap::new();
        for (position, workload) in spec.workloads.iter().enumerate() {
            let tasks = tasks_of(&workload.service).into_iter();
            let mut own: Vec<_> = tasks.map(|task| Pod::new(task, position, workload, network)).collect();
            if workload.has_members {
                mark_displaced(&mut own);
            }
            pods.extend(own.into_iter().map(|pod| (pod.task, pod)));
        }
        Self { spec: Arc::clone(spec), pods }
    }

    /// For frontends. It reads all tasks of the view.
    pub fn of(spec: &Arc<Namespace>, view: &NetworkView) -> Self {
        let mut tasks: BTreeMap<_, _> = spec.workloads.iter().map(|one| (one.service.as_str(), Vec::new())).collect();
        for task in view.endpoints.values() {
            let service = task.service.and_then(|id| view.services.get(&id));
            if let Some(own) = service.and_then(|service| tasks.get_mut(service.name.as_str())) {
                own.push(task);
            }
        }
        Self::new(spec, None, |name| tasks.remove(name).unwrap_or_default())
    }

    pub fn workload(&self, pod: &Pod) -> &Workload {
        let workload = &self.spec.workloads[pod.workload];
        workload.earlier.get(&pod.spec_version).unwrap_or(workload)
    }

    pub fn labels<'a>(&'a self, pod: &'a Pod) -> &'a Labels {
        pod.labels.as_ref().unwrap_or(&self.workload(pod).labels)
    }

    pub fn select<'a>(&'a self, selector: &'a Selector) -> impl Iterator<Item = &'a Pod> {
        self.pods.values().filter(|pod| selector.matches(self.labels(pod)))
    }

    /// The pods that a Service selects, ready or not; of each member, only its holder.
    pub fn selected<'a>(&'a self, service: &'a KubeService) -> impl Iterator<Item = &'a Pod> {
        let all = (!service.selector.is_empty()).then(|| self.select(&service.selector));
        all.into_iter().flatten().filter(|pod| !pod.is_displaced)
    }

    /// Those that get new connections.
    pub fn backends<'a>(&'a self, service: &'a KubeService) -> Vec<Backend<'a>> {
        let ports = |target: &dyn Fn(&ServicePort) -> Option<u16>| {
            let redirect = |port: &ServicePort| {
                Some(PortRedirect { protocol: port.protocol, port: port.port, target: target(port)? })
            };
            service.ports.iter().filter_map(redirect).collect()
        };
        let pods = self.selected(service).filter(|pod| pod.serving || service.publishes_unready).map(|pod| Backend {
            task: Some(pod.task),
            address: pod.address,
            mesh: pod.mesh,
            hostname: if self.workload(pod).subdomain == service.name { &pod.hostname } else { "" },
            ports: ports(&|port| self.workload(pod).port(&port.target, port.protocol)),
        });
        let written = service.addresses.iter().map(|written| {
            let address = Some(written.address.into());
            let (task, mesh) = match &written.location {
                Location::Pod(id) => id
                    .parse()
                    .ok()
                    .and_then(|id| self.pods.get(&id))
                    .map_or((None, None), |pod| (Some(pod.task), pod.mesh)),
                Location::Overlay => (None, None),
                Location::Outside => (None, address),
            };
            let number = |port: &ServicePort| {
                Some(written.ports.iter().find(|own| own.name == port.name && own.protocol == port.protocol)?.number)
            };
            Backend { task, address, mesh, hostname: &written.hostname, ports: ports(&number) }
        });
        pods.chain(written).filter(|backend| backend.ports.is_empty() == service.ports.is_empty()).collect()
    }

    /// The port to which a frontend leads, and the servers as nodes reach them.
    pub fn behind(&self, service: &KubeService, frontend: &Frontend) -> (u16, Vec<(Option<TaskId>, Ipv4Addr)>) {
        let mut all = self.backends(service);
        all.retain_mut(|backend| {
            backend.ports.retain(|own| (own.protocol, own.port) == (frontend.protocol, frontend.port));
            backend.mesh.is_some() && !backend.ports.is_empty()
        });
        let all = with_same_ports(all);
        let server = |backend: &Backend<'_>| match backend.mesh? {
            IpAddr::V4(address) => Some((backend.task, address)),
            IpAddr::V6(_) => None,
        };
        (all.first().map_or(frontend.port, |first| first.ports[0].target), all.iter().filter_map(server).collect())
    }
}

/// An update prepares the next task of a member while the present one runs. The holder is the task that serves, and
/// otherwise the one with the earlier spec.
fn mark_displaced(pods: &mut [Pod]) {
    pods.sort_by_cached_key(|pod| (pod.hostname.clone(), Reverse(pod.serving), pod.spec_version, pod.task));
    for member in pods.chunk_by_mut(|one, other| one.hostname == other.hostname) {
        member[1..].iter_mut().for_each(|pod| pod.is_displaced = true);
    }
}

/// An address translates each port in one way. Of the backends with the most ports, this is the largest group with
/// equal numbers.
pub fn with_same_ports(all: Vec<Backend<'_>>) -> Vec<Backend<'_>> {
    let mut groups = BTreeMap::<Vec<_>, Vec<_>>::new();
    for backend in all {
        groups
            .entry(backend.ports.iter().map(|own| (own.protocol, own.port, own.target)).collect())
            .or_default()
            .push(backend);
    }
    groups.into_iter().max_by_key(|(ports, group)| (ports.len(), group.len())).unwrap_or_default().1
}

impl Pod {
    fn new(task: &EndpointView, position: usize, workload: &Workload, network: Option<NetworkId>) -> Self {
        let template = workload.earlier.get(&task.spec_version).unwrap_or(workload);
        let shared = task.addresses.iter().find(|own| Some(own.network) == network);
        let mut pod = Self {
            task: task.task,
            workload: position,
            spec_version: task.spec_version,
            hostname: template.hostname.clone(),
            labels: None,
            addresses: task.addresses.iter().map(|own| own.address.addr()).collect(),
            address: shared.map(|own| own.address.addr()),
            mesh: task.mesh,
            serving: task.serving,
            is_displaced: false,
        };
        if workload.has_members
            && let Some(ordinal) = task.slot().and_then(|slot| slot.checked_sub(1))
        {
            pod.hostname = format!("{}-{ordinal}", workload.hostname);
            let own = [(POD_NAME_LABEL, pod.hostname.clone()), (POD_INDEX_LABEL, ordinal.to_string())];
            let own = own.map(|(key, value)| (key.to_owned(), value));
            pod.labels = Some(template.labels.clone().into_iter().chain(own).collect());
        }
        pod.labels = workload.own_labels(task.task).cloned().or(pod.labels);
        pod
    }
}
