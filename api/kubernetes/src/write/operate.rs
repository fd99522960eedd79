//! The workload changes that operators may make: replicas, images, restarts, pauses and rollbacks. Any other change
//! would let them start an arbitrary container, which only admins may do.
//!
//! An operator's request is applied to the object as the operator sees it. The result only selects operations: what is
//! stored is the real object with the listed fields copied.

use serde_json::{Value, json};

use super::change::{self, RequestedChange};
use super::template::with_defaults;
use crate::kinds::Kind;
use crate::options::WriteOptions;
use crate::patch;
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::view::World;
use crate::view::hidden::{HIDDEN_TEMPLATE, hide, hide_template};
use crate::view::revision::{self, without_empty, without_hash};

/// The fields that operators change, besides the images of containers.
const OPERATIONS: [&[&str]; 4] = [
    &["spec", "replicas"],
    &["spec", "paused"],
    &["metadata", "annotations", CHANGE_CAUSE],
    &["spec", "template", "metadata", "annotations", "kubectl.kubernetes.io/restartedAt"],
];
const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The object after an operator's change, and warnings about its form.
///
/// # Errors
/// 403 for a change that only admins may make.
pub fn changed(
    world: &World,
    target: &RequestTarget,
    live: Option<&Value>,
    change: &RequestedChange,
    options: &WriteOptions,
) -> Result<(Value, Vec<String>), Refusal> {
    let kind = &target.kind;
    let name = target.name();
    let refused = |what: &str| {
        Refusal::forbidden(format!(
            "{} \"{name}\": operators change replicas and images, restart, pause and undo; {what} needs the role admin",
            kind.resource()
        ))
    };
    let mut real = live.ok_or_else(|| refused("creating it"))?.clone();
    let mut seen = real.clone();
    hide(kind, &mut seen);
    let (mut asked, warnings) = change::changed(target, name, Some(&seen), change, options)?;
    if let Some(template) = undone(world, target, &seen, &asked) {
        // kubectl replaces the annotations by those of the revision.
        let cause = asked["metadata"]["annotations"][CHANGE_CAUSE].clone();
        asked["metadata"]["annotations"] = seen["metadata"]["annotations"].clone();
        asked["metadata"]["annotations"][CHANGE_CAUSE] = cause;
        for object in [&mut real, &mut seen, &mut asked] {
            object["spec"]["template"] = template.clone();
        }
    }
    reveal(&mut asked, &seen, &real);
    if let Some(annotations) = asked.pointer_mut("/spec/template/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(HIDDEN_TEMPLATE);
    }
    Ok((operated(kind, &real, &asked).map_err(|field| refused(&field))?, warnings))
}

/// The earlier template that the client asks for, as it is stored.
fn undone(world: &World, target: &RequestTarget, seen: &Value, asked: &Value) -> Option<Value> {
    let wanted = without_empty(&asked["spec"]["template"]);
    let revisions = world.revisions(&target.kind, target.namespace(), target.name());
    let mut templates = revisions.iter().map(|(_, old)| with_defaults(&without_hash(revision::template(old))));
    let is_wanted = |template: &Value| {
        let mut shown = template.clone();
        hide_template(&mut shown);
        without_empty(&shown) == wanted || without_empty(template) == wanted
    };
    let template = templates.rfind(is_wanted)?;
    let is_changed = wanted != without_empty(&seen["spec"]["template"]);
    is_changed.then_some(template)
}

/// Puts the real values back where the client has kept what it saw.
fn reveal(asked: &mut Value, seen: &Value, real: &Value) {
    match (asked, seen, real) {
        (asked, ..) if asked == seen => asked.clone_from(real),
        (Value::Object(asked), Value::Object(seen), Value::Object(real)) => {
            for (key, real) in real {
                match (asked.get_mut(key), seen.get(key)) {
                    (Some(asked), Some(seen)) => reveal(asked, seen, real),
                    (None, None) => drop(asked.insert(key.clone(), real.clone())),
                    (Some(_), None) | (None, Some(_)) => {}
                }
            }
        }
        (Value::Array(asked), Value::Array(seen), Value::Array(real)) => {
            asked.iter_mut().zip(seen).zip(real).for_each(|((asked, seen), real)| reveal(asked, seen, real));
        }
        _ => {}
    }
}

/// `live` with the operations that `asked` has.
///
/// # Errors
/// The first other field that differs.
pub fn operated(kind: &Kind, live: &Value, asked: &Value) -> Result<Value, String> {
    let mut object = live.clone();
    for path in OPERATIONS {
        let [old, new] = [live, asked].map(|object| path.iter().fold(object, |at, key| &at[key]));
        if old != new {
            patch::merge(&mut object, &path.iter().rev().fold(new.clone(), |value, key| json!({*key: value})));
        }
    }
    let containers = object.pointer_mut("/spec/template/spec/containers").and_then(Value::as_array_mut);
    for (at, container) in containers.into_iter().flatten().enumerate() {
        patch::merge(container, &json!({"image": asked["spec"]["template"]["spec"]["containers"][at]["image"]}));
    }
    match first_difference(&comparable(kind, &object), &comparable(kind, asked)) {
        Some(path) => Err(path.trim_start_matches('.').to_owned()),
        None => Ok(object),
    }
}

/// An object as it would be stored, without the records that clients keep of their own writes.
fn comparable(kind: &Kind, object: &Value) -> Value {
    let mut object = object.clone();
    change::clean(kind, &mut object);
    crate::schema::complete(kind.schema(), &mut object);
    patch::merge(&mut object, &json!({"metadata": {"managedFields": null, "annotations": {LAST_APPLIED: null}}}));
    without_empty(&object)
}

fn first_difference(a: &Value, b: &Value) -> Option<String> {
    match (a, b) {
        _ if a == b => None,
        (Value::Object(of_a), Value::Object(of_b)) => of_a
            .keys()
            .chain(of_b.keys())
            .find_map(|key| Some(format!(".{key}{}", first_difference(&a[key], &b[key])?))),
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).enumerate().find_map(|(at, (a, b))| Some(format!("[{at}]{}", first_difference(a, b)?)))
        }
        _ => Some(String::new()),
    }
}
