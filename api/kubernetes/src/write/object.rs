//! Decides what a create, update or patch of an object does. Pure, except for random names and ids.

use serde_json::{Value, json};
use skep_proto::model::document::DOCUMENT_BYTES;
use skep_proto::model::role::Role;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Document, DocumentId, Meta};

use super::change::{Change, PatchKind, changed, check_version, clean, name_of, set_generation};
use super::claim::Binding;
use super::service;
use super::store::{Decision, Write};
use super::{admission, claim, defaults, docker, node, operate};
use crate::kinds::{Class, Kind, known};
use crate::options::{Validation, WriteOptions};
use crate::patch;
use crate::rbac::{self, ENFORCED};
use crate::refusal::Refusal;
use crate::request::Target;
use crate::view::builtin::is_builtin;
use crate::view::revision::REVISION;
use crate::view::{World, finished, meta};

pub fn decide(world: &World, target: &Target, change: &Change, options: &WriteOptions) -> Result<Decision, Refusal> {
    let kind = target.kind;
    match (kind.kind, kind.class) {
        ("Node", _) => node::decide(world, target, change, options),
        ("Event", _) => event(target, change),
        (_, Class::Computed) => Err(Refusal::no_method(format!("{} are made by skep from the Services", kind.plural))),
        _ => stored(world, target, change, options),
    }
}

/// A write to `…/status`.
pub fn status(world: &World, target: &Target) -> Result<Decision, Refusal> {
    let live = world.get(target.kind, target.namespace(), target.name());
    let warning = "the status is computed by skep: the write has no effect".to_owned();
    Ok(Decision::new([], live.ok_or_else(|| Refusal::not_found(target.kind, target.name()))?, vec![warning]))
}

fn stored(world: &World, target: &Target, change: &Change, options: &WriteOptions) -> Result<Decision, Refusal> {
    let (kind, namespace) = (target.kind, target.namespace());
    let name = name_of(target, change)?;
    let (live, document) = (world.get(kind, namespace, &name), world.document(kind, namespace, &name));
    // A patch would store the placeholder that is shown for it.
    document.as_ref().map(|document| document.object()).transpose()?;
    let (mut object, mut warnings) = match options.role {
        Role::Admin => changed(kind, &name, live.as_ref(), change, options)?,
        Role::Operator | Role::Viewer => operate::changed(world, target, live.as_ref(), change, options)?,
    };
    place(world, target, &name, live.is_some(), &mut object)?;
    check_version(kind, &name, change, live.as_ref(), document.as_deref())?;
    if let (Some(_), None) = (&live, &document) {
        check_changeable(world, target, &name)?;
    }
    let is_apply = matches!(change, Change::Patch(_, PatchKind::Apply)) && options.role == Role::Admin;
    if let Some(live) = live.as_ref().filter(|_| !is_apply) {
        patch::track(live, &mut object, &options.manager)?;
    }
    // A pod is shown with its node and with defaults. As a change of its spec they would replace it.
    if let (Some(live), Some(document), "Pod") = (&live, &document, kind.kind)
        && live["spec"] == object["spec"]
    {
        object["spec"] = meta::content(document)["spec"].take();
    }
    let mut earlier = None;
    match kind.kind {
        "Service" => warnings.extend(service::allocate(world, live.as_ref(), &mut object)?),
        "PersistentVolumeClaim" => match claim::persistent_volume(world, namespace, &name, &mut object)? {
            Binding::None => warnings.extend(claim::bind(world, namespace, &name, &mut object)?),
            Binding::Kept => {}
            Binding::New(volume) => earlier = Some(Write::Put(volume)),
        },
        binding if rbac::is_binding(binding) && object["metadata"]["annotations"].get(ENFORCED).is_none() => {
            object["metadata"]["annotations"][ENFORCED] = json!("true");
            if live.as_ref().is_some_and(|live| !rbac::is_enforced(live)) {
                warnings.push(
                    "an earlier release stored this binding without an effect: from now on pods have its rights"
                        .to_owned(),
                );
            }
        }
        _ => {}
    }
    clean(kind, &mut object);
    defaults::add(kind.kind, &mut object);
    if let (None, Some(live)) = (&document, &live)
        && let Some((service, _)) = world.docker_service(kind, namespace, &name)
    {
        match docker::decide(world, target, &service, (live, &object), options.role)? {
            docker::Outcome::Update(write) => {
                return Ok(Decision::new(write, shown(kind, object, Some(live)), warnings).rereading(&name));
            }
            docker::Outcome::TakeOver(dropped) => warnings.extend(dropped),
        }
    }
    let before = document.as_ref().map(|document| meta::content(document));
    // Only a deletion sets it.
    let deleted_at = before.as_ref().and_then(|before| before["metadata"].get("deletionTimestamp"));
    deleted_at.iter().for_each(|at| object["metadata"]["deletionTimestamp"] = (*at).clone());
    warnings.extend(super::pod_security::admit(world, kind, namespace, before.as_ref(), &object)?);
    warnings.extend(admission::admit(world, kind, namespace, before.as_ref(), &object)?);
    set_generation(before.as_ref(), live.as_ref(), &mut object);
    if before.as_ref() == Some(&object) {
        return Ok(Decision::new([], live.unwrap_or_default(), warnings));
    }
    let is_ended = deleted_at.is_some() && object["metadata"]["finalizers"].as_array().is_none_or(Vec::is_empty);
    let write = match document {
        Some(document) if is_ended && kind.kind != "Namespace" => {
            Write::RemoveDocument(document.id, document.meta.version)
        }
        known => Write::Put(to_document(kind, (namespace, &name), known.as_deref(), &object)?),
    };
    let mut decision = Decision::new(earlier.into_iter().chain([write]), shown(kind, object, live.as_ref()), warnings)
        .rereading(&name);
    decision.answer.is_new = live.is_none();
    Ok(decision)
}

/// Gives an object the name and namespace of the request.
fn place(world: &World, target: &Target, name: &str, exists: bool, object: &mut Value) -> Result<(), Refusal> {
    let (kind, namespace) = (target.kind, target.namespace());
    let differs =
        |key: &str, wanted: &str| object["metadata"][key].as_str().is_some_and(|own| !["", wanted].contains(&own));
    if (kind.namespaced && differs("namespace", namespace)) || differs("name", name) {
        return Err(Refusal::bad("the name or namespace of the object does not match the one of the request"));
    }
    if (&object["apiVersion"], &object["kind"]) != (&json!(kind.api_version()), &json!(kind.kind)) {
        return Err(Refusal::bad("the kind and apiVersion of an object cannot change"));
    }
    object["metadata"]["name"] = json!(name);
    if kind.namespaced {
        object["metadata"]["namespace"] = json!(namespace);
        if !exists && !world.has_namespace(namespace) {
            return Err(Refusal::not_found(known("Namespace"), namespace));
        }
    }
    Ok(())
}

/// For an object that is shown but not stored.
fn check_changeable(world: &World, target: &Target, name: &str) -> Result<(), Refusal> {
    let advice = match target.kind.kind {
        "Pod" => "belongs to its workload: change the template there",
        "Service" if is_builtin(target.kind, target.namespace(), name) => "leads to this API, and cannot be changed",
        "Service" => "is one of docker: change it with docker service update",
        "PersistentVolumeClaim" => "belongs to its StatefulSet: change the template there",
        "Job" if world.run(target.namespace(), name).is_some() => "is a run of its CronJob: change that",
        _ => return Ok(()),
    };
    Err(Refusal::forbidden(format!("{} \"{name}\" {advice}", target.kind.resource())))
}

/// A new document, or the next version of a known one.
///
/// # Errors
/// For an object that the store would refuse, or that could not be read again.
pub fn to_document(
    kind: &Kind,
    (namespace, name): (&str, &str),
    known: Option<&Document>,
    object: &Value,
) -> Result<Document, Refusal> {
    let content = object.to_string();
    if content.len() > DOCUMENT_BYTES || patch::measure(object).1 > patch::MAX_DEPTH {
        return Err(Refusal::too_large(format!(
            "{} \"{name}\" has {} bytes with its annotations and managed fields; an object has at most {DOCUMENT_BYTES}, \
             nested at most {} levels deep",
            kind.resource(),
            content.len(),
            patch::MAX_DEPTH
        )));
    }
    let (id, meta) = known.map_or_else(|| (DocumentId::random(&mut rand::rng()), Meta::default()), |d| (d.id, d.meta));
    Ok(Document {
        id,
        meta,
        path: Document::path(&kind.resource(), namespace, name),
        content: SecretData(content.into()),
    })
}

/// Acknowledges a client's Event without storing it.
fn event(target: &Target, change: &Change) -> Result<Decision, Refusal> {
    let (Change::Create(object) | Change::Replace(object) | Change::Patch(object, _)) = change;
    let mut object = object.clone();
    let warnings = admission::check_form(target.kind, &mut object, Validation::Warn)?;
    object["metadata"]["namespace"] = json!(target.namespace());
    let mut decision = Decision::new([], object, warnings);
    decision.answer.is_new = true;
    Ok(decision)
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
