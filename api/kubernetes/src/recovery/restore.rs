//! The writes that give a namespace the objects of a recovery point.
//!
//! An object that exists keeps its uid. Any other gets a new one, and the references to it follow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use skep_core::namespace_objects::SavedObjects;
use skep_core::stacks::{Draft, Step};
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Document, DocumentId, Meta, Version};

use super::{Object, is_transient, items, listed, text};
use crate::collector::owners;
use crate::metadata::Metadata;
use crate::planner::HELM_RELEASE;
use crate::view::{World, meta, revision};

pub fn steps(world: &World, saved: &SavedObjects, objects: Vec<Object<'_>>, kept: &BTreeSet<String>) -> Vec<Step> {
    let later = later(world, saved, kept);
    let written: BTreeSet<_> = objects.iter().map(|object| object.path).filter(|path| !kept.contains(*path)).collect();
    let mut steps = Vec::new();
    let mut uids = BTreeMap::new();
    for Object { path, uid, mut value } in owners_first(objects) {
        let present = world.0.document(path);
        let id = present.as_ref().map_or_else(|| DocumentId::random(&mut rand::rng()), |present| present.id);
        if present.is_some() || !kept.contains(path) {
            uids.insert(uid, meta::uid(id.0));
        }
        if kept.contains(path) || saved.finished.contains(&meta::uid(id.0)) {
            continue;
        }
        // A Job that has finished since the backup runs again, because its work is undone.
        let service = present.as_ref().and_then(|present| world.service_of(present));
        steps.extend(service.map(|service| Step::RemoveService(service.id)));
        follow_owners(world, &uids, &mut value);
        if let Some(before) = present.as_ref().map(|present| meta::content(present)) {
            if is_same(&before, &value) {
                continue;
            }
            // Controllers act on a generation that they have not seen.
            let highest = Metadata::read(&before).generation.max(Metadata::read(&value).generation);
            value["metadata"]["generation"] = highest.saturating_add(1).into();
        }
        let replaces = Some((id, present.map_or_else(Meta::default, |present| present.meta)));
        let draft = Draft { replaces, path: path.to_owned(), content: SecretData(value.to_string().into()) };
        steps.push(Step::Put(draft));
    }
    let removed: BTreeSet<_> = later.iter().map(|document| meta::uid(document.id.0)).collect();
    let mut staying = world.contents(&saved.namespace);
    staying.retain(|one| !written.contains(&*one.path) && !removed.contains(&meta::uid(one.id.0)));
    steps.extend(staying.iter().filter_map(|document| release(document, &removed)));
    // Without their finalizers: a controller would delete what they stand for, which may be data.
    steps.extend(later.iter().map(|document| Step::RemoveDocument(document.id, Version(0))));
    steps
}

/// Takes an object from those of its owners that are removed, so that the collector leaves it.
fn release(document: &Document, removed: &BTreeSet<String>) -> Option<Step> {
    if !Metadata::of(document).owner_references.iter().any(|owner| removed.contains(&owner.uid)) {
        return None;
    }
    owners::rewrite(document, |owner| !removed.contains(text(&owner["uid"])))
}

/// What the restore does beyond the obvious.
pub fn notes(world: &World, saved: &SavedObjects, objects: &[Object<'_>], kept: &BTreeSet<String>) -> Vec<String> {
    let mut later = later(world, saved, kept);
    later.retain(|document| revision::owner(&meta::content(document)).is_none());
    let removed = listed(later.iter().map(|document| &*document.path));
    let shared = objects.iter().filter(|one| one.is_shared() && !one.is("Namespace") && !kept.contains(one.path));
    let created = listed(shared.map(|object| object.path));
    let removed = removed.map(|names| format!("not in the backup, and removed: {names}"));
    removed.into_iter().chain(created.map(|names| format!("created outside the namespace: {names}"))).collect()
}

pub fn is_same(present: &Value, saved: &Value) -> bool {
    let [present, saved] = [present, saved].map(|object| {
        let mut object = object.clone();
        object["metadata"]["generation"].take();
        object
    });
    present == saved
}

/// The objects that came after the backup. A later claim stays, like the storage of a later service, and so does a
/// Secret, which may have the only key to that data.
fn later(world: &World, saved: &SavedObjects, kept: &BTreeSet<String>) -> Vec<Arc<Document>> {
    let paths: BTreeSet<_> = saved.objects.iter().map(|object| &object.path).collect();
    let mut all = world.contents(&saved.namespace);
    all.retain(|document| {
        let object = meta::content(document);
        let is_data = match document.resource() {
            "secrets" => object["type"] != HELM_RELEASE,
            resource => resource == "persistentvolumeclaims",
        };
        !(is_data
            || paths.contains(&document.path)
            || kept.contains(&document.path)
            || saved.finished.contains(&meta::uid(document.id.0))
            || is_transient(document, &object))
    });
    all
}

/// The collector would delete an object whose owner is not there yet. The namespace and the definitions of kinds lead.
fn owners_first(mut left: Vec<Object<'_>>) -> Vec<Object<'_>> {
    left.sort_by_key(|object| (!object.is("Namespace"), !object.is(crate::kinds::DEFINITION), !object.is_shared()));
    let mut ordered = Vec::new();
    while !left.is_empty() {
        let waiting: BTreeSet<_> = left.iter().map(|object| object.uid).collect();
        let is_due = |object: &mut Object<'_>| {
            items(&object.value["metadata"]["ownerReferences"]).all(|owner| !waiting.contains(text(&owner["uid"])))
        };
        let before = ordered.len();
        ordered.extend(left.extract_if(.., is_due));
        // The rest own each other in circles.
        if ordered.len() == before {
            ordered.append(&mut left);
        }
    }
    ordered
}

/// `uids` has the present uid for that of each saved object so far. A reference to an owner that is gone is dropped.
fn follow_owners(world: &World, uids: &BTreeMap<&str, String>, object: &mut Value) {
    let Some(owners) = object.pointer_mut("/metadata/ownerReferences").and_then(Value::as_array_mut) else { return };
    owners.retain_mut(|owner| match uids.get(text(&owner["uid"])) {
        Some(uid) => {
            owner["uid"] = uid.clone().into();
            true
        }
        None => meta::id_of(text(&owner["uid"])).is_some_and(|id| world.0.document_with(id).is_some()),
    });
}
