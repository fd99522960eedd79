//! Names, ids and times in the forms of Kubernetes.

use serde_json::{Value, json};
use skep_proto::model::{Document, DocumentId, Timestamp};

pub use skep_proto::model::id::uuid as uid;
pub use skep_proto::model::kube::namespace::dns_label;

use crate::kinds::{self, Kind};
use crate::schema::complete;

/// RFC 3339 with whole seconds, as Go writes times of objects.
pub fn time(at: Timestamp) -> String {
    let seconds = i64::try_from(at.0 / 1000).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).map(|time| time.to_string()).unwrap_or_default()
}

/// The object of a built-in kind's document, with its defaults and the store's metadata.
pub fn stored(document: &Document) -> Value {
    identified(document, with_defaults(document, content(document)))
}

/// As [`stored`], for any kind.
pub fn shown(kind: &Kind, document: &Document) -> Value {
    identified(document, completed(kind, document))
}

/// The object as a write of this kind would store it today, in that kind's version.
pub fn completed(kind: &Kind, document: &Document) -> Value {
    if let Some(converted) = kind.custom().and_then(|custom| custom.converted(document)) {
        return converted;
    }
    let mut object = with_defaults(document, content(document));
    kind.custom().inspect(|custom| custom.complete(&mut object));
    super::event::convert(kind, &mut object);
    object
}

/// `object` is the document's content.
pub fn with_defaults(document: &Document, mut object: Value) -> Value {
    let Some(kind) = kinds::of(document) else { return object };
    complete(kind.schema(), &mut object);
    let is_revision = super::revision::owner(&object).is_some();
    if let Some(template) =
        object.pointer_mut("/data/spec/template").filter(|template| is_revision && template.is_object())
    {
        complete("v1.PodTemplateSpec", template);
        template["$patch"] = json!("replace");
    }
    object
}

pub fn identified(document: &Document, mut object: Value) -> Value {
    let meta = &mut object["metadata"];
    meta["uid"] = json!(uid(document.id.0));
    meta["resourceVersion"] = json!(document.meta.version.0.to_string());
    meta["creationTimestamp"] = json!(time(document.meta.created_at));
    object
}

/// 0 for an object without one.
pub fn version_of(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The object of a document as it is stored.
pub fn content(document: &Document) -> Value {
    document.object().unwrap_or_else(|_| placeholder(document))
}

/// Shows a document that cannot be read, so that it can be listed and deleted. It grants nothing; writes, evictions and
/// the planner refuse to work with it.
pub fn placeholder(document: &Document) -> Value {
    let mut object = json!({"metadata": {"name": document.name()}});
    if !document.namespace().is_empty() {
        object["metadata"]["namespace"] = json!(document.namespace());
    }
    object
}

/// The inverse of [`uid`].
pub fn id_of(uid: &str) -> Option<DocumentId> {
    u128::from_str_radix(&uid.replace('-', ""), 16).ok().map(DocumentId)
}

/// For an object that exists with and without a document.
pub fn uid_of_name(name: &str) -> String {
    uid(name.bytes().fold(0x736b_6570_u128, |id, byte| id.wrapping_mul(0x0100_0000_01b3) ^ u128::from(byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_times_have_the_forms_that_clients_parse() {
        assert_eq!(uid(1), "00000000-0000-0000-0000-000000000001");
        assert_eq!(time(Timestamp(1_000_500)), "1970-01-01T00:16:40Z");
        assert_eq!((dns_label("My_App.1"), dns_label("__")), ("my-app-1".into(), "x".into()));
    }
}
