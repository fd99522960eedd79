//! `/openapi/v2`, for kubectl, Helm and the provider of OpenTofu and Terraform.
//!
//! They ask for it as protobuf (gnostic, `OpenAPIv2.proto`), of which only the fields that they read are written.

use std::sync::LazyLock;

use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Map, Value, json};

use super::{SCHEMAS, add, complete_resource, identity, name_of, path_of, public_name, written};
use crate::kinds::{KINDS, Kind};
use crate::view::World;

pub const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const STRATEGY: &str = "x-kubernetes-patch-strategy";
const IDENTITY: &str = "x-kubernetes-group-version-kind";

struct FieldStrategy {
    message: &'static str,
    field: &'static str,
    strategy: &'static str,
}

/// The fields with further strategies than `fields.txt` has. kubectl computes its patches from them.
const STRATEGIES: [FieldStrategy; 4] = [
    FieldStrategy { message: "apps/v1.DeploymentSpec", field: "strategy", strategy: "retainKeys" },
    FieldStrategy { message: "policy/v1.PodDisruptionBudgetSpec", field: "selector", strategy: "replace" },
    FieldStrategy { message: "v1.PodSpec", field: "resourceClaims", strategy: "merge,retainKeys" },
    FieldStrategy { message: "v1.PodSpec", field: "volumes", strategy: "merge,retainKeys" },
];

pub fn document(world: &World, custom: &[Kind]) -> Value {
    let mut document = without_builtin(world, custom);
    builtin().into_iter().for_each(|(name, schema)| document["definitions"][name] = schema);
    document
}

/// kubectl fetches it for each apply. Protobuf merges messages that follow each other.
pub fn protobuf(world: &World, custom: &[Kind]) -> Vec<u8> {
    static BUILTIN: LazyLock<Vec<u8>> = LazyLock::new(|| field(9, &named(1, &builtin().into(), schema)));
    [&encode(&without_builtin(world, custom))[..], &BUILTIN].concat()
}

fn builtin() -> Map<String, Value> {
    let mut all = Map::new();
    for kind in KINDS {
        add(kind.schema(), &mut all);
        all.entry(name_of(kind)).and_modify(|schema| complete_resource(kind, schema));
    }
    all.values_mut().for_each(downgrade);
    for (name, message) in &*crate::schema::MESSAGES {
        let Some(schema) = all.get_mut(&public_name(name)) else { continue };
        for (field, keys) in message.marks.iter().filter_map(|(field, marks)| Some((field, marks.patch_keys.as_ref()?)))
        {
            schema["properties"][field][STRATEGY] = json!("merge");
            keys.iter().for_each(|key| schema["properties"][field]["x-kubernetes-patch-merge-key"] = json!(key));
        }
        for FieldStrategy { field, strategy, .. } in STRATEGIES.iter().filter(|one| one.message == *name) {
            schema["properties"][field][STRATEGY] = json!(strategy);
        }
    }
    all
}

fn without_builtin(world: &World, custom: &[Kind]) -> Value {
    let mut definitions = Map::new();
    for kind in custom {
        let mut schema = written(world, kind);
        if schema["x-kubernetes-preserve-unknown-fields"] == true {
            schema = json!({"type": "object", IDENTITY: [identity(kind)]});
        } else {
            complete_resource(kind, &mut schema);
        }
        definitions.insert(name_of(kind), schema);
    }
    definitions.values_mut().for_each(downgrade);
    let path = |kind: &Kind| {
        let parameters =
            ["dryRun", "fieldValidation"].map(|name| json!({"name": name, "in": "query", "type": "string"}));
        let responses = json!({"200": {"description": "OK"}});
        (path_of(kind), json!({"patch": {"parameters": parameters, "responses": responses, IDENTITY: identity(kind)}}))
    };
    json!({"swagger": "2.0", "info": {"title": "skep", "version": "v1"}, "definitions": definitions,
        "paths": Map::from_iter(KINDS.iter().chain(custom).map(path))})
}

/// Removes what version 2 cannot say, so that clients refuse nothing that the server accepts.
fn downgrade(schema: &mut Value) {
    let reference = [&schema["$ref"], &schema["allOf"][0]["$ref"]]
        .into_iter()
        .find_map(|name| name.as_str()?.strip_prefix(SCHEMAS));
    let reference = reference.map(|name| json!(format!("#/definitions/{name}")));
    let is_open = |schema: &Value| {
        ["nullable", "x-kubernetes-preserve-unknown-fields", "x-kubernetes-embedded-resource"]
            .iter()
            .any(|key| schema[key] == true)
    };
    let is_optional = |field: &Value| field["nullable"] == true || field.get("default").is_some();
    let optional: Vec<_> = schema["properties"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, field)| is_optional(field))
        .map(|(name, _)| json!(name))
        .collect();
    let is_open = is_open(schema);
    let Some(keywords) = schema.as_object_mut() else { return };
    keywords.retain(|key, _| match key.as_str() {
        "allOf" | "anyOf" | "oneOf" | "not" | "nullable" | "default" => false,
        "type" | "items" | "properties" | "additionalProperties" | "required" => !is_open,
        _ => true,
    });
    keywords.extend(reference.map(|name| ("$ref".to_owned(), name)));
    for (key, value) in keywords {
        match (key.as_str(), value) {
            ("required", Value::Array(names)) => names.retain(|name| !optional.contains(name)),
            ("properties", Value::Object(fields)) => fields.values_mut().for_each(downgrade),
            ("items" | "additionalProperties", inner) => downgrade(inner),
            _ => {}
        }
    }
}

fn encode(document: &Value) -> Vec<u8> {
    let parameter = |one: &Value| {
        let query = [text(2, &one["in"]), text(4, &one["name"]), text(6, &one["type"])].concat();
        field(8, &field(1, &field(2, &field(3, &query))))
    };
    let path = |item: &Value| {
        let parameters = item["patch"]["parameters"].as_array().into_iter().flatten().flat_map(parameter);
        field(8, &parameters.chain(extensions(13, &item["patch"])).collect::<Vec<_>>())
    };
    let info = [text(1, &document["info"]["title"]), text(2, &document["info"]["version"])].concat();
    let paths = named(2, &document["paths"], path);
    let definitions = named(1, &document["definitions"], schema);
    [text(1, &document["swagger"]), field(2, &info), field(8, &paths), field(9, &definitions)].concat()
}

fn schema(of: &Value) -> Vec<u8> {
    let mut out = [text(1, &of["$ref"]), text(2, &of["format"]), text(4, &of["description"])].concat();
    out.extend(of["required"].as_array().into_iter().flatten().flat_map(|name| text(19, name)));
    for (number, key) in [(21, "additionalProperties"), (22, "type"), (23, "items"), (25, "properties")] {
        let inner = match &of[key] {
            name @ Value::String(_) => text(1, name),
            fields @ Value::Object(_) if key == "properties" => named(1, fields, schema),
            inner @ Value::Object(_) => field(1, &schema(inner)),
            _ => continue,
        };
        out.extend(field(number, &inner));
    }
    out.extend(extensions(31, of));
    out
}

/// Their values are YAML, which JSON is too.
fn extensions(number: u32, of: &Value) -> Vec<u8> {
    let own = of.as_object().into_iter().flatten().filter(|(key, _)| key.starts_with("x-"));
    own.flat_map(|(key, value)| pair(number, key, &field(2, value.to_string().as_bytes()))).collect()
}

fn named(number: u32, map: &Value, encode: impl Fn(&Value) -> Vec<u8>) -> Vec<u8> {
    map.as_object().into_iter().flatten().flat_map(|(name, value)| pair(number, name, &encode(value))).collect()
}

fn pair(number: u32, name: &str, value: &[u8]) -> Vec<u8> {
    field(number, &[field(1, name.as_bytes()), field(2, value)].concat())
}

fn text(number: u32, value: &Value) -> Vec<u8> {
    value.as_str().map(|text| field(number, text.as_bytes())).unwrap_or_default()
}

fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut out);
    encode_varint(bytes.len() as u64, &mut out);
    out.extend_from_slice(bytes);
    out
}
