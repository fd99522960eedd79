//! Keeps the stored form of a pod template that a write does not change.
//!
//! Clients see templates with all defaults, and send them back so. A stored one may have fewer, and the name of a
//! revision is the hash of what is stored: another form would be another revision, and replace the pods.

use serde_json::Value;
use skep_proto::model::Document;

use crate::kinds::Kind;
use crate::schema::complete;
use crate::view::{World, meta, revision};

/// `before` is the document's object with its defaults.
pub fn keep_stored(world: &World, kind: &Kind, document: &Document, before: &Value, object: &mut Value) {
    let pointer = match kind.kind {
        _ if !kind.is_workload() => return,
        _ if before["spec"] == object["spec"] => "/spec",
        "CronJob" => "/spec/jobTemplate/spec/template",
        _ => "/spec/template",
    };
    let Some(wanted) = object.pointer_mut(pointer) else { return };
    let stored = meta::content(document).pointer_mut(pointer).map(Value::take);
    let earlier = || {
        let revisions = world.revisions(kind, document.namespace(), document.name());
        let templates = revisions.iter().map(|(_, old)| revision::without_hash(revision::template(old)));
        let is_wanted = |template: &Value| with_defaults(template) == *wanted;
        templates.filter(|template| Some(template) != stored.as_ref()).rfind(is_wanted)
    };
    let same = if before.pointer(pointer) == Some(wanted) { stored.clone() } else { earlier() };
    if let Some(same) = same {
        *wanted = same;
    }
}

pub fn with_defaults(template: &Value) -> Value {
    let mut template = template.clone();
    complete("v1.PodTemplateSpec", &mut template);
    template
}
