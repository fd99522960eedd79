//! What nodes need to find the backends of Services: earlier templates, written addresses, and frontends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_core::stacks::Step;
use skep_proto::model::document::DOCUMENT_LABEL;
use skep_proto::model::kube::backends::{Frontend, Location, WrittenAddress};
use skep_proto::model::kube::namespace::{
    KubeService, NamedPort, Namespace, POD_INDEX_LABEL, POD_NAME_LABEL, Workload,
};
use skep_proto::model::{Document, Labels};

use super::inputs::Inputs;
use crate::types::pod::Pod;
use crate::view::endpoints::SERVICE_NAME;
use crate::view::meta;
use crate::view::revision::TEMPLATE_LABEL;
use crate::view::service::holder_name;

/// How many pods of a workload a Service selects.
#[derive(PartialEq, Eq)]
enum Share {
    None,
    Some,
    All,
}

impl Inputs<'_> {
    pub(super) fn add_backends(&self, namespace: &mut Namespace) {
        self.add_earlier_templates(&mut namespace.workloads);
        self.add_addresses(&mut namespace.services);
        for service in &mut namespace.services {
            let needed = service.frontends.iter().filter(|one| !leads_to_owners(service, one, &namespace.workloads));
            service.frontends = needed.cloned().collect();
        }
    }

    fn add_earlier_templates(&self, workloads: &mut [Workload]) {
        let mut workloads: BTreeMap<_, _> = workloads.iter_mut().map(|one| (one.service.clone(), one)).collect();
        for (document, manifest) in &self.manifests {
            let Some((hash, service)) = manifest.template_hash().zip(self.world.service_of(document)) else { continue };
            let Some(workload) = workloads.get_mut(&service.spec.annotations.name) else { continue };
            let mut earlier = BTreeMap::new();
            for task in self.world.0.tasks_of(service.id) {
                // A change of the names of ports replaces no task.
                let labels = if task.spec_version == service.spec_version {
                    &service.spec.annotations.labels
                } else {
                    &task.service_labels
                };
                if task.status.state.is_terminal() || labels.get(TEMPLATE_LABEL).is_none_or(|own| *own == hash) {
                    continue;
                }
                earlier.entry(task.spec_version).or_insert_with(|| {
                    let pod = Pod::of(&self.world.shape_of(&task));
                    let ports: Vec<_> = pod.ports().filter(|port| !port.name.is_empty()).map(NamedPort::from).collect();
                    // They are unknown once its revision is deleted.
                    let ports = if ports.is_empty() { workload.ports.clone() } else { ports };
                    let has_host_relay = task.spec.has_host_relay();
                    Workload {
                        labels: pod.metadata.labels,
                        ports,
                        has_host_relay,
                        relabelled: BTreeMap::new(),
                        ..workload.clone()
                    }
                });
            }
            workload.earlier = earlier;
        }
    }

    fn add_addresses(&self, services: &mut [KubeService]) {
        let state = &self.world.0;
        let written = self.world.written_slices(self.namespace);
        if written.is_empty() {
            return;
        }
        let mut pods = BTreeMap::new();
        for task in self
            .services
            .iter()
            .flat_map(|(service, _)| state.tasks_of(service.id))
            .filter(|task| !task.status.state.is_terminal())
        {
            pods.extend(task.attachments.iter().flat_map(|own| &own.addresses).map(|own| (own.addr(), task.id)));
        }
        let subnet = self.world.pod_subnet();
        for service in services.iter_mut().filter(|one| one.selector.is_empty() && one.external_name.is_empty()) {
            for slice in written.get(&service.name).into_iter().flatten() {
                service.addresses.extend(slice.ready().filter_map(|endpoint| {
                    let address = endpoint.addresses.first()?.parse().ok()?;
                    let location = match pods.get(&IpAddr::V4(address)) {
                        // A stored slice may have an address that a write would refuse.
                        _ if self.world.why_no_backend(address.into()).is_some() => return None,
                        Some(task) => Location::Pod(task.to_string()),
                        None if subnet.is_some_and(|subnet| subnet.contains(&address)) => Location::Overlay,
                        None => Location::Outside,
                    };
                    let ports = slice.ports.iter().filter(|port| port.port > 0).map(NamedPort::from).collect();
                    Some(WrittenAddress {
                        address,
                        hostname: endpoint.server.hostname.clone().unwrap_or_default(),
                        ports,
                        location,
                    })
                }));
            }
        }
    }

    /// See `ClusterContext::keepers`.
    pub(super) fn keepers(&self) -> BTreeMap<String, Vec<String>> {
        let Namespace { services, workloads, .. } = self.world.planned_namespace(self.namespace);
        let owners = |service: &KubeService| {
            let selected = workloads.iter().filter(|one| share(service, one) == Share::All).map(|one| &one.service);
            selected.chain(service.frontends.iter().map(|one| &one.owner)).cloned().collect()
        };
        services.iter().map(|service| (service.name.clone(), owners(service))).collect()
    }

    /// Lets nodes reach the pods to which the frontends of `namespace` are about to lead.
    pub(super) fn prepare_frontends(&self, namespace: &Namespace) -> Vec<Step> {
        let join = |name: &String| {
            let service = self.world.0.service_named(name).filter(|service| !service.spec.mode.is_job())?;
            let mut spec = service.spec.clone();
            spec.order.as_mut().filter(|order| !order.is_in_mesh)?.is_in_mesh = true;
            let is_planned = spec.annotations.labels.contains_key(DOCUMENT_LABEL);
            is_planned.then(|| Step::UpdateService(service.id, service.meta.version, spec))
        };
        self.behind_frontends(namespace).iter().filter_map(join).collect()
    }

    /// See `ClusterContext::holders`. One stays through a failover, while its Service has no backend.
    pub(super) fn holders(&self) -> BTreeMap<String, String> {
        let Namespace { services, workloads, .. } = self.world.planned_namespace(self.namespace);
        let has_backends = |service: &&KubeService| {
            service.selector.is_empty() || workloads.iter().any(|one| share(service, one) == Share::Some)
        };
        let wanted: BTreeSet<_> = services.iter().filter(has_backends).map(|service| service.name.as_str()).collect();
        let documents =
            self.manifests.iter().filter(|(_, manifest)| manifest.is("Service")).map(|(document, _)| document);
        let needs_one = |document: &Document| match self.world.0.service_named(&holder_name(document)) {
            Some(holder) => {
                self.world.holder_of(document).is_some()
                    && (wanted.contains(document.name()) || holder.spec.has_routes())
            }
            None => wanted.contains(document.name()),
        };
        documents.filter(|one| needs_one(one)).map(|one| (one.name().to_owned(), holder_name(one))).collect()
    }

    /// The names of the services with pods behind a frontend of another service.
    pub(super) fn behind_frontends(&self, namespace: &Namespace) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (service, frontend) in namespace.frontends() {
            let selected = namespace
                .workloads
                .iter()
                .filter(|one| one.service != frontend.owner && share(service, one) != Share::None);
            names.extend(selected.map(|workload| workload.service.clone()));
            names.extend(service.addresses.iter().filter_map(|written| {
                let Location::Pod(id) = &written.location else { return None };
                Some(self.world.0.task(id.parse().ok()?)?.service_name)
            }));
        }
        names
    }
}

/// Changes with the addresses of Endpoints or a slice, but not with the annotations in which clients elect leaders.
pub fn fingerprint(document: &Document) -> u64 {
    let object = meta::content(document);
    super::digest(&[
        &object["subsets"],
        &object["endpoints"],
        &object["ports"],
        &object["metadata"]["labels"][SERVICE_NAME],
    ])
}

/// Whether the Service's backends are exactly the tasks of the frontend's owners. Nodes then route it as they do for
/// a Docker service.
fn leads_to_owners(service: &KubeService, frontend: &Frontend, workloads: &[Workload]) -> bool {
    let same = service
        .frontends
        .iter()
        .filter(|other| (&other.listener, other.protocol) == (&frontend.listener, frontend.protocol));
    let owners: BTreeSet<_> = same.map(|one| &one.owner).collect();
    // The gateway holds the requests for a list that is empty, until it has a backend.
    workloads.iter().any(|one| one.service == frontend.owner)
        && !service.publishes_unready
        && workloads
            .iter()
            .all(|one| share(service, one) == if owners.contains(&one.service) { Share::All } else { Share::None })
}

fn share(service: &KubeService, workload: &Workload) -> Share {
    let mut selector = service.selector.clone();
    selector
        .requirements
        .retain(|one| !workload.has_members || ![POD_NAME_LABEL, POD_INDEX_LABEL].contains(&one.key.as_str()));
    let templates = || workload.earlier.values().chain([workload]);
    let labels = || templates().map(|template| &template.labels).chain(workload.relabelled.values());
    let ports = |template: &Workload| {
        service.ports.iter().map(|port| template.port(&port.target, port.protocol)).collect::<Vec<_>>()
    };
    let is_selected = |labels: &Labels| selector.matches(labels);
    if service.selector.is_empty() || !labels().any(is_selected) {
        Share::None
    } else if selector == service.selector
        && labels().all(is_selected)
        && templates().all(|one| ports(one) == ports(workload))
    {
        Share::All
    } else {
        Share::Some
    }
}
