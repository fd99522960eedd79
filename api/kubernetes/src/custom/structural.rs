//! Checks that a schema is structural (Kubernetes, "Specifying a structural schema"), and that its patterns, rules and
//! defaults are valid.

use std::collections::HashSet;

use serde_json::Value;

use super::schema::{IDENTITY, ListType, Schema, Type};
use super::{pattern, rules, validate};
use crate::schema::Path;
use crate::schema::check::{Empty, Findings};
use crate::schema::rules::Causes;

const UNSUPPORTED: [&str; 7] =
    ["$ref", "$schema", "id", "additionalItems", "patternProperties", "definitions", "dependencies"];
/// What `allOf`, `anyOf`, `oneOf` and `not` may not say: they restrict values, and define none.
const DEFINING: [&str; 6] = ["type", "description", "title", "default", "nullable", "additionalProperties"];

pub fn check(written: &Value, path: &str, causes: &mut Causes) {
    let schema = match Schema::of_resource(written) {
        Ok(schema) => schema,
        Err(_) if written.is_null() => return causes.add(path, "Required value: schemas are required"),
        Err(error) => return causes.invalid(path, written, error),
    };
    if schema.r#type.is_some_and(|of| of != Type::Object) || schema.nullable || schema.values.is_some() {
        causes.add(
            path,
            "Invalid value: the root must have the type object, and neither nullable nor additionalProperties",
        );
    }
    let metadata = schema.properties.get("metadata").into_iter().flat_map(|metadata| metadata.properties.keys());
    if metadata.into_iter().any(|name| name != "name" && name != "generateName") {
        causes.add(
            format_args!("{path}.properties[metadata]"),
            "Forbidden: must not specify anything other than name and generateName",
        );
    }
    Walk { causes, patterns: HashSet::new() }.node(&schema, written, path);
}

struct Walk<'a> {
    causes: &'a mut Causes,
    /// Those that were compiled. Large schemas repeat a few hundreds of times.
    patterns: HashSet<String>,
}

impl Walk<'_> {
    fn node(&mut self, schema: &Schema, written: &Value, path: &str) {
        self.keywords(written, path);
        for (field, text) in shape_problems(schema, written).into_iter().chain(list_problems(schema)) {
            self.causes.add(format_args!("{path}.{field}"), text);
        }
        for rules::RuleError { at, field, error } in rules::compile(&schema.rules) {
            self.causes.add(
                format_args!("{path}.x-kubernetes-validations[{at}].{field}"),
                format_args!("Invalid value: {error}"),
            );
        }
        self.default(schema, path);
        self.restrictions(written, path, schema.is_int_or_string);
        for (name, inner) in &schema.properties {
            self.node(inner, &written["properties"][name], &format!("{path}.properties[{name}]"));
        }
        for (key, inner) in [("items", &schema.items), ("additionalProperties", &schema.values)] {
            if let Some(inner) = inner.as_ref()
                && written[key].is_object()
            {
                self.node(inner, &written[key], &format!("{path}.{key}"));
            }
        }
    }

    fn keywords(&mut self, written: &Value, path: &str) {
        for key in UNSUPPORTED.iter().filter(|key| written.get(key).is_some_and(|value| value != "")) {
            self.causes.add(format_args!("{path}.{key}"), format_args!("Forbidden: {key} is not supported"));
        }
        if written["uniqueItems"] == true {
            self.causes.add(format_args!("{path}.uniqueItems"), "Forbidden: use x-kubernetes-list-type: set");
        }
        let new = written["pattern"].as_str().filter(|text| self.patterns.insert((*text).to_owned()));
        if let Some(error) = new.and_then(|text| pattern::compile(text).err()) {
            self.causes.invalid(
                format_args!("{path}.pattern"),
                &written["pattern"],
                format_args!("must be a valid regular expression: {error}"),
            );
        }
    }

    fn default(&mut self, schema: &Schema, path: &str) {
        let Some(mut default) = schema.default.clone() else { return };
        let name = format!("{path}.default");
        let mut findings = Findings::default();
        let path = Path::Field(&Path::Root, &name);
        schema.prune(&mut default, &path, Empty::Kept, &mut findings);
        if !findings.unknown.is_empty() {
            self.causes.invalid(path, &default, "must not have unknown fields");
        }
        schema.add_defaults(&mut default);
        validate::value(schema, &default, None, &path, self.causes);
    }

    /// `may_have_types`: the two types of a whole number or text may be spelt out.
    fn restrictions(&mut self, written: &Value, path: &str, may_have_types: bool) {
        let lists = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| {
            written[key]
                .as_array()
                .into_iter()
                .flatten()
                .enumerate()
                .map(move |(at, inner)| (format!("{path}.{key}[{at}]"), inner))
        });
        for (path, inner) in lists.chain(written.get("not").map(|inner| (format!("{path}.not"), inner))) {
            self.restriction(inner, &path, may_have_types);
        }
    }

    fn restriction(&mut self, written: &Value, path: &str, may_have_types: bool) {
        self.keywords(written, path);
        let is_forbidden = |key: &&String| {
            (DEFINING.contains(&key.as_str()) && !(may_have_types && *key == "type")) || key.starts_with("x-kubernetes")
        };
        for key in written.as_object().into_iter().flat_map(|keywords| keywords.keys()).filter(is_forbidden) {
            self.causes.add(format_args!("{path}.{key}"), "Forbidden: must be empty to be structural");
        }
        for (name, inner) in written["properties"].as_object().into_iter().flatten() {
            self.restriction(inner, &format!("{path}.properties[{name}]"), false);
        }
        written.get("items").inspect(|inner| self.restriction(inner, &format!("{path}.items"), false));
        self.restrictions(written, path, may_have_types);
    }
}

fn shape_problems(schema: &Schema, written: &Value) -> Vec<(&'static str, &'static str)> {
    let is_identity_wrong = |name: &&str| {
        let expected = if *name == "metadata" { Type::Object } else { Type::String };
        schema.properties.get(*name).is_some_and(|field| field.r#type != Some(expected))
    };
    let problems = [
        (
            schema.r#type.is_none() && !schema.is_int_or_string && !schema.keeps_unknown,
            "type",
            "Required value: must not be empty for specified fields",
        ),
        (
            schema.r#type == Some(Type::Array) && !written["items"].is_object(),
            "items",
            "Required value: must be a schema",
        ),
        (
            !schema.properties.is_empty() && written.get("additionalProperties").is_some_and(|values| *values != true),
            "additionalProperties",
            "Forbidden: additionalProperties and properties are mutual exclusive",
        ),
        (
            written["x-kubernetes-preserve-unknown-fields"] == false,
            "x-kubernetes-preserve-unknown-fields",
            "Invalid value: false: must be true or undefined",
        ),
        (
            schema.is_resource && IDENTITY.iter().any(is_identity_wrong),
            "properties",
            "Invalid value: apiVersion and kind are strings, metadata is an object",
        ),
        (
            schema
                .map_type
                .as_deref()
                .is_some_and(|of| !matches!(of, "atomic" | "granular") || schema.r#type != Some(Type::Object)),
            "x-kubernetes-map-type",
            "Invalid value: it is atomic or granular, and needs the type object",
        ),
    ];
    problems.into_iter().filter(|(holds, ..)| *holds).map(|(_, field, text)| (field, text)).collect()
}

fn list_problems(schema: &Schema) -> Option<(&'static str, &'static str)> {
    let is_key = |name: &String| {
        let Some((items, field)) = schema.items.as_ref().and_then(|items| Some((items, items.properties.get(name)?)))
        else {
            return false;
        };
        !matches!(field.r#type, Some(Type::Object | Type::Array))
            && (field.default.is_some() || items.required.contains(name))
    };
    if schema.list_type.is_some() && schema.r#type != Some(Type::Array) {
        return Some(("type", "Invalid value: must be array if x-kubernetes-list-type is specified"));
    }
    let has_keys = !schema.list_keys.is_empty();
    (has_keys != (schema.list_type == Some(ListType::Map)) || !schema.list_keys.iter().all(is_key)).then_some((
        "x-kubernetes-list-map-keys",
        "Invalid value: a list of the type map, and no other, has keys: scalar fields of its items that are required or have a default",
    ))
}
