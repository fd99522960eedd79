//! Checks an object against its schema, with the messages of Kubernetes.

use std::collections::HashSet;

use serde_json::{Map, Value, json};

use super::formats;
use super::schema::{Limits, Schema, Type};
use crate::schema::rules::{self, Causes};
use crate::schema::{METADATA, Path};

/// `old` is what the value has been. If it is the same, it is not checked.
pub fn value(schema: &Schema, value: &Value, old: Option<&Value>, path: &Path<'_>, causes: &mut Causes) {
    if old == Some(value)
        || (value.is_null() && (schema.nullable || (schema.r#type.is_none() && !schema.is_int_or_string)))
    {
        return;
    }
    if let Some(expected) = expected_type(schema, value) {
        let found = json!(type_name(value));
        return causes.invalid(path, &found, format_args!("{path} in body must be of type {expected}: {found}"));
    }
    if let Some(limits) = &schema.limits {
        limited(limits, value, path, causes);
    }
    match value {
        Value::Object(map) => object(schema, map, old, path, causes),
        Value::Array(items) => list(schema, items, old, path, causes),
        Value::String(text) if !formats::is_valid(&schema.format, text) => {
            causes.invalid(
                path,
                value,
                format_args!("{path} in body must be of type {}: {}", schema.format, rules::brief(value)),
            );
        }
        Value::Number(number)
            if schema.format == "int32" && number.as_i64().is_some_and(|n| i32::try_from(n).is_err()) =>
        {
            causes.invalid(path, value, format_args!("{path} in body must be of type integer with format int32"));
        }
        _ => {}
    }
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_i64() => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn expected_type(schema: &Schema, value: &Value) -> Option<&'static str> {
    match (schema.r#type, type_name(value)) {
        (_, found) if schema.is_int_or_string => (!matches!(found, "integer" | "string")).then_some("integer,string"),
        (Some(Type::Number), "integer") => None,
        (expected, found) => expected.map(Type::as_str).filter(|expected| *expected != found),
    }
}

fn object(schema: &Schema, map: &Map<String, Value>, old: Option<&Value>, path: &Path<'_>, causes: &mut Causes) {
    let is_embedded = schema.is_resource && !matches!(path, Path::Root);
    let identity = if is_embedded { vec!["apiVersion", "kind"] } else { Vec::new() };
    for name in schema.required.iter().map(String::as_str).chain(identity).filter(|name| !map.contains_key(*name)) {
        causes.required(Path::Field(path, name));
    }
    for (name, field) in map {
        let path = Path::Field(path, name);
        if is_embedded && name == "metadata" {
            rules::validate(METADATA, field, &path, causes);
        }
        schema.field(name).inspect(|inner| value(inner, field, old.and_then(|old| old.get(name)), &path, causes));
    }
}

fn list(schema: &Schema, items: &[Value], old: Option<&Value>, path: &Path<'_>, causes: &mut Causes) {
    let mut seen = HashSet::new();
    for (at, (item, old)) in schema.correlated(items, old).into_iter().enumerate() {
        let path = Path::Item(path, at);
        if let Some(identity) = schema.identity(item).and_then(|identity| seen.replace(identity)) {
            causes.add(path, format_args!("Duplicate value: {identity:.300}"));
        }
        if let Some(inner) = &schema.items {
            value(inner, item, old, &path, causes);
        }
    }
}

fn limited(limits: &Limits, value: &Value, path: &Path<'_>, causes: &mut Causes) {
    let is_same = |known: &Value| known == value || (known.is_number() && known.as_f64() == value.as_f64());
    if !limits.r#enum.is_empty() && !limits.r#enum.iter().any(is_same) {
        causes.unsupported(path, value, limits.r#enum.iter().cloned());
    }
    let mut size = |size: usize, (least, most): (Option<usize>, Option<usize>), unit: &str| {
        if let Some(most) = most.filter(|most| size > *most) {
            causes.add(path, format_args!("Too many: {size}: must have at most {most} {unit}"));
        }
        if let Some(least) = least.filter(|least| size < *least) {
            causes.invalid(path, value, format_args!("{path} in body should have at least {least} {unit}"));
        }
    };
    match value {
        Value::String(text) => {
            size(text.chars().count(), (limits.min_length, limits.max_length), "characters");
            if let Some(pattern) = limits.pattern.as_ref().filter(|pattern| !pattern.matches(text)) {
                causes.invalid(path, value, format_args!("{path} in body should match '{}'", pattern.text));
            }
        }
        Value::Array(items) => size(items.len(), (limits.min_items, limits.max_items), "items"),
        Value::Object(map) => size(map.len(), (limits.min_properties, limits.max_properties), "properties"),
        Value::Number(number) => {
            for problem in out_of_range(limits, number.as_f64().unwrap_or_default()) {
                causes.invalid(path, value, format_args!("{path} in body should be {problem}"));
            }
        }
        Value::Null | Value::Bool(_) => {}
    }
    combined(limits, value, path, causes);
}

fn out_of_range(limits: &Limits, number: f64) -> impl Iterator<Item = String> {
    let or_equal = |is_exclusive| if is_exclusive { "" } else { " or equal to" };
    let low = limits.minimum.filter(|least| if limits.exclusive_minimum { number <= *least } else { number < *least });
    let high = limits.maximum.filter(|most| if limits.exclusive_maximum { number >= *most } else { number > *most });
    let step = limits.multiple_of.filter(|step| (number / step - (number / step).round()).abs() > 1e-9);
    [
        low.map(|least| format!("greater than{} {least}", or_equal(limits.exclusive_minimum))),
        high.map(|most| format!("less than{} {most}", or_equal(limits.exclusive_maximum))),
        step.map(|step| format!("a multiple of {step}")),
    ]
    .into_iter()
    .flatten()
}

fn combined(limits: &Limits, of: &Value, path: &Path<'_>, causes: &mut Causes) {
    let holds = |schema: &&Schema| {
        let mut own = Causes::default();
        value(schema, of, None, path, &mut own);
        own.0.is_empty()
    };
    limits.all_of.iter().for_each(|schema| value(schema, of, None, path, causes));
    let problems = [
        (
            !limits.any_of.is_empty() && !limits.any_of.iter().any(|one| holds(&one)),
            "must validate at least one schema (anyOf)",
        ),
        (
            !limits.one_of.is_empty() && limits.one_of.iter().filter(holds).count() != 1,
            "must validate one and only one schema (oneOf)",
        ),
        (limits.not.iter().any(|one| holds(&one)), "must not validate the schema (not)"),
    ];
    problems.into_iter().filter(|(fails, _)| *fails).for_each(|(_, why)| causes.invalid(path, of, why));
}
