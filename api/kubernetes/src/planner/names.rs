//! Names of the services of workloads: `shop_web` for the workload `web` of the namespace `shop`, and `shop_web_job` for a
//! Job of this name beside it. A service keeps its name, also when the other workload is removed.

use skep_proto::model::{Document, ServiceMode};

use super::inputs::Inputs;
use super::manifest::Manifest;
use crate::kinds::Kind;
use crate::view::origin::service_name;
use crate::view::origin::{Origin, service_names};

impl Inputs<'_> {
    /// The name in the stack of a workload whose plain name is taken. `document` is `None` for a workload that is not
    /// stored yet.
    pub fn name_with_kind(&self, document: Option<&Document>, workload: &Manifest) -> Option<String> {
        let kind = workload.kind;
        let name = &workload.name;
        let [own, with_kind] = service_names(kind.kind, self.namespace, name);
        let in_stack = || with_kind[self.namespace.len() + 1..].to_owned();
        if let Some(service) = document.and_then(|document| self.world.service_of(document)) {
            return (service.spec.annotations.name == with_kind).then(in_stack);
        }
        let is_free = self.world.0.service_named(&own).is_none_or(|service| match Origin::of(&service).document {
            Some(owner) => self.manifests.iter().all(|(document, _)| document.id != owner),
            // The workload adopts a Docker service if the mode matches.
            None => fits(kind, service.spec.mode),
        });
        // The oldest workload gets the plain name.
        let is_first = self.manifests.iter().all(|(other, manifest)| {
            let order = |document: &Document| (document.meta.created_at, document.id);
            let is_alike = manifest.name == *name && manifest.kind.is_workload() && !manifest.is(kind.kind);
            !is_alike
                || document.is_some_and(|document| order(document) < order(other))
                || self.world.service_of(other).is_some()
        });
        (!is_free || !is_first).then(in_stack)
    }

    /// The name in the stack of a workload whose own is too long.
    pub fn shortened_name(&self, workload: &Manifest) -> Option<String> {
        let name = &workload.name;
        let [own, _] = service_names(workload.kind.kind, self.namespace, name);
        (own != service_name(self.namespace, name)).then(|| own[self.namespace.len() + 1..].to_owned())
    }
}

/// Whether a service of this mode can back a workload of this kind.
fn fits(kind: &Kind, mode: ServiceMode) -> bool {
    match mode {
        ServiceMode::Replicated { .. } => !matches!(kind.kind, "DaemonSet" | "Job" | "CronJob"),
        ServiceMode::Global => kind.kind == "DaemonSet",
        ServiceMode::ReplicatedJob { .. } => matches!(kind.kind, "Job" | "CronJob"),
        ServiceMode::GlobalJob => false,
    }
}
