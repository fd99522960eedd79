//! `/openapi/v3`: an index, and a document for each group and version. `kubectl explain` shows it, and `apply` finds out
//! there what the server can check.

pub mod v2;

use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::{JSON_SCHEMA, METADATA, Shape, description, message};
use crate::custom::definition::written_schema;
use crate::discovery::groups;
use crate::kinds::{KINDS, Kind};
use crate::view::{World, meta};

const SCHEMAS: &str = "#/components/schemas/";

/// `custom` are the served versions of the custom kinds, here and below.
pub fn index(custom: &[Kind]) -> Value {
    let versions =
        groups(custom).into_iter().flat_map(|(group, all)| all.into_iter().map(move |version| (group, version)));
    let paths =
        versions.filter(|(group, version)| !of_version(custom, group, version).is_empty()).map(|(group, version)| {
            // kubectl keeps a document as long as its hash is the same.
            let definitions =
                of_version(custom, group, version).into_iter().filter_map(|kind| Some(kind.custom()?.definition()));
            let sources = definitions.map(|one| format!("{}.{}", one.id, one.generation)).collect::<Vec<_>>().concat();
            let hash = hex::encode(&Sha256::digest(sources + env!("CARGO_PKG_VERSION"))[..8]);
            let path = if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") };
            let url = format!("/openapi/v3/{path}?hash={hash}");
            (path, json!({"serverRelativeURL": url}))
        });
    json!({"paths": paths.collect::<Map<_, _>>()})
}

fn of_version<'a>(custom: &'a [Kind], group: &str, version: &str) -> Vec<&'a Kind> {
    KINDS.iter().chain(custom).filter(|kind| (kind.group(), kind.version()) == (group, version)).collect()
}

/// The document of a group and version.
pub fn document(world: &World, custom: &[Kind], group: &str, version: &str) -> Option<Value> {
    let kinds = Some(of_version(custom, group, version)).filter(|kinds| !kinds.is_empty())?;
    let mut schemas = Map::new();
    let mut paths = Map::new();
    for kind in kinds {
        let gvk = identity(kind);
        let name = name_of(kind);
        add(if kind.custom().is_some() { METADATA } else { kind.schema() }, &mut schemas);
        let schema = schemas.entry(&name).or_insert_with(|| written(world, kind));
        complete_resource(kind, schema);
        let query = |name| json!({"name": name, "in": "query", "schema": {"type": "string"}});
        // Without a requestBody: kubectl then takes the keys of lists from its own types. These schemas have none, and it
        // would send whole lists.
        let patch = json!({"x-kubernetes-group-version-kind": gvk, "responses": {},
            "parameters": [query("dryRun"), query("fieldManager"), query("fieldValidation"), query("force")]});

        let response = json!({"200": {"description": "OK", "content": {"application/json":
            {"schema": {"$ref": format!("{SCHEMAS}{name}")}}}}});
        let get = json!({"x-kubernetes-group-version-kind": gvk, "responses": response});
        paths.insert(path_of(kind), json!({"get": get, "patch": patch}));
    }
    Some(json!({"openapi": "3.0.0", "info": {"title": "skep", "version": "v1"}, "paths": paths,
        "components": {"schemas": schemas}}))
}

fn identity(kind: &Kind) -> Value {
    json!({"group": kind.group(), "version": kind.version(), "kind": kind.name()})
}

fn path_of(kind: &Kind) -> String {
    let base = if kind.group().is_empty() { "api" } else { "apis" };
    let scope = if kind.namespaced { "/namespaces/{namespace}" } else { "" };
    format!("/{base}/{}{scope}/{}/{{name}}", kind.api_version(), kind.plural())
}

/// That of a custom kind begins with its group in reverse.
fn name_of(kind: &Kind) -> String {
    match kind.custom() {
        Some(_) => kind.group().rsplit('.').chain([kind.version(), kind.name()]).collect::<Vec<_>>().join("."),
        None => public_name(kind.schema()),
    }
}

/// The schema of a custom kind, with its descriptions.
fn written(world: &World, kind: &Kind) -> Value {
    let of_version = |custom: &crate::custom::CustomKind| {
        let position = custom.definition().versions.iter().position(|version| version.name == kind.version())?;
        let definition = meta::content(&*world.0.document_with(custom.definition().id)?);
        Some(written_schema(&definition, position).clone())
    };
    kind.custom().and_then(of_version).unwrap_or_default()
}

/// Adds what the schema of every kind has.
fn complete_resource(kind: &Kind, schema: &mut Value) {
    schema["x-kubernetes-group-version-kind"] = json!([identity(kind)]);
    let properties = &mut schema["properties"];
    properties["apiVersion"] =
        json!({"type": "string", "description": "APIVersion defines the group and the version."});
    properties["kind"] = json!({"type": "string", "description": "The kind of the object."});
    properties["metadata"] =
        json!({"allOf": [{"$ref": reference(METADATA)}], "description": "Standard object's metadata."});
}

/// Adds a message and those that it refers to.
fn add(name: &str, schemas: &mut Map<String, Value>) {
    let public = public_name(name);
    if schemas.contains_key(&public) {
        return;
    }
    let Some(message) = message(name) else { return };
    // Insert a placeholder first, since nested messages may refer back to this one.
    schemas.insert(public.clone(), Value::Null);
    let mut properties = Map::new();
    for (field, shape) in &message.names {
        let mut schema = of_shape(shape, schemas);
        if let Some(text) = description(&format!("{name}.{field}")) {
            // Siblings of `$ref` are ignored.
            if schema.get("$ref").is_some() {
                schema = json!({"allOf": [schema]});
            }
            schema["description"] = json!(text);
        }
        properties.insert((*field).to_owned(), schema);
    }
    let mut schema = json!({"type": "object", "properties": properties});
    if let Some(text) = description(name) {
        schema["description"] = json!(text);
    }
    schemas.insert(public, schema);
}

fn of_shape(shape: &Shape, schemas: &mut Map<String, Value>) -> Value {
    match shape {
        Shape::List(items) => json!({"type": "array", "items": of_shape(items, schemas)}),
        Shape::Map(values) => json!({"type": "object", "additionalProperties": of_shape(values, schemas)}),
        Shape::Message(name) => {
            add(name, schemas);
            json!({"$ref": reference(name)})
        }
        Shape::Plain(letter) => match letter {
            'A' | 'P' => of_shape(&Shape::Message(JSON_SCHEMA), schemas),
            'i' | 'I' | 'l' | 'L' => json!({"type": "integer"}),
            'b' | 'B' => json!({"type": "boolean"}),
            'd' | 'D' => json!({"type": "number"}),
            'y' => json!({"type": "string", "format": "byte"}),
            'T' | 'U' => json!({"type": "string", "format": "date-time"}),
            'o' | 'O' => json!({"type": "string", "format": "int-or-string"}),
            'R' => json!({"type": "object"}),
            _ => json!({"type": "string"}),
        },
    }
}

fn reference(name: &str) -> String {
    format!("{SCHEMAS}{}", public_name(name))
}

/// `apps/v1.Deployment` is `io.k8s.api.apps.v1.Deployment` for clients.
fn public_name(name: &str) -> String {
    let (version, kind) = name.rsplit_once('.').unwrap_or(("", name));
    match version.split_once('/') {
        Some(("apiextensions.k8s.io", version)) => {
            format!("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.{version}.{kind}")
        }
        Some((group, version)) => {
            let group = group.split('.').next().unwrap_or_default();
            format!("io.k8s.api.{group}.{version}.{kind}")
        }
        None if version == "meta" => format!("io.k8s.apimachinery.pkg.apis.meta.v1.{kind}"),
        None => format!("io.k8s.api.core.{version}.{kind}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn a_document_has_every_schema_that_it_refers_to() {
        for kind in KINDS {
            let document = document(&Cluster::default().world(), &[], kind.group(), kind.version()).unwrap();
            let text = document.to_string();
            let schemas = &document["components"]["schemas"];
            for name in text.split("#/components/schemas/").skip(1).filter_map(|rest| rest.split('"').next()) {
                assert!(schemas[name].is_object(), "{name}");
            }
        }
    }

    #[test]
    fn keys_of_lists_are_left_to_kubectl() {
        let document = document(&Cluster::default().world(), &[], "apps", "v1").unwrap();
        let path = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
        assert!(path["patch"]["requestBody"].is_null());
        assert_eq!(path["patch"]["parameters"][2]["name"], "fieldValidation");
    }
}
