//! Writes: create, update, patch, apply and delete. Each reads the object, changes it, and stores it at the version
//! that it read, retrying on conflict.

mod admission;
mod change;
mod defaults;
mod delete;
mod docker;
mod node;
mod operate;
mod scale;

use std::sync::Arc;

use http::Method;
use serde_json::{Value, json};
use skep_backend::access::Role;
use skep_backend::control::ControlError;
use skep_backend::{Backend, ControlPlane};
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Document, DocumentId, Meta};

pub use change::{Change, PatchKind, random_end};
pub use delete::{delete, delete_all, evict};
pub use scale::{get_scale, set_scale};

use crate::kinds::{Class, Kind};
use crate::patch;
use crate::planner::missing_revision;
use crate::refusal::Refusal;
use crate::request::{Target, Validation, WriteOptions};
use crate::view::revision::REVISION;
use crate::view::{World, finished, meta};
use change::{changed, check_version, clean, name_of, set_generation};

/// Maximum attempts on conflict.
const TRIES: usize = 5;

/// The object as it is after a write.
pub struct Written {
    pub object: Value,
    pub is_new: bool,
    pub warnings: Vec<String>,
}

/// Changes an object that is stored or shown.
pub async fn write(
    backend: &Backend,
    control: &dyn ControlPlane,
    target: &Target,
    change: &Change,
    options: &WriteOptions,
) -> Result<Written, Refusal> {
    let kind = target.kind;
    if let Class::Refused(_) = kind.class
        && let Change::Create(object) | Change::Replace(object) | Change::Patch(object, PatchKind::Apply) = change
    {
        admission::check_form(kind, object, Validation::Ignore)?;
        admission::admit(&World(control.state()), kind, target.namespace(), None, object)?;
    }
    if kind.kind == "Node" {
        return node::write(control, target, change, options).await;
    }
    if matches!(kind.kind, "Event") {
        return event(target, change);
    }
    if kind.class == Class::Computed {
        return Err(Refusal::no_method(format!("{} are made by skep from the Services", kind.plural)));
    }
    for _ in 0..TRIES {
        let world = World(control.current_state().await?);
        match attempt(backend, control, &world, target, change, options).await {
            Err(Outcome::Refused(refusal)) => return Err(refusal),
            Err(Outcome::Outrun) => {}
            Ok(written) => return Ok(written),
        }
    }
    Err(Refusal::conflict(kind, target.name()))
}

enum Outcome {
    Refused(Refusal),
    /// Another client changed the object meanwhile.
    Outrun,
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

async fn attempt(
    backend: &Backend,
    control: &dyn ControlPlane,
    world: &World,
    target: &Target,
    change: &Change,
    options: &WriteOptions,
) -> Result<Written, Outcome> {
    let (kind, namespace) = (target.kind, target.namespace());
    let name = name_of(target, change)?;
    let live = world.get(kind, namespace, &name);
    let (mut object, mut warnings) = changed(kind, &name, live.as_ref(), change, options)?;
    if object["metadata"]["name"].is_null() {
        object["metadata"]["name"] = json!(name);
    }
    let own = |key: &str| object["metadata"][key].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    if kind.namespaced && own("namespace").is_some_and(|own| own != namespace)
        || own("name").is_some_and(|own| own != name)
    {
        let text = "the name or namespace of the object does not match the one of the request";
        return Err(Refusal::bad(text).into());
    }
    if kind.namespaced {
        object["metadata"]["namespace"] = json!(namespace);
        if live.is_none() && !world.has_namespace(namespace) {
            return Err(Refusal::not_found(crate::kinds::known("Namespace"), namespace).into());
        }
    }
    let document = world.document(kind, namespace, &name);
    check_version(kind, &name, change, live.as_ref(), document.as_deref())?;
    if let (Some(_), None) = (&live, &document) {
        let advice = match kind.kind {
            "Pod" => "belongs to its workload: change the template there",
            "Service" => "is one of docker: change it with docker service update",
            "PersistentVolumeClaim" => "belongs to its StatefulSet: change the template there",
            "Job" if world.run(namespace, &name).is_some() => "is a run of its CronJob: change that",
            _ => "",
        };
        if !advice.is_empty() {
            return Err(Refusal::forbidden(format!("{} \"{name}\" {advice}", kind.resource())).into());
        }
    }
    if let Some(live) = live.as_ref().filter(|_| !matches!(change, Change::Patch(_, PatchKind::Apply))) {
        patch::track(live, &mut object, &options.manager);
    }
    clean(kind, &mut object);
    defaults::add(kind.kind, &mut object);
    if options.role < Role::Admin {
        operate::check(world, kind, live.as_ref(), &object)?;
    }
    if let (None, Some(live)) = (&document, &live)
        && kind.is_workload()
        && let Some(written) = docker::write(backend, control, world, target, (live, &object), options).await?
    {
        return Ok(written);
    }
    let before = document.as_ref().map(|document| meta::content(document));
    warnings.extend(admission::admit(world, kind, namespace, before.as_ref(), &object)?);
    set_generation(before.as_ref(), live.as_ref(), &mut object);
    let is_new = live.is_none();
    if before.as_ref() == Some(&object) {
        return Ok(Written { object: live.unwrap_or_default(), is_new, warnings });
    }
    let is_ended = object["metadata"].get("deletionTimestamp").is_some() && has_no_finalizers(&object);
    if options.is_dry_run {
        return Ok(Written { object: shown(kind, object, live.as_ref()), is_new, warnings });
    }
    if let Some(document) = document.as_ref().filter(|_| is_ended && kind.kind != "Namespace") {
        remove(control, document).await?;
        return Ok(Written { object: shown(kind, object, live.as_ref()), is_new, warnings });
    }
    let (id, meta) =
        document.map_or_else(|| (DocumentId::random(&mut rand::rng()), Meta::default()), |d| (d.id, d.meta));
    let path = Document::path(&kind.resource(), namespace, &name);
    let content = SecretData(object.to_string().into());
    let stored = match control.put_document(Document { id, meta, path, content }).await {
        Ok(stored) => stored,
        Err(ControlError::OutOfSequence | ControlError::NameConflict(_)) => return Err(Outcome::Outrun),
        Err(error) => return Err(Refusal::from(error).into()),
    };
    // The planner sees only the last of several quick changes, but users may roll back to any of them.
    let known = World(control.state()).revisions(kind, namespace, &name);
    if let Some(revision) = missing_revision(&stored, &object, &known) {
        // The planner makes it if this fails.
        let _ = control.put_document(revision).await;
    }
    let object = World(control.state()).get(kind, namespace, &name).unwrap_or(object);
    Ok(Written { object, is_new, warnings })
}

async fn remove(control: &dyn ControlPlane, document: &Arc<Document>) -> Result<(), Outcome> {
    match control.remove_document(document.id, document.meta.version).await {
        Ok(()) | Err(ControlError::NotFound { .. }) => Ok(()),
        Err(ControlError::OutOfSequence) => Err(Outcome::Outrun),
        Err(error) => Err(Refusal::from(error).into()),
    }
}

fn has_no_finalizers(object: &Value) -> bool {
    object["metadata"]["finalizers"].as_array().is_none_or(Vec::is_empty)
}

/// Acknowledges a client's Event without storing it.
fn event(target: &Target, change: &Change) -> Result<Written, Refusal> {
    let (Change::Create(object) | Change::Replace(object) | Change::Patch(object, _)) = change;
    let warnings = admission::check_form(target.kind, object, Validation::Warn)?;
    let mut object = object.clone();
    object["metadata"]["namespace"] = json!(target.namespace());
    Ok(Written { object, is_new: true, warnings })
}

/// An object that was not stored, as the client would see it.
fn shown(kind: &Kind, mut object: Value, live: Option<&Value>) -> Value {
    if let Some(live) = live {
        for key in ["uid", "resourceVersion", "creationTimestamp"] {
            object["metadata"][key] = live["metadata"][key].clone();
        }
        if let Some(status) = live.get("status") {
            object["status"] = status.clone();
        }
    }
    if kind.kind == "Deployment" {
        let number = live.map_or_else(|| json!("1"), |live| live["metadata"]["annotations"][REVISION].clone());
        object["metadata"]["annotations"][REVISION] = number;
    }
    finished(kind, object)
}

/// What a method does with an object, for messages.
pub fn verb(method: &Method) -> &'static str {
    match method.as_str() {
        "POST" => "create",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "get",
    }
}
