//! Checks a CustomResourceDefinition that is written, and sets its status.

use std::collections::HashSet;

use serde::Deserialize;
use serde_json::{Value, json};

use super::definition::{Names, Spec, VersionSpec, written_schema};
use super::{json_path, structural};
use crate::kinds::{self, ANSWERED, DEFINITION, known};
use crate::names::{is_identifier, is_subdomain};
use crate::schema::rules::Causes;
use crate::view::World;
use crate::view::meta::time;

const APPROVAL: &str = "api-approved.kubernetes.io";
const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];

/// `old` is the definition that it replaces.
pub fn check(world: &World, old: Option<&Value>, object: &Value, causes: &mut Causes) {
    let spec = match Spec::deserialize(&object["spec"]) {
        Ok(spec) => spec,
        Err(error) => return causes.invalid("spec", &object["spec"], error),
    };
    let stored = object["status"]["storedVersions"].as_array().into_iter().flatten().enumerate();
    for (at, name) in stored.filter(|(_, name)| spec.versions.iter().all(|version| **name != version.name)) {
        causes.invalid(format_args!("status.storedVersions[{at}]"), name, "must appear in spec.versions");
    }
    if old.is_some_and(|old| old["spec"] == object["spec"]) {
        return;
    }
    check_group(&spec, object, causes);
    check_names(world, &spec, causes);
    if !matches!(spec.scope.as_str(), "Namespaced" | "Cluster") {
        causes.unsupported("spec.scope", &json!(spec.scope), [json!("Cluster"), json!("Namespaced")].into_iter());
    }
    match (spec.conversion.strategy.as_str(), &spec.conversion.webhook) {
        ("None", _) => {}
        ("Webhook", Some(hook)) => {
            let versions = &hook.conversion_review_versions;
            crate::webhook::check::client(
                "spec.conversion.webhook",
                &hook.client_config,
                "conversionReviewVersions",
                versions,
                causes,
            );
        }
        ("Webhook", None) => causes.required("spec.conversion.webhook"),
        (other, _) => {
            causes.unsupported("spec.conversion.strategy", &json!(other), [json!("None"), json!("Webhook")].into_iter())
        }
    }
    if spec.preserve_unknown_fields {
        causes.add(
            "spec.preserveUnknownFields",
            "Invalid value: true: use x-kubernetes-preserve-unknown-fields in the schema",
        );
    }
    if spec.versions.iter().filter(|version| version.storage).count() != 1 {
        causes.add("spec.versions", "Invalid value: must have exactly one version marked as storage version");
    }
    let mut seen = HashSet::new();
    for (at, version) in spec.versions.iter().enumerate() {
        let path = format!("spec.versions[{at}]");
        if !is_identifier(&version.name) || !seen.insert(&version.name) {
            causes.invalid(
                format_args!("{path}.name"),
                &json!(version.name),
                "must be a DNS-1035 label that no other version has",
            );
        }
        structural::check(written_schema(object, at), &format!("{path}.schema.openAPIV3Schema"), causes);
        check_paths(version, &path, causes);
    }
}

fn check_group(spec: &Spec, object: &Value, causes: &mut Causes) {
    let group = &spec.group;
    let plural = &spec.names.plural;
    let metadata = &object["metadata"];
    if !is_subdomain(group) || !group.contains('.') {
        causes.invalid("spec.group", &json!(group), "should be a domain with at least one dot");
    }
    if metadata["name"] != format!("{plural}.{group}") {
        causes.invalid("metadata.name", &metadata["name"], r#"must be spec.names.plural+"."+spec.group"#);
    }
    // Paths of skep's own documents end like that.
    let is_taken = group.ends_with(".skep") || ANSWERED.iter().any(|kind| kind.group == group);
    if is_taken || kinds::KINDS.iter().any(|kind| kind.group() == group) {
        causes.invalid("spec.group", &json!(group), "skep serves this group itself");
    }
    let is_protected = [".k8s.io", ".kubernetes.io"].iter().any(|end| format!(".{group}").ends_with(end));
    if is_protected && metadata["annotations"][APPROVAL].is_null() {
        causes.add(
            format_args!("metadata.annotations[{APPROVAL}]"),
            "Required value: protected groups must have this annotation",
        );
    }
}

fn check_names(world: &World, spec: &Spec, causes: &mut Causes) {
    let all = |names: &Names| {
        let Names { plural, singular, kind, list_kind, short_names, .. } = names.clone();
        let short = short_names.into_iter().map(|name| ("shortNames", name));
        [("plural", plural), ("singular", singular), ("kind", kind), ("listKind", list_kind)]
            .into_iter()
            .chain(short)
            .collect::<Vec<_>>()
    };
    let documents = world.documents(known(DEFINITION), None);
    let is_sibling = |name: &str| {
        name.split_once('.').is_some_and(|(plural, group)| group == spec.group && plural != spec.names.plural)
    };
    let siblings = documents.iter().filter(|other| is_sibling(other.name())).filter_map(|other| Spec::of(other));
    let taken: HashSet<String> = siblings.flat_map(|other| all(&other.names)).map(|(_, name)| name).collect();
    for (field, name) in all(&spec.names) {
        let lower = if field.to_lowercase().ends_with("kind") { name.to_lowercase() } else { name.clone() };
        if !is_identifier(&lower) {
            causes.invalid(format_args!("spec.names.{field}"), &json!(name), "must be a DNS-1035 label");
        } else if taken.contains(&name) {
            causes.invalid(
                format_args!("spec.names.{field}"),
                &json!(name),
                "another definition of the group has this name",
            );
        }
    }
}

fn check_paths(version: &VersionSpec, path: &str, causes: &mut Causes) {
    for (at, column) in version.additional_printer_columns.iter().enumerate() {
        let path = format!("{path}.additionalPrinterColumns[{at}]");
        if column.name.is_empty() {
            causes.required(format_args!("{path}.name"));
        }
        if !COLUMN_TYPES.contains(&column.r#type.as_str()) {
            causes.unsupported(
                format_args!("{path}.type"),
                &json!(column.r#type),
                COLUMN_TYPES.into_iter().map(Value::from),
            );
        }
        if !column.json_path.starts_with('.') {
            causes.invalid(
                format_args!("{path}.jsonPath"),
                &json!(column.json_path),
                "must be a JSON path starting with .",
            );
        }
    }
    let mut plain = |field: String, text: &str, start: &str| {
        if !text.starts_with(start) || !json_path::is_plain(text) {
            causes.invalid(
                format_args!("{path}.{field}"),
                &json!(text),
                format_args!("must be a path of field names that starts with {start}"),
            );
        }
    };
    if let Some(scale) = &version.subresources.scale {
        plain("subresources.scale.specReplicasPath".to_owned(), &scale.spec_replicas_path, ".spec.");
        plain("subresources.scale.statusReplicasPath".to_owned(), &scale.status_replicas_path, ".status.");
    }
    for (at, field) in version.selectable_fields.iter().enumerate() {
        plain(format!("selectableFields[{at}].jsonPath"), &field.json_path, ".");
    }
}

/// A definition is served from the moment at which it is stored.
pub fn set_status(world: &World, object: &mut Value) {
    let spec = Spec::deserialize(&object["spec"]).unwrap_or_default();
    let list = |key: &str| object["status"][key].as_array().cloned().unwrap_or_default();
    let mut versions = list("storedVersions");
    let mut conditions = list("conditions");
    let storage = spec.versions.iter().find(|version| version.storage).map(|version| json!(version.name));
    versions.extend(storage.filter(|name| !versions.contains(name)));
    for (name, reason, message) in [
        ("NamesAccepted", "NoConflicts", "no conflicts found"),
        ("Established", "InitialNamesAccepted", "the initial names have been accepted"),
    ] {
        if conditions.iter().all(|known| known["type"] != name) {
            conditions.push(json!({"type": name, "status": "True", "reason": reason, "message": message,
                "lastTransitionTime": time(world.0.now())}));
        }
    }
    object["status"] =
        json!({"acceptedNames": object["spec"]["names"], "conditions": conditions, "storedVersions": versions});
}
