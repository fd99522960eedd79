//! Adds the pods, Services and policies of `skep apply` to what nodes are sent of a namespace.

use ipnet::Ipv4Net;
use skep_core::stacks::Step;
use skep_proto::model::Document;
use skep_proto::model::document::Kind;
use skep_proto::model::kube::applied::{AppliedPods, AppliedService};
use skep_proto::model::kube::namespace::shared_network;
use skep_proto::model::kube::namespace::{Namespace, POD_NETWORK};

use super::inputs::Inputs;
use super::plan::{NETWORK_LABEL, Plan};
use crate::view::World;

impl Plan {
    /// A stored Service or workload precedes an applied one of the same name.
    pub(super) fn add_applied(&mut self, inputs: &Inputs<'_>, subnet: Ipv4Net, namespace: &mut Namespace) {
        let world = inputs.world;
        let Some(document) = world.0.document(&AppliedPods::path(inputs.namespace)) else { return };
        // One that cannot be read holds the namespace.
        let Ok(applied) = document.read::<AppliedPods>() else { return };
        if !is_used(world, &applied) {
            return self.steps.push(Step::RemoveDocument(document.id, document.meta.version));
        }
        if !world.0.networks().iter().any(|network| network.spec.annotations.name == POD_NETWORK) {
            let mut network = shared_network(subnet);
            network.annotations.labels.insert(NETWORK_LABEL.to_owned(), "true".to_owned());
            return self.steps.push(Step::CreateNetwork(network));
        }
        let earlier = world.0.document(&Namespace::path(inputs.namespace)).and_then(|stored| stored.read().ok());
        let earlier: Namespace = earlier.unwrap_or_default();
        let mut holders = world.address_holders();
        for AppliedService { mut service, needs_address } in applied.services {
            if namespace.services.iter().any(|stored| stored.name == service.name) {
                continue;
            }
            let path = Document::path("services", inputs.namespace, &service.name);
            let had = earlier.services.iter().find(|known| known.name == service.name).and_then(|known| known.address);
            let wanted = had.or(service.address);
            service.address = needs_address.then(|| World::choose_address(subnet, &holders, &path, wanted)).flatten();
            holders.extend(service.address.map(|address| (address, path)));
            namespace.services.push(service);
        }
        let mut workloads = applied.workloads;
        workloads.retain(|own| namespace.workloads.iter().all(|stored| stored.service != own.service));
        namespace.workloads.extend(workloads);
        namespace.policies.extend(applied.policies);
        namespace.labels = applied.labels;
        namespace.applied = Some(document.meta.version.0);
    }
}

/// `docker stack rm` removes services and revisions, but not the document. An apply writes its revision first.
fn is_used(world: &World, applied: &AppliedPods) -> bool {
    applied.workloads.iter().any(|workload| world.0.service_named(&workload.service).is_some())
        || skep_core::release::has_history(&world.0, &applied.stack)
}

/// For each namespace with applied pods, a number that changes with what [`Plan::add_applied`] reads of them.
pub fn fingerprints(world: &World) -> Vec<(String, u64)> {
    let of = |document: &Document| {
        let is_used = document.read().is_ok_and(|applied| is_used(world, &applied));
        (document.namespace().to_owned(), super::digest(&(document.id, document.meta.version, is_used)))
    };
    world.0.documents(&Kind::Applied.prefix()).iter().map(|document| of(document)).collect()
}
