//! Reads an object as a typed client would: removes unknown keys, nulls and empty collections, gives quantities their
//! canonical form, and finds values of the wrong type.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use skep_manifest::kube::quantity;

use super::{JSON_SCHEMA, Message, Path, Shape, message};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Paths of unknown keys, which clients decide about (`fieldValidation`).
    pub unknown: Vec<String>,
    /// Paths of invalid values, with the reason. They are removed too.
    pub wrong: Vec<(String, String)>,
}

/// Findings of each sort that are kept.
pub const MAX_FINDINGS: usize = 100;

/// Checks an object against the message of its kind.
pub fn check(schema: &str, object: &mut Value) -> Findings {
    check_at(schema, object, &Path::Root, Empty::Removed)
}

/// As [`check`], for a value inside an object.
pub fn check_at(schema: &str, value: &mut Value, path: &Path<'_>, empty: Empty) -> Findings {
    let mut walk = Walk { findings: Findings::default(), empty };
    if let Some(message) = message(schema) {
        walk.fields(message, value, path, matches!(path, Path::Root));
    }
    walk.findings
}

/// What becomes of nulls and empty collections. In a configuration of an apply they remove values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Empty {
    Removed,
    Kept,
}

struct Walk {
    findings: Findings,
    empty: Empty,
}

impl Walk {
    /// `is_typed`: it may have `apiVersion` and `kind`. Returns whether the value stays.
    fn fields(&mut self, message: &Message, object: &mut Value, path: &Path<'_>, is_typed: bool) -> bool {
        let Value::Object(map) = object else { return self.wrong(path, "a mapping", object) };
        map.retain(|key, value| {
            let path = Path::Field(path, key);
            match message.names.get(key.as_str()) {
                Some(shape) => {
                    self.value(shape, value, &path) && (self.empty == Empty::Kept || !is_absent(shape, value))
                }
                None if is_typed && ["apiVersion", "kind"].contains(&key.as_str()) => true,
                None => {
                    if self.findings.unknown.len() < MAX_FINDINGS {
                        self.findings.unknown.push(path.to_string());
                    }
                    false
                }
            }
        });
        true
    }

    fn value(&mut self, shape: &Shape, value: &mut Value, path: &Path<'_>) -> bool {
        match (shape, value) {
            (_, Value::Null) => {}
            (Shape::List(inner), Value::Array(items)) => {
                let mut positions = 0..;
                items.retain_mut(|item| {
                    self.value(inner, item, &Path::Item(path, positions.next().unwrap_or_default()))
                });
            }
            (Shape::List(_), value) => return self.wrong(path, "a list", value),
            (Shape::Map(inner), Value::Object(map)) => {
                map.retain(|key, value| self.value(inner, value, &Path::Field(path, key)))
            }
            (Shape::Map(_), value) => return self.wrong(path, "a mapping", value),
            // A claim is the only kind that is also part of another one, as `volumeClaimTemplates`.
            (Shape::Message(name), value) => {
                return message(name)
                    .is_none_or(|known| self.fields(known, value, path, *name == "v1.PersistentVolumeClaim"));
            }
            (Shape::Plain('A'), Value::Array(_)) | (Shape::Plain('P'), Value::Bool(_)) => {}
            (Shape::Plain('A' | 'P'), value) => return self.value(&Shape::Message(JSON_SCHEMA), value, path),
            (Shape::Plain('Q'), value) => match quantity::canonical(value) {
                Some(text) => *value = text.into(),
                None => return self.wrong(path, "a quantity such as 500m, 1G or 2Gi", value),
            },
            (Shape::Plain(letter), value) => {
                return expected(*letter, value).is_none_or(|text| self.wrong(path, text, value));
            }
        }
        true
    }

    fn wrong(&mut self, path: &Path<'_>, expected: &str, value: &Value) -> bool {
        if self.findings.wrong.len() < MAX_FINDINGS {
            self.findings.wrong.push((path.to_string(), format!("{expected}, not {}", word(value))));
        }
        false
    }
}

/// Go's clients leave these out.
fn is_absent(shape: &Shape, value: &Value) -> bool {
    match (shape, value) {
        (_, Value::Null) => true,
        (Shape::List(_), Value::Array(items)) => items.is_empty(),
        (Shape::Map(_), Value::Object(map)) => map.is_empty(),
        _ => false,
    }
}

/// What a value of this type is, if this one is not.
fn expected(letter: char, value: &Value) -> Option<&'static str> {
    let is_text = |is_right: fn(&str) -> bool| value.as_str().is_some_and(is_right);
    let is_short = value.as_i64().is_some_and(|number| i32::try_from(number).is_ok());
    let (is_right, expected) = match letter {
        's' | 'S' | 'N' => (value.is_string(), "text"),
        'y' => (is_text(is_base64), "text in base64"),
        'T' | 'U' => (is_text(is_time), "a time such as 2026-01-31T12:00:00Z"),
        'i' | 'I' => (is_short, "a whole number of 32 bits"),
        'l' | 'L' => (value.is_i64(), "a whole number"),
        'b' | 'B' => (value.is_boolean(), "true or false"),
        'd' | 'D' => (value.is_number(), "a number"),
        'o' | 'O' => (value.is_string() || is_short, "a whole number or text"),
        _ => return None,
    };
    (!is_right).then_some(expected)
}

pub fn is_base64(text: &str) -> bool {
    BASE64_STANDARD.decode(text).is_ok() || BASE64_STANDARD.decode(text.replace(['\r', '\n'], "")).is_ok()
}

/// RFC 3339, which Go reads only with seconds and a capital `T`.
pub fn is_time(text: &str) -> bool {
    matches!(text.as_bytes(), [_, _, _, _, b'-', _, _, b'-', _, _, b'T', _, _, b':', _, _, b':', ..])
        && !text.ends_with(['z', ']'])
        && text.parse::<jiff::Timestamp>().is_ok()
}

fn word(value: &Value) -> String {
    match value {
        Value::Null => "nothing".to_owned(),
        Value::Object(_) => "a mapping".to_owned(),
        Value::Array(_) => "a list".to_owned(),
        plain => plain.to_string().chars().take(60).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_keys_and_mistyped_values_are_reported_with_their_paths() {
        let mut object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a", "labels": {"x": "y"}},
            "spec": {"replica": 1, "replicas": "3", "template": {"spec": {"containers": [
                {"name": "a", "ports": [{"containerPort": 80}], "resources": {"limits": {"cpu": 1}}, "immage": "x"}],
                "volumes": [{"name": "a", "emptyDir": {}}]}}}});
        let findings = check("apps/v1.Deployment", &mut object);
        assert!(object["spec"].get("replica").is_none());
        assert_eq!(findings.unknown, ["spec.replica", "spec.template.spec.containers[0].immage"]);
        assert_eq!(findings.wrong, [("spec.replicas".to_owned(), "a whole number of 32 bits, not \"3\"".to_owned())]);
    }
}
