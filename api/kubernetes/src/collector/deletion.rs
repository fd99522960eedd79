//! The one path of deletion: an object is removed at once, or marked as terminating while something is left to do.

use std::sync::Arc;

use serde_json::{Value, json};
use skep_core::stacks::{Draft, Step};
use skep_proto::model::Document;
use skep_proto::model::secret::SecretData;

use crate::custom::CLEANUP;
use crate::kinds::{self, DEFINITION};
use crate::metadata::{FOREGROUND, Metadata, ORPHAN};
use crate::options::Propagation;
use crate::view::World;
use crate::view::meta::{self, time};
use crate::view::namespace::is_permanent;

#[derive(Debug, Clone, Copy, Default)]
pub struct Deletion {
    /// `None` keeps the finalizers that the object has.
    pub propagation: Option<Propagation>,
    /// 0 removes a pod without waiting for its containers.
    pub grace_seconds: Option<i64>,
}

impl Deletion {
    /// `None` if the object is terminating already, and nothing changes.
    pub fn step(self, world: &World, document: &Document) -> Option<Step> {
        let before = Metadata::of(document);
        let kind = kinds::of(document).map_or("", |kind| kind.kind);
        let mut finalizers = before.finalizers.clone();
        if let Some(propagation) = self.propagation {
            let wanted = match propagation {
                Propagation::Background => None,
                Propagation::Foreground => Some(FOREGROUND),
                Propagation::Orphan => Some(ORPHAN),
            };
            finalizers.retain(|own| Some(own.as_str()) == wanted || ![FOREGROUND, ORPHAN].contains(&own.as_str()));
            finalizers.extend(wanted.map(str::to_owned).filter(|name| !before.finalizers.contains(name)));
        }
        if kind == DEFINITION && !before.is_terminating() && !finalizers.iter().any(|own| own == CLEANUP) {
            finalizers.push(CLEANUP.to_owned());
        }
        let is_forced = kind == "Pod" && self.grace_seconds == Some(0);
        // Nothing can be written to a document that cannot be read.
        if (finalizers.is_empty() && (is_forced || !lingers(world, document))) || document.object().is_err() {
            return Some(Step::RemoveDocument(document.id, document.meta.version));
        }
        if before.is_terminating() && finalizers == before.finalizers {
            return None;
        }
        let grace =
            || if is_forced { None } else { meta::stored(document)["spec"]["terminationGracePeriodSeconds"].as_u64() };
        changed(document, |metadata| {
            metadata["finalizers"] = json!(finalizers);
            if !before.is_terminating() {
                metadata["deletionTimestamp"] = json!(time(world.0.now()));
                metadata["deletionGracePeriodSeconds"] = json!((kind == "Pod").then(grace).flatten().unwrap_or(0));
                metadata["generation"] = json!(before.generation + 1);
            }
        })
    }
}

/// Whether a terminating object stays although it has no finalizers. The planner removes the record of a namespace.
pub fn lingers(world: &World, document: &Document) -> bool {
    match kinds::of(document).map_or("", |kind| kind.kind) {
        "Namespace" => true,
        "Pod" => world.has_running_pods(document),
        DEFINITION => !instances(world, document).is_empty(),
        _ => false,
    }
}

/// The objects of a CustomResourceDefinition, whose name is their resource.
pub fn instances(world: &World, definition: &Document) -> Vec<Arc<Document>> {
    world.0.documents(&format!("{}/", definition.name()))
}

/// Whether the loss of its owner must not delete an object: clients cannot delete these either.
pub fn is_protected(world: &World, document: &Document) -> bool {
    match document.resource() {
        "namespaces" => is_permanent(document.name()),
        "persistentvolumeclaims" => world.set_of_claim(document.namespace(), document.name()).is_some(),
        _ => false,
    }
}

/// The next version of a document, with other metadata; `None` if it cannot be read.
pub fn changed(document: &Document, change: impl FnOnce(&mut Value)) -> Option<Step> {
    let mut object = document.object().ok()?;
    change(&mut object["metadata"]);
    object["metadata"].as_object_mut()?.retain(|_, value| value.as_array().is_none_or(|list| !list.is_empty()));
    Some(Step::Put(Draft::new(Some(document), document.path.clone(), SecretData(object.to_string().into()))))
}
