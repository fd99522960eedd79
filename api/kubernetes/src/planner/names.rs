//! Names of the services of workloads: `shop_web` for the workload `web` of the namespace `shop`, and `shop_web_job` for a
//! Job of this name beside it. A service keeps its name, also when the other workload is removed.

use serde_json::Value;
use skep_proto::model::{Document, ServiceMode};

use super::inputs::Inputs;
use crate::kinds::{self, Kind};
use crate::view::origin::service_name;
use crate::view::origin::{Origin, service_names};

impl Inputs<'_> {
    /// The name in the stack of a workload whose plain name is taken. `document` is `None` for a workload that is not
    /// stored yet.
    pub fn name_with_kind(&self, document: Option<&Document>, object: &Value) -> Option<String> {
        let (kind, name) = (workload(object)?, object["metadata"]["name"].as_str()?);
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
            let is_alike =
                manifest["metadata"]["name"] == name && workload(manifest).is_some_and(|other| other.kind != kind.kind);
            !is_alike
                || document.is_some_and(|document| order(document) < order(other))
                || self.world.service_of(other).is_some()
        });
        (!is_free || !is_first).then(in_stack)
    }

    /// The name in the stack of a workload whose own is too long.
    pub fn shortened_name(&self, object: &Value) -> Option<String> {
        let name = object["metadata"]["name"].as_str()?;
        let [own, _] = service_names(workload(object)?.kind, self.namespace, name);
        (own != service_name(self.namespace, name)).then(|| own[self.namespace.len() + 1..].to_owned())
    }
}

fn workload(object: &Value) -> Option<&'static Kind> {
    object["kind"].as_str().and_then(kinds::named).filter(|kind| kind.is_workload())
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
