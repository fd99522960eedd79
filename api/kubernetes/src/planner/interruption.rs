//! Stops the pods of a namespace while a restore replaces their data, and starts them with the images of that data.

use skep_core::stacks::Step;
use skep_proto::model::ServiceSpec;

use super::inputs::Inputs;
use super::plan::Plan;
use crate::view::image::is_pinned_from;

impl Plan {
    /// What has finished keeps its service, or it would run again.
    pub(super) fn stop(&mut self, inputs: &Inputs<'_>) {
        let world = inputs.world;
        let namespace = inputs.namespace;
        for (service, origin) in &inputs.services {
            if origin.document.is_some_and(|id| world.0.document_with(id).is_none_or(|own| !world.has_finished(&own))) {
                self.steps.push(Step::RemoveService(service.id));
            }
        }
        if inputs.is_restoring {
            return;
        }
        let message = format!(
            "a restore has failed halfway: repeat it, or start the pods on the data as it is with `skep stack restore \
             {namespace} --cancel`"
        );
        for (document, manifest) in &inputs.manifests {
            if manifest.kind.is_workload() && !world.has_finished(document) {
                self.problem(inputs, document, manifest, Some(&message));
            }
        }
    }
}

impl Inputs<'_> {
    /// A tag may stand for a later version by now, which may not read the data.
    pub(super) fn pin_restored_images(&self, spec: &mut ServiceSpec) {
        let Some(images) = self.interruption.images.get(&spec.annotations.name) else { return };
        for container in &mut spec.task.containers {
            if let Some(pinned) = images.iter().find(|pinned| is_pinned_from(pinned, &container.image)) {
                container.image.clone_from(pinned);
            }
        }
    }
}
