//! Stores the routes of Ingresses, and keeps those of a service current while the rest of it cannot be updated.

use std::collections::BTreeMap;

use skep_core::stacks::{Draft, Step};
use skep_proto::labels::DOCUMENT_LABEL;
use skep_proto::model::document::{Cause, Kind, Stored};
use skep_proto::model::route::ingress::IngressRoutes;
use skep_proto::model::{Document, ServiceSpec};

use super::files::Files;
use super::inputs::Inputs;
use super::plan::Plan;

impl Plan {
    /// `wanted` has the positions of the Ingresses.
    pub fn ingresses(&mut self, inputs: &Inputs<'_>, wanted: &[(usize, IngressRoutes)]) {
        let stored = inputs.others.iter().filter(|document| Kind::of(document) == Some(Kind::Routes));
        let mut stored: BTreeMap<&str, &Document> = stored.map(|document| (document.name(), &**document)).collect();
        let wanted: BTreeMap<usize, &IngressRoutes> = wanted.iter().map(|(at, routes)| (*at, routes)).collect();
        let all = inputs.manifests.iter().enumerate().filter(|(_, (_, manifest))| manifest.is("Ingress"));
        for (position, (document, manifest)) in all {
            let mut rules = wanted.get(&position).into_iter().flat_map(|routes| &routes.rules);
            let lacking = rules.find(|rule| !rule.problem.is_empty());
            let message = lacking.map(|rule| format!("{} answers 503: {}", rule.address, rule.problem));
            self.problem(inputs, document, manifest, message.as_deref());
            let Some(routes) = wanted.get(&position).filter(|routes| !routes.rules.is_empty()) else { continue };
            let known = stored.remove(document.name());
            let content = routes.content();
            // A damaged one is written again: it holds nothing that the Ingress lacks.
            let is_later = |known: &Document| known.check().is_err_and(|error| error.cause != Cause::Damaged);
            if known.is_none_or(|known| known.content != content && !is_later(known)) {
                let path = Kind::Routes.path(inputs.namespace, document.name());
                self.steps.push(Step::Put(Draft::new(known, path, content)));
            }
        }
        self.steps.extend(stored.values().map(|document| Step::RemoveDocument(document.id, document.meta.version)));
    }

    /// For a workload whose service keeps an earlier spec. A new guard or password must not wait for it.
    pub fn follow_routes(&mut self, inputs: &Inputs<'_>, workload: &Document, wanted: &ServiceSpec, files: &Files) {
        let Some(present) = inputs.world.0.service_named(&wanted.annotations.name) else { return };
        let mut routes = wanted.route_labels();
        let mut spec = present.spec.clone();
        if spec.annotations.labels.get(DOCUMENT_LABEL) != Some(&workload.id.to_string())
            || !files.resolve_routes(&mut routes)
        {
            return;
        }
        spec.set_route_labels(routes);
        if !spec.has_routes_of(&present.spec) {
            self.steps.push(Step::UpdateService(present.id, present.meta.version, spec));
        }
    }
}
