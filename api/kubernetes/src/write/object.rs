//! Decides what a create, update or patch of an object does. Pure, except for random names and ids.

use serde_json::{Value, json};
use skep_proto::model::document::DOCUMENT_BYTES;
use skep_proto::model::role::Role;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Document, DocumentId, Meta};

use super::change::{
    PatchKind, RequestedChange, changed, check_version, clean, field_manager, name_of, set_generation,
};
use super::claim::Binding;
use super::store::{Decision, Write};
use super::{admission, claim, docker, enforced, node, operate, pod, pod_security, service, template};
use crate::collector::deletion::lingers;
use crate::kinds::{DEFINITION, Kind, known};
use crate::metadata::Metadata;
use crate::options::WriteOptions;
use crate::patch::{self, Layout};
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::view::builtin::is_builtin;
use crate::view::revision::REVISION;
use crate::view::workload::has_ended;
use crate::view::{World, event, finished, meta};
use crate::webhook::admission::Attempt;
use crate::webhook::config::Operation;
use crate::{custom, token};

pub fn decide(
    world: &World,
    target: &RequestTarget,
    change: &RequestedChange,
    options: &WriteOptions,
) -> Result<Decision, Refusal> {
    let kind = &target.kind;
    match kind.kind {
        "Node" => node::decide(world, target, change, options),
        _ => stored(world, target, change, options),
    }
}

/// What the mutating webhooks are sent: the object with its defaults, not yet validated.
pub fn attempt(
    world: &World,
    target: &RequestTarget,
    change: &RequestedChange,
    options: &WriteOptions,
) -> Result<Attempt, Refusal> {
    let kind = &target.kind;
    let name = name_of(target, change)?;
    let document = world.document(kind, target.namespace(), &name);
    // A creation learns only later that its name is taken.
    let live = target.name.as_ref().and_then(|name| world.get(kind, target.namespace(), name));
    let (mut object, warnings) = match kind.kind {
        "Node" => changed(target, &name, live.as_ref(), change, options)?,
        _ => asked(world, target, &name, live.as_ref(), document.as_deref(), change, options)?,
    };
    admission::add_defaults(kind, &mut object);
    let operation = if live.is_some() { Operation::Update } else { Operation::Create };
    Ok(Attempt { warnings, ..Attempt::new(operation, object, live.unwrap_or_default()) })
}

/// A write to the `…/status` of a kind that stores none.
pub fn computed_status(world: &World, target: &RequestTarget) -> Result<Decision, Refusal> {
    let live = world.get(&target.kind, target.namespace(), target.name());
    let warning = "the status is computed by skep: the write has no effect".to_owned();
    Ok(Decision::new([], live.ok_or_else(|| Refusal::not_found(&target.kind, target.name()))?, vec![warning]))
}

fn stored(
    world: &World,
    target: &RequestTarget,
    change: &RequestedChange,
    options: &WriteOptions,
) -> Result<Decision, Refusal> {
    let kind = &target.kind;
    let namespace = target.namespace();
    let name = name_of(target, change)?;
    let document = world.document(kind, namespace, &name);
    // A patch would store the placeholder that is shown for it.
    document.as_ref().map(|document| document.object()).transpose()?;
    // No client writes an Event of skep's own, and looking for one would compute them all.
    let live = (kind.kind != "Event" || document.is_some()).then(|| world.get(kind, namespace, &name)).flatten();
    let (mut object, mut warnings) = asked(world, target, &name, live.as_ref(), document.as_deref(), change, options)?;
    match (&live, &document) {
        (Some(live), None) if kind.kind == "Pod" => return pod::record(world, target, live, object, warnings),
        (Some(_), None) => check_changeable(world, target, &name)?,
        (Some(live), Some(document)) if kind.kind == "Pod" => pod::update(target, live, document, &mut object)?,
        _ => {}
    }
    let before = document.as_ref().map(|document| meta::completed(kind, document));
    let earlier = follow_kind(world, target, live.as_ref(), before.as_ref(), &mut object, &mut warnings)?;
    clean(kind, &mut object);
    if let Some(before) = before.as_ref().filter(|before| kind.kind == "Job" && has_ended(before)) {
        object["status"] = before["status"].clone();
    }
    if let (None, Some(live)) = (&document, &live)
        && let Some((service, _)) = world.docker_service(kind, namespace, &name)
    {
        match docker::decide(world, target, &service, live, &object, options.role)? {
            docker::Outcome::Update(write) => {
                if matches!(&write, Some(Write::UpdateService(_, _, spec)) if spec.task != service.spec.task) {
                    warnings.extend(pod_security::admit(world, kind, namespace, None, &object)?);
                }
                return Ok(Decision::new(write, shown(kind, object, Some(live)), warnings).rereading(&name));
            }
            docker::Outcome::TakeOver(dropped) => warnings.extend(dropped),
        }
    }
    complete(world, kind, before.as_ref(), &mut object);
    warnings.extend(pod_security::admit(world, kind, namespace, before.as_ref(), &object)?);
    warnings.extend(admission::admit(world, kind, namespace, before.as_ref(), &object)?);
    warnings.extend(super::lacking::warnings(kind, before.as_ref(), &object));
    if before.as_ref() == Some(&object) {
        return Ok(Decision::new([], live.unwrap_or_default(), warnings));
    }
    let answer = shown(kind, object.clone(), live.as_ref());
    let metadata = Metadata::read(&object);
    let write = match document.as_deref() {
        Some(document) if metadata.is_terminating() && metadata.finalizers.is_empty() && !lingers(world, document) => {
            Write::RemoveDocument(document.id, document.meta.version)
        }
        known => {
            if let Some(document) = known
                && let Some(before) = &before
            {
                template::keep_stored(world, kind, document, before, &mut object);
            }
            Write::Put(to_document(kind, namespace, &name, known, object)?)
        }
    };
    let mut decision = Decision::new(earlier.into_iter().chain([write]), answer, warnings).rereading(&name);
    decision.answer.is_new = live.is_none();
    Ok(decision)
}

/// The object that the client asks for, with the owners of its fields, and warnings about its form.
fn asked(
    world: &World,
    target: &RequestTarget,
    name: &str,
    live: Option<&Value>,
    document: Option<&Document>,
    change: &RequestedChange,
    options: &WriteOptions,
) -> Result<(Value, Vec<String>), Refusal> {
    let is_mutated = matches!(change, RequestedChange::Mutated(_));
    let (mut object, warnings) = match options.role {
        Role::Operator | Role::Viewer if !is_mutated => operate::changed(world, target, live, change, options)?,
        Role::Admin | Role::Operator | Role::Viewer => changed(target, name, live, change, options)?,
    };
    place(world, target, name, live.is_some(), &mut object)?;
    let Some(live) = live else { return Ok((object, warnings)) };
    let record = (target.kind.kind == "Pod").then(|| world.record(target.namespace(), name)).flatten();
    check_version(&target.kind, change, &object, live, document.or(record.as_ref().map(|record| &*record.document)))?;
    if !is_mutated && (!matches!(change, RequestedChange::Patch(_, PatchKind::Apply)) || options.role < Role::Admin) {
        // Who writes `stringData` owns those keys of `data`.
        if target.kind.kind == "Secret" {
            admission::add_defaults(&target.kind, &mut object);
        }
        patch::track(Layout::of(&target.kind), live, &mut object, field_manager(target, options))?;
    }
    Ok((object, warnings))
}

/// Applies the rules of single kinds. Returns a write that must come first.
fn follow_kind(
    world: &World,
    target: &RequestTarget,
    live: Option<&Value>,
    before: Option<&Value>,
    object: &mut Value,
    warnings: &mut Vec<String>,
) -> Result<Option<Write>, Refusal> {
    let (namespace, name) = crate::view::key(object);
    match target.kind.kind {
        "Service" => warnings.extend(service::allocate(world, live, object)?),
        "PersistentVolumeClaim" => match claim::persistent_volume(world, &namespace, &name, object)? {
            Binding::None => warnings.extend(claim::bind(world, &namespace, &name, object)?),
            Binding::Kept => {}
            Binding::New(volume) => return Ok(Some(Write::Put(volume))),
        },
        // The status that is shown may be skep's.
        "Ingress" if target.sub != "status" => {
            patch::merge(object, &json!({"status": null}));
            patch::merge(object, &json!({"status": before.map(|before| &before["status"])}));
        }
        "NetworkPolicy" if limits_egress(object) && !before.is_some_and(limits_egress) => warnings.push(
            "a container with NET_RAW, which root has by default, can send past egress rules: drop that capability"
                .to_owned(),
        ),
        "Secret" => warnings.extend(token::fill_secret(world, target, before, object)?),
        _ => {}
    }
    warnings.extend(enforced::mark(world, &target.kind, before, object));
    Ok(None)
}

/// Adds the defaults, and what the server writes.
fn complete(world: &World, kind: &Kind, before: Option<&Value>, object: &mut Value) {
    admission::add_defaults(kind, object);
    if kind.kind == DEFINITION {
        custom::admission::set_status(world, object);
    }
    // Only a deletion sets them.
    for key in ["deletionTimestamp", "deletionGracePeriodSeconds"] {
        before
            .and_then(|before| before["metadata"].get(key))
            .inspect(|value| object["metadata"][key] = (*value).clone());
    }
    set_generation(kind, before, object);
}

/// Gives an object the name and namespace of the request.
fn place(world: &World, target: &RequestTarget, name: &str, exists: bool, object: &mut Value) -> Result<(), Refusal> {
    let kind = &target.kind;
    let namespace = target.namespace();
    let differs =
        |key: &str, wanted: &str| object["metadata"][key].as_str().is_some_and(|own| !["", wanted].contains(&own));
    if (kind.namespaced && differs("namespace", namespace)) || differs("name", name) {
        return Err(Refusal::bad("the name or namespace of the object does not match the one of the request"));
    }
    if (&object["apiVersion"], &object["kind"]) != (&json!(kind.api_version()), &json!(kind.name())) {
        return Err(Refusal::bad("the kind and apiVersion of an object cannot change"));
    }
    object["metadata"]["name"] = json!(name);
    if kind.namespaced {
        object["metadata"]["namespace"] = json!(namespace);
        if !exists && !world.has_namespace(namespace) {
            return Err(Refusal::not_found(known("Namespace"), namespace));
        }
        if !exists && world.is_ending(namespace) {
            return Err(Refusal::namespace_ends(kind, namespace, name));
        }
    }
    let is_defined = |custom: &custom::CustomKind| {
        !custom.definition().is_terminating && world.0.document_with(custom.definition().id).is_some()
    };
    if !exists && !kind.custom().is_none_or(is_defined) {
        return Err(Refusal::no_method("create not allowed while custom resource definition is terminating"));
    }
    Ok(())
}

/// For an object that is shown but not stored.
fn check_changeable(world: &World, target: &RequestTarget, name: &str) -> Result<(), Refusal> {
    let advice = match target.kind.kind {
        "Endpoints" => "lists the pods that its Service selects: change that",
        "EndpointSlice" => "follows the selector or the Endpoints of its Service: change those",
        "Service" if is_builtin(&target.kind, target.namespace(), name) => "is part of skep, and cannot be changed",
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
    namespace: &str,
    name: &str,
    stored: Option<&Document>,
    mut object: Value,
) -> Result<Document, Refusal> {
    kind.custom().inspect(|custom| custom.to_storage(&mut object));
    if kind.kind == "Event" {
        event::convert(known("Event"), &mut object);
    }
    let content = object.to_string();
    if content.len() > DOCUMENT_BYTES || patch::measure(&object).depth > patch::MAX_DEPTH {
        return Err(Refusal::too_large(format!(
            "{} \"{name}\" has {} bytes with its annotations and managed fields; an object has at most {DOCUMENT_BYTES}, \
             nested at most {} levels deep",
            kind.resource(),
            content.len(),
            patch::MAX_DEPTH
        )));
    }
    let (id, meta) = stored.map_or_else(|| (DocumentId::random(&mut rand::rng()), Meta::default()), |d| (d.id, d.meta));
    Ok(Document {
        id,
        meta,
        path: Document::path(&kind.stored_as(), namespace, name),
        content: SecretData(content.into()),
    })
}

/// An object that was not stored, as the client would see it.
fn shown(kind: &Kind, mut object: Value, live: Option<&Value>) -> Value {
    if let Some(live) = live {
        for key in ["uid", "resourceVersion", "creationTimestamp"] {
            object["metadata"][key] = live["metadata"][key].clone();
        }
        if let Some(status) = live.get("status")
            && !kind.is_plain()
        {
            object["status"] = status.clone();
        }
    }
    if kind.kind == "Deployment" {
        let number = live.map_or_else(|| json!("1"), |live| live["metadata"]["annotations"][REVISION].clone());
        object["metadata"]["annotations"][REVISION] = number;
    }
    finished(kind, object)
}

/// An empty rule allows everything.
fn limits_egress(policy: &Value) -> bool {
    let has = |key: &str, value: Value| policy["spec"][key].as_array().is_some_and(|all| all.contains(&value));
    has("policyTypes", json!("Egress")) && !has("egress", json!({}))
}
