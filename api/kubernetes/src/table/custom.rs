//! The columns that a CustomResourceDefinition asks for.

use serde_json::{Value, json};
use skep_proto::model::Timestamp;

use crate::custom::definition::Column;
use crate::custom::json_path;
use crate::kinds::Kind;

/// `None` for a built-in kind, and for one that has only the default columns.
pub fn columns(kind: &Kind) -> Option<&[Column]> {
    kind.custom().map(|custom| &custom.version().columns[..]).filter(|columns| !columns.is_empty())
}

pub fn title(column: &Column) -> Value {
    json!({"name": column.name, "type": column.r#type, "format": column.format, "description": column.description,
        "priority": column.priority})
}

/// Null if the object has no value of the column's type there.
pub fn cell(column: &Column, object: &Value, now: Timestamp) -> Value {
    let Some(value) = json_path::first(object, &column.json_path) else { return Value::Null };
    match (column.r#type.as_str(), value) {
        ("date", Value::String(_)) => json!(super::age(value, now)),
        ("string", Value::String(_) | Value::Null)
        | ("integer" | "number", Value::Number(_))
        | ("boolean", Value::Bool(_)) => value.clone(),
        ("string", other) => json!(other.to_string()),
        _ => Value::Null,
    }
}
