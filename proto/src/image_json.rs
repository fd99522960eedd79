//! Reads the JSON of images and registries as Go's `encoding/json` does, for which their writers have tested it.
//!
//! Keys match in any case, a later key replaces an earlier one, `null` is the zero value, and what is not Unicode
//! becomes U+FFFD. The text is brought into one normal form first, so types and code that walk a [`Value`] need no
//! rules of their own.

use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// The keys with capitals (OCI image-spec; moby's docker-image-spec). All others are in lower case in the normal form.
const CAPITALIZED: [&str; 21] = [
    "schemaVersion",
    "mediaType",
    "artifactType",
    "User",
    "ExposedPorts",
    "Env",
    "Entrypoint",
    "Cmd",
    "Volumes",
    "WorkingDir",
    "Labels",
    "StopSignal",
    "Shell",
    "OnBuild",
    "Healthcheck",
    "Test",
    "Interval",
    "Timeout",
    "StartPeriod",
    "StartInterval",
    "Retries",
];

/// Reads a manifest, an index, a configuration, or an answer of a registry.
///
/// # Errors
/// For text that is no JSON, and for a value that does not have its field's type.
pub fn read<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    let text = without_lone_surrogates(&String::from_utf8_lossy(bytes));
    let mut deserializer = serde_json::Deserializer::from_str(&text);
    let value = Keys::Fields.deserialize(&mut deserializer)?;
    deserializer.end()?;
    serde_json::from_value(value)
}

/// What the keys of an object are.
#[derive(Clone, Copy, PartialEq)]
enum Keys {
    Fields,
    /// The publisher's own names, which stay as they are.
    Names,
}

impl<'de> DeserializeSeed<'de> for Keys {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! unchanged {
    ($($method:ident($kind:ty)),*) => {
        $(fn $method<E>(self, value: $kind) -> Result<Value, E> {
            Ok(value.into())
        })*
    };
}

impl<'de> Visitor<'de> for Keys {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    unchanged!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(Self::Fields)? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            if self == Self::Names {
                object.insert(key, entries.next_value()?);
                continue;
            }
            let field = field_of(&key);
            let has_names = matches!(field.as_str(), "Labels" | "annotations" | "ExposedPorts" | "Volumes");
            let mut value = entries.next_value_seed(if has_names { Self::Names } else { Self::Fields })?;
            fill_nulls(&field, &mut value);
            set_field(&mut object, field, value);
        }
        Ok(Value::Object(object))
    }
}

fn field_of(key: &str) -> String {
    let capitalized = CAPITALIZED.into_iter().find(|field| field.eq_ignore_ascii_case(key));
    capitalized.map_or_else(|| key.to_ascii_lowercase(), str::to_owned)
}

/// Replaces `null` among the items of a field by their zero value.
fn fill_nulls(field: &str, value: &mut Value) {
    let has_objects = matches!(field, "ExposedPorts" | "Volumes" | "history" | "manifests");
    let fill = |item: &mut Value| {
        if item.is_null() {
            *item = if has_objects { Map::new().into() } else { "".into() };
        }
    };
    match value {
        Value::Array(items) => items.iter_mut().for_each(fill),
        Value::Object(entries) => entries.values_mut().for_each(fill),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Go decodes a repeated key into the value that it has already, so two objects are merged.
fn set_field(object: &mut Map<String, Value>, field: String, value: Value) {
    match (object.get_mut(&field), value) {
        (Some(Value::Array(_)), Value::Null) => drop(object.remove(&field)),
        (_, Value::Null) => {}
        (Some(Value::Object(earlier)), Value::Object(later)) => {
            for (field, value) in later {
                set_field(earlier, field, value);
            }
        }
        (_, value) => drop(object.insert(field, value)),
    }
}

/// Replaces escapes of half a surrogate pair, which `serde_json` refuses (RFC 8259, section 8.2).
fn without_lone_surrogates(text: &str) -> String {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let mut whole = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        let (before, escape) = rest.split_at(at);
        whole.push_str(before);
        let (kept, length) = match (unit(escape), escape.get(6..).and_then(unit)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => (&escape[..12], 12),
            (Some(0xd800..0xe000), _) => ("\u{fffd}", 6),
            _ if escape.starts_with(r"\\") => (r"\\", 2),
            _ => (r"\", 1),
        };
        whole.push_str(kept);
        rest = &escape[length..];
    }
    whole + rest
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn normal(text: &str) -> Value {
        read(text.as_bytes()).unwrap()
    }

    #[test]
    fn keys_match_in_any_case_but_names_stay() {
        assert_eq!(
            normal(r#"{"OS":"linux","Config":{"user":"1","LABELS":{"user":"a","User":"b"}}}"#),
            json!({"os": "linux", "config": {"User": "1", "Labels": {"user": "a", "User": "b"}}})
        );
    }

    #[test]
    fn the_later_of_two_keys_counts_and_objects_are_merged() {
        assert_eq!(normal(r#"{"User":"","user":"1"}"#), json!({"User": "1"}));
        assert_eq!(normal(r#"{"user":"1","User":"2","USER":null}"#), json!({"User": "2"}));
        assert_eq!(
            normal(r#"{"config":{"User":"1","Cmd":["a"]},"Config":{"Cmd":["b"]}}"#),
            json!({"config": {"User": "1", "Cmd": ["b"]}})
        );
    }

    #[test]
    fn null_is_the_zero_value() {
        assert_eq!(
            normal(r#"{"Cmd":null,"Shell":["sh",null],"Labels":{"a":null},"Volumes":{"/v":null}}"#),
            json!({"Shell": ["sh", ""], "Labels": {"a": ""}, "Volumes": {"/v": {}}})
        );
    }

    #[test]
    fn half_a_surrogate_pair_is_replaced() {
        assert_eq!(
            normal(r#"["cut \ud83d", "\udc1d\ud83d\udc1d", "\\ud83d", "\u00e9\n"]"#),
            json!(["cut \u{fffd}", "\u{fffd}\u{1f41d}", "\\ud83d", "é\n"])
        );
        assert!(read::<Value>(b"\"\\").is_err());
        assert!(read::<Value>(b"{} x").is_err());
    }
}
