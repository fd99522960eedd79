//! Copies of the templates of workloads, for `kubectl rollout undo`.

use std::sync::Arc;

use serde_json::{Value, json};
use skep_core::stacks::{Draft, Step};
use skep_proto::model::Document;
use skep_proto::model::secret::SecretData;

use super::inputs::Inputs;
use super::plan::Plan;
use crate::kinds;
use crate::metadata::Metadata;
use crate::view::revision;

/// Earlier templates that are kept by default.
const HISTORY: u64 = 10;

/// The revision to store if the workload's template has none, or has one without the newest number. `known` holds the
/// workload's revisions, oldest first.
pub fn missing(workload: &Document, object: &Value, known: &[(Arc<Document>, Value)]) -> Option<Draft> {
    let of = revision::kind_of(object["kind"].as_str().and_then(kinds::named)?)?;
    if Metadata::read(object).is_terminating() {
        return None;
    }
    let last = known.last().map_or(0, |(_, revision)| revision::number(revision));
    let name = format!("{}-{}", workload.name(), revision::hash(&object["spec"]["template"]));
    let current = known.iter().find(|(revision, _)| revision.name() == name);
    if current.is_some_and(|(_, revision)| revision::number(revision) >= last) {
        return None;
    }
    let mut made = revision::make(workload, object, last + 1)?;
    made["apiVersion"] = json!(of.api_version());
    made["kind"] = json!(of.kind);
    let path = Document::path(&of.resource(), workload.namespace(), &name);
    Some(Draft::new(current.map(|(document, _)| &**document), path, SecretData(made.to_string().into())))
}

impl Plan {
    /// Makes copies that are missing, and removes the oldest.
    pub fn revisions(&mut self, inputs: &Inputs<'_>) {
        for (document, manifest) in inputs.manifests.iter().filter(|(_, one)| revision::kind_of(one.kind).is_some()) {
            let known = inputs.world.revisions(manifest.kind, inputs.namespace, document.name());
            // A StatefulSet and a DaemonSet of one name may have the same template, of which there is one copy.
            let is_free =
                |made: &Draft| made.replaces.is_some() || inputs.revisions.iter().all(|old| old.path != made.path);
            self.steps.extend(missing(document, &manifest.object, &known).filter(is_free).map(Step::Put));
            let limit = manifest.controls.revision_history_limit.unwrap_or(HISTORY);
            let limit = usize::try_from(limit).unwrap_or(usize::MAX).saturating_add(1);
            for (old, _) in known.iter().rev().skip(limit) {
                self.steps.push(Step::RemoveDocument(old.id, old.meta.version));
            }
        }
    }
}
