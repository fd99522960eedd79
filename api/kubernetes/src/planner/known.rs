//! What the reader of a namespace's manifests must know of the cluster.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use skep_manifest::kube::known::{ClusterContext, Model};
use skep_proto::labels::{ROUTE_LABEL, family};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::POD_NETWORK;
use skep_proto::model::{Document, Service, route};

use super::manifest::Manifest;
use super::{Applied, Inputs};
use crate::view::origin::Origin;
use crate::view::{World, meta, revision};

impl Inputs<'_> {
    /// `manifests` are those to be read, with their documents if they are stored.
    pub(super) fn known(&self, manifests: &[(Option<&Document>, &Manifest)]) -> ClusterContext {
        let services: BTreeMap<_, _> =
            self.services.iter().filter_map(|(service, origin)| Some((origin.document?, service))).collect();
        let orphans = self.services.iter().filter(|(_, origin)| origin.is_orphan);
        let orphans: BTreeMap<_, _> = orphans.map(|(service, origin)| ((origin.kind, &origin.name), service)).collect();
        let models = manifests.iter().filter_map(|(document, manifest)| {
            let own = document.and_then(|document| services.get(&document.id));
            let service = own.or_else(|| orphans.get(&(manifest.kind.kind, &manifest.name)))?;
            Some((manifest.key(), self.model(service, manifest)))
        });
        let workloads = manifests.iter().filter(|(_, manifest)| manifest.kind.is_workload());
        let names = workloads.filter_map(|(document, manifest)| {
            let name = self.name_with_kind(*document, manifest).or_else(|| self.shortened_name(manifest))?;
            Some((manifest.key(), name))
        });
        let pods = manifests.iter().filter(|(_, manifest)| manifest.is("Pod"));
        let uids = pods.filter_map(|(document, pod)| Some((pod.name.clone(), meta::uid((*document)?.id.0))));
        let has_ingress = manifests.iter().any(|(_, manifest)| manifest.is("Ingress"));
        let handovers = self.handovers();
        let mut ports = self.world.published_ports();
        ports.extend(handovers.iter().map(|(port, handover)| (*port, handover.to.clone())));
        ClusterContext {
            routes: if has_ingress { routes(self.world) } else { Vec::new() },
            authenticated: if has_ingress { self.authenticated() } else { Vec::new() },
            generations: self.generations.clone(),
            subnet: self.world.pod_subnet(),
            models: models.collect(),
            ports,
            gateway: gateway(self.world),
            names: names.collect(),
            uids: uids.collect(),
            holders: self.holders(),
            port_holders: self.port_holders(&handovers),
            keepers: self.keepers(),
            ingress_classes: self.world.ingress_classes(),
            ..ClusterContext::default()
        }
    }

    /// See `ClusterContext::authenticated`.
    fn authenticated(&self) -> Vec<route::Route> {
        let mut found = Vec::new();
        for service in self.world.0.services().iter().filter(|one| Origin::of(one).namespace != self.namespace) {
            found.extend(service.routes().iter().filter(|route| route.forward_auth().is_some()).cloned());
        }
        found
    }

    /// A service keeps its model until its template changes. Even then, its pods keep the network of their addresses.
    fn model(&self, service: &Service, manifest: &Manifest) -> Model {
        let labels = &service.spec.annotations.labels;
        let is_replaced = || match labels.get(revision::TEMPLATE_LABEL).filter(|hash| !hash.is_empty()) {
            Some(hash) => Some(hash) != manifest.template_hash().as_ref(),
            None => manifest.is("CronJob") && manifest.generation != Some(Applied::of(service).generation),
        };
        let task = &service.spec.task;
        let details = PodDetails::of_task(task);
        if details.is_none() && !is_replaced() {
            return Model::Docker;
        }
        let first = task.networks.first().and_then(|first| self.world.0.network(first.target.parse().ok()?));
        Model::Kubernetes {
            has_shared_address: first.is_none_or(|network| network.spec.annotations.name == POD_NETWORK),
            has_termination_messages: details.is_some_and(|details| details.termination.is_some()) || is_replaced(),
            has_host_relay: task.has_host_relay() || is_replaced(),
        }
    }
}

/// The address of each route, and its service.
fn routes(world: &World) -> Vec<(route::RouteAddress, String)> {
    let of = |service: &Service| {
        let name = &service.spec.annotations.name;
        service.routes().iter().map(|route| (route.clone().into(), name.clone())).collect::<Vec<_>>()
    };
    world.0.services().iter().flat_map(|service| of(service)).collect()
}

/// Changes with the routes of any service.
pub fn digest_of_routes(world: &World) -> u64 {
    let mut hasher = DefaultHasher::new();
    for service in world.0.services() {
        family(&service.spec.annotations.labels, ROUTE_LABEL).for_each(|label| label.hash(&mut hasher));
    }
    hasher.finish()
}

/// The ports of the gateway, and whether it runs.
pub fn gateway(world: &World) -> (Vec<u16>, bool) {
    let settings = world.0.cluster().and_then(|cluster| cluster.gateway.clone()).unwrap_or_default();
    let has_routes = world.0.services().iter().any(|service| service.spec.has_routes());
    (vec![settings.http_port, settings.https_port], has_routes)
}
