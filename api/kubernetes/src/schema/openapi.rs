//! `/openapi/v3`: an index, and a document for each group and version. `kubectl explain` shows it, and `apply` finds out
//! there what the server can check.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{Shape, description, message};
use crate::kinds::{KINDS, Kind};

/// kubectl keeps a document as long as its hash is the same.
const HASH: &str = env!("CARGO_PKG_VERSION");

pub fn index() -> Value {
    let groups: BTreeMap<&str, &str> = KINDS.iter().map(|kind| (kind.group, kind.version)).collect();
    let paths = groups.into_iter().map(|(group, version)| {
        let path = if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") };
        let url = format!("/openapi/v3/{path}?hash={HASH}");
        (path, json!({"serverRelativeURL": url}))
    });
    json!({"paths": paths.collect::<Map<_, _>>()})
}

/// The document of a group and version.
pub fn document(group: &str, version: &str) -> Option<Value> {
    let kinds: Vec<&Kind> = KINDS.iter().filter(|kind| (kind.group, kind.version) == (group, version)).collect();
    if kinds.is_empty() {
        return None;
    }
    let (mut schemas, mut paths) = (Map::new(), Map::new());
    for kind in kinds {
        let gvk = json!({"group": group, "version": version, "kind": kind.kind});
        let name = kind.schema();
        add(&name, &mut schemas);
        let schema = &mut schemas[&public_name(&name)];
        schema["x-kubernetes-group-version-kind"] = json!([gvk]);
        for key in ["apiVersion", "kind"] {
            schema["properties"][key] = json!({"type": "string"});
        }
        let base = if group.is_empty() { "/api" } else { "/apis/" };
        let scope = if kind.namespaced { "/namespaces/{namespace}" } else { "" };
        let query = |name| json!({"name": name, "in": "query", "schema": {"type": "string"}});
        // Without a requestBody: kubectl then takes the keys of lists from its own types. These schemas have none, and it
        // would send whole lists.
        let patch = json!({"x-kubernetes-group-version-kind": gvk, "responses": {},
            "parameters": [query("dryRun"), query("fieldManager"), query("fieldValidation"), query("force")]});
        let path = format!("{base}{group}/{version}{scope}/{}/{{name}}", kind.plural);
        let response = json!({"200": {"description": "OK", "content": {"application/json":
            {"schema": {"$ref": reference(&name)}}}}});
        let get = json!({"x-kubernetes-group-version-kind": gvk, "responses": response});
        paths.insert(path, json!({"get": get, "patch": patch}));
    }
    Some(json!({"openapi": "3.0.0", "info": {"title": "skep", "version": "v1"}, "paths": paths,
        "components": {"schemas": schemas}}))
}

/// Adds a message and those that it refers to.
fn add(name: &str, schemas: &mut Map<String, Value>) {
    let public = public_name(name);
    let Some(message) = message(name).filter(|_| !schemas.contains_key(&public)) else { return };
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
            'i' | 'I' => json!({"type": "integer"}),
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
    format!("#/components/schemas/{}", public_name(name))
}

/// `apps/v1.Deployment` is `io.k8s.api.apps.v1.Deployment` for clients.
fn public_name(name: &str) -> String {
    let (version, kind) = name.rsplit_once('.').unwrap_or(("", name));
    match version.split_once('/') {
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

    #[test]
    fn a_document_has_every_schema_that_it_refers_to() {
        for kind in KINDS {
            let document = document(kind.group, kind.version).unwrap();
            let (text, schemas) = (document.to_string(), &document["components"]["schemas"]);
            for name in text.split("#/components/schemas/").skip(1).filter_map(|rest| rest.split('"').next()) {
                assert!(schemas[name].is_object(), "{name}");
            }
        }
    }

    #[test]
    fn keys_of_lists_are_left_to_kubectl() {
        let document = document("apps", "v1").unwrap();
        let path = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
        assert!(path["patch"]["requestBody"].is_null());
        assert_eq!(path["patch"]["parameters"][2]["name"], "fieldValidation");
    }
}
