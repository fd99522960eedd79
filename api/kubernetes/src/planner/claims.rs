//! Stores the claims of the members of StatefulSets, and the generation of every claim's volume.

use serde_json::Value;
use skep_core::stacks::{Draft, Step};
use skep_proto::model::Document;
use skep_proto::model::secret::SecretData;

use super::inputs::Inputs;
use super::plan::Plan;
use crate::kinds::known;

/// Members of one StatefulSet whose claims are stored. Those of further members are only shown.
const MAX_MEMBERS: u64 = 1000;

impl Plan {
    pub fn claims(&mut self, inputs: &Inputs<'_>) {
        let world = inputs.world;
        for (document, manifest) in &inputs.manifests {
            if manifest.is("PersistentVolumeClaim") {
                self.steps.extend(world.missing_record(document, &manifest.object).map(Step::Put));
            } else if manifest.is("StatefulSet") && world.service_of(document).is_some() {
                // As in Kubernetes, they outlive their member and their StatefulSet, until they are deleted.
                let claims = world.claims_of_members(document, MAX_MEMBERS);
                self.steps.extend(claims.into_iter().filter_map(|claim| missing(inputs, claim)).map(Step::Put));
            }
        }
    }
}

fn missing(inputs: &Inputs<'_>, mut claim: Value) -> Option<Draft> {
    let kind = known("PersistentVolumeClaim");
    let path = Document::path(&kind.resource(), inputs.namespace, claim["metadata"]["name"].as_str()?);
    if inputs.world.0.document(&path).is_some() {
        return None;
    }
    claim["metadata"].as_object_mut()?.retain(|key, _| ["name", "namespace", "labels"].contains(&key.as_str()));
    claim["apiVersion"] = kind.api_version().into();
    claim["kind"] = kind.kind.into();
    Some(Draft::new(None, path, SecretData(claim.to_string().into())))
}
