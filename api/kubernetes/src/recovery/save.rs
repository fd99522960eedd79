//! Chooses the objects of a recovery point: those of the namespace, and what they need outside of namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use skep_core::namespace_objects::{SavedObject, SavedObjects};
use skep_manifest::kube::claim_generation;
use skep_proto::model::Document;
use skep_proto::model::document::Unreadable;

use super::{is_transient, items, text};
use crate::kinds::{self, DEFINITION, MUTATING, VALIDATING, known};
use crate::metadata::Metadata;
use crate::view::{World, meta};

const HELM_NAMESPACE: &str = "meta.helm.sh/release-namespace";

/// By path.
type Objects = BTreeMap<String, (Arc<Document>, Value)>;

pub fn objects(world: &World, namespace: &str) -> Result<Option<SavedObjects>, Unreadable> {
    let mut all = Objects::new();
    let mut finished = BTreeSet::new();
    for document in world.document(known("Namespace"), "", namespace).into_iter().chain(world.contents(namespace)) {
        let mut object = document.object()?;
        if is_transient(&document, &object) || Metadata::read(&object).is_terminating() {
            continue;
        }
        if world.has_finished(&document) {
            finished.insert(meta::uid(document.id.0));
            // Without its Job, the next apply of the same manifest would do the work again.
            if kind_of(&document) != "Job" {
                continue;
            }
            object["status"] = world.show(known("Job"), &document)["status"].take();
        }
        if kind_of(&document) == "PersistentVolumeClaim" {
            name_volume(world, &document, &mut object)?;
        }
        all.insert(document.path.clone(), (document, object));
    }
    if all.is_empty() && finished.is_empty() {
        return Ok(None);
    }
    add_shared(world, namespace, &mut all);
    let save = |(path, (document, object)): (String, (Arc<Document>, Value))| SavedObject {
        path,
        uid: meta::uid(document.id.0),
        content: object.to_string(),
    };
    Ok(Some(SavedObjects { namespace: namespace.to_owned(), objects: all.into_iter().map(save).collect(), finished }))
}

/// A claim that is created again would otherwise get a new, empty volume.
fn name_volume(world: &World, claim: &Document, object: &mut Value) -> Result<(), Unreadable> {
    let namespace = claim.namespace();
    let name = claim.name();
    let named = object["spec"]["volumeName"].as_str();
    if object["spec"].is_object() && named.is_none_or(|own| claim_generation(namespace, namespace, name, own).is_some())
    {
        object["spec"]["volumeName"] = world.volume_of_claim(namespace, name)?.into();
    }
    Ok(())
}

/// Adds the objects that name the namespace, and then all that the chosen ones refer to.
fn add_shared(world: &World, namespace: &str, all: &mut Objects) {
    let mut shared = Objects::new();
    for document in world.contents("") {
        let Ok(object) = document.object() else { continue };
        if kind_of(&document) != "Namespace" && !Metadata::read(&object).is_terminating() {
            shared.insert(document.path.clone(), (document, object));
        }
    }
    all.extend(shared.extract_if(.., |_, (document, object)| names_namespace(document, object, namespace)));
    loop {
        let paths: BTreeSet<_> = all.values().flat_map(|(document, object)| references(document, object)).collect();
        // An operator cannot start without the kinds that its roles are about.
        let rules = all.values().flat_map(|(_, object)| items(&object["rules"]));
        let groups: BTreeSet<_> = rules.flat_map(|rule| items(&rule["apiGroups"])).map(text).collect();
        let needed: Vec<_> = shared
            .extract_if(.., |path, (document, object)| {
                paths.contains(path)
                    || (kind_of(document) == DEFINITION && groups.contains(text(&object["spec"]["group"])))
            })
            .collect();
        if needed.is_empty() {
            return;
        }
        all.extend(needed);
    }
}

fn names_namespace(document: &Document, object: &Value, namespace: &str) -> bool {
    object["metadata"]["annotations"][HELM_NAMESPACE] == namespace
        || match kind_of(document) {
            "ClusterRoleBinding" => items(&object["subjects"]).any(|subject| subject["namespace"] == namespace),
            MUTATING | VALIDATING => {
                items(&object["webhooks"]).any(|hook| hook["clientConfig"]["service"]["namespace"] == namespace)
            }
            _ => false,
        }
}

/// The paths of the objects outside of namespaces that an object refers to.
fn references(document: &Document, object: &Value) -> Vec<String> {
    let spec = &object["spec"];
    let role = &object["roleRef"];
    let named = match kind_of(document) {
        "" => vec![(DEFINITION, document.resource())],
        "PersistentVolumeClaim" => {
            vec![("StorageClass", text(&spec["storageClassName"])), ("PersistentVolume", text(&spec["volumeName"]))]
        }
        "Ingress" => vec![("IngressClass", text(&spec["ingressClassName"]))],
        "RoleBinding" | "ClusterRoleBinding" if role["kind"] == "ClusterRole" => {
            vec![("ClusterRole", text(&role["name"]))]
        }
        _ => Vec::new(),
    };
    named.into_iter().map(|(kind, name)| Document::path(&known(kind).resource(), "", name)).collect()
}

/// Empty for a custom kind.
fn kind_of(document: &Document) -> &'static str {
    kinds::of(document).map_or("", |kind| kind.kind)
}
