//! The parts of Kubernetes' objects that decisions read, as types.

pub mod endpoints;
pub mod pod;

use serde::de::DeserializeOwned;
use serde_json::Value;

/// As in Go, null is the same as an absent field.
pub fn read<T: DeserializeOwned>(object: &Value) -> serde_json::Result<T> {
    T::deserialize(object).or_else(|_| T::deserialize(without_nulls(object)))
}

fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .iter()
            .filter(|(_, field)| !field.is_null())
            .map(|(key, field)| (key.clone(), without_nulls(field)))
            .collect(),
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        plain => plain.clone(),
    }
}
