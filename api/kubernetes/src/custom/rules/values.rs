//! Values of an object as rules see them: with the types of their schema, and with names that are identifiers.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use cel::objects::{Key, Map};
use chrono::{DateTime, TimeDelta};
use serde_json::Value;
use skep_proto::units::parse_signed_duration;

use crate::custom::schema::{Schema, Type};

/// A field with such a name is also `__NAME__`.
const RESERVED: &str = "true false null in as break const continue else for function if import let loop package namespace return var void while";

pub fn of(schema: Option<&Schema>, value: &Value) -> cel::Value {
    match value {
        Value::Null => cel::Value::Null,
        Value::Bool(truth) => cel::Value::Bool(*truth),
        Value::Number(number) => match number.as_i64() {
            Some(whole) if schema.is_none_or(|schema| schema.r#type != Some(Type::Number)) => cel::Value::Int(whole),
            _ => cel::Value::Float(number.as_f64().unwrap_or_default()),
        },
        Value::String(text) => {
            schema.and_then(|schema| formatted(&schema.format, text)).unwrap_or_else(|| text.as_str().into())
        }
        Value::Array(items) => {
            let inner = schema.and_then(|schema| schema.items.as_deref());
            cel::Value::List(Arc::new(items.iter().map(|item| of(inner, item)).collect()))
        }
        Value::Object(fields) => {
            let mut map = HashMap::new();
            for (name, field) in fields.iter().filter(|(_, field)| !field.is_null()) {
                let converted = match schema {
                    // The rest of the metadata changes with every write.
                    Some(schema) if schema.is_resource && name == "metadata" => {
                        of(None, &serde_json::json!({"name": field["name"], "generateName": field["generateName"]}))
                    }
                    _ => of(schema.and_then(|schema| schema.field(name)), field),
                };
                let is_property = schema.is_some_and(|schema| schema.properties.contains_key(name));
                map.extend(
                    is_property.then(|| escaped(name)).flatten().map(|name| (Key::from(name), converted.clone())),
                );
                map.insert(Key::from(name.clone()), converted);
            }
            cel::Value::Map(Map { map: Arc::new(map) })
        }
    }
}

fn formatted(format: &str, text: &str) -> Option<cel::Value> {
    Some(match format {
        "byte" => cel::Value::Bytes(Arc::new(BASE64_STANDARD.decode(text).ok()?)),
        "date" => cel::Value::Timestamp(DateTime::parse_from_rfc3339(&format!("{text}T00:00:00Z")).ok()?),
        "date-time" => cel::Value::Timestamp(DateTime::parse_from_rfc3339(text).ok()?),
        "duration" => {
            cel::Value::Duration(TimeDelta::nanoseconds(parse_signed_duration(text)?.as_nanos().try_into().ok()?))
        }
        _ => return None,
    })
}

/// `None` for a name that needs no escaping.
fn escaped(name: &str) -> Option<String> {
    if RESERVED.split(' ').any(|word| word == name) {
        return Some(format!("__{name}__"));
    }
    let escapes = [("__", "__underscores__"), (".", "__dot__"), ("-", "__dash__"), ("/", "__slash__")];
    Some(escapes.iter().fold(name.to_owned(), |name, (from, to)| name.replace(from, to))).filter(|other| other != name)
}
