//! Converts custom objects between versions. Views and decisions are pure, so the objects that a request needs are
//! converted first, and travel with its [`Kind`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use skep_proto::model::Document;

use super::Caller;
use crate::kinds::Kind;
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::view::{World, finished, meta};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of the objects in one review, unless a single one is larger.
const BATCH_BYTES: usize = 512 << 10;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Response {
    converted_objects: Vec<Value>,
    result: Status,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    status: String,
    message: String,
}

/// The target, ready to show its object or all its objects.
pub async fn of_target(caller: &dyn Caller, world: &World, target: &RequestTarget) -> Result<RequestTarget, Refusal> {
    let documents = || match &target.name {
        Some(name) => world.document(&target.kind, target.namespace(), name).into_iter().collect::<Vec<_>>(),
        None => world.documents(&target.kind, target.namespace.as_deref()),
    };
    Ok(RequestTarget { kind: prepare(caller, world, &target.kind, documents).await?, ..target.clone() })
}

/// The kind, ready to show the writes after a version.
pub async fn of_changes(caller: &dyn Caller, world: &World, kind: &Kind, after: u64) -> Result<Kind, Refusal> {
    let documents = || {
        let changes = world.0.document_changes(after).or_else(|| world.0.document_changes(after + 1));
        let all = changes.into_iter().flatten().flat_map(|change| [change.before, change.after]).flatten();
        all.filter(|document| document.resource() == kind.stored_as()).collect()
    };
    prepare(caller, world, kind, documents).await
}

/// The kind, ready to show these documents. They are read only if it has a webhook.
pub async fn prepare(
    caller: &dyn Caller,
    world: &World,
    kind: &Kind,
    documents: impl FnOnce() -> Vec<Arc<Document>>,
) -> Result<Kind, Refusal> {
    let Some(custom) = kind.custom().filter(|custom| custom.has_webhook()) else { return Ok(kind.clone()) };
    let mut converted = HashMap::new();
    let mut left = documents().into_iter().peekable();
    while left.peek().is_some() {
        let mut keys = Vec::new();
        let mut objects = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(document) = left.next()
        {
            let Some(mut object) = document.object().ok().filter(|own| own["apiVersion"] != kind.api_version()) else {
                continue;
            };
            custom.add_defaults(&mut object);
            bytes += document.content.0.len();
            keys.push((document.id, document.meta.version));
            objects.push(meta::identified(&document, object));
        }
        for (key, mut object) in keys.into_iter().zip(convert(caller, world, kind, objects).await?) {
            crate::patch::merge(
                &mut object["metadata"],
                &json!({"uid": null, "resourceVersion": null, "creationTimestamp": null}),
            );
            converted.insert(key, object);
        }
    }
    Ok(custom.with_converted(converted).into())
}

/// Returns as many objects, in the version of `to`.
pub async fn convert(
    caller: &dyn Caller,
    world: &World,
    to: &Kind,
    mut objects: Vec<Value>,
) -> Result<Vec<Value>, Refusal> {
    let Some(custom) = to.custom() else { return Ok(objects.into_iter().map(|object| finished(to, object)).collect()) };
    if let (Some(hook), false) = (&custom.definition().webhook, objects.is_empty()) {
        let request = json!({"desiredAPIVersion": to.api_version(), "objects": objects});
        let review =
            super::review("apiextensions.k8s.io", "ConversionReview", &hook.conversion_review_versions, request);
        let answer = caller.post(world, &hook.client_config, &review, TIMEOUT).await;
        let checked = answer.and_then(|answer| super::response::<Response>(&review, &answer)?.objects(to, objects));
        objects = checked.map_err(|why| {
            Refusal::new(500, "InternalError", format!("conversion webhook for {} failed: {why}", to.resource()))
        })?;
    }
    objects.iter_mut().for_each(|object| custom.convert(custom.version(), object));
    Ok(objects)
}

impl Response {
    /// Of the metadata, a webhook may change only labels and annotations.
    fn objects(self, to: &Kind, sent: Vec<Value>) -> Result<Vec<Value>, String> {
        if self.result.status != "Success" {
            return Err(format!("its result is {:?}: {}", self.result.status, self.result.message));
        }
        if self.converted_objects.len() != sent.len() {
            return Err(format!("it returned {} objects for {}", self.converted_objects.len(), sent.len()));
        }
        let check = |(mut object, mut sent): (Value, Value)| {
            let is_same =
                ["name", "namespace", "uid"].iter().all(|key| object["metadata"][key] == sent["metadata"][key]);
            if !is_same || object["apiVersion"] != to.api_version() || object["kind"] != to.name() {
                return Err("it returned another object or version than it was asked for".to_owned());
            }
            for key in ["labels", "annotations"] {
                let texts = Option::<skep_proto::model::Labels>::deserialize(&object["metadata"][key])
                    .map_err(|error| format!("its {key} cannot be read: {error}"))?;
                crate::patch::merge(&mut sent["metadata"], &json!({key: null}));
                crate::patch::merge(&mut sent["metadata"], &json!({key: texts}));
            }
            object["metadata"] = sent["metadata"].take();
            Ok(object)
        };
        self.converted_objects.into_iter().zip(sent).map(check).collect()
    }
}

/// Treats an answer as that of a conversion webhook, for the fuzzer.
pub fn exercise(kind: &Kind, object: Value, answer: &Value) {
    let _ = super::response::<Response>(&Value::Null, answer).and_then(|response| response.objects(kind, vec![object]));
}
