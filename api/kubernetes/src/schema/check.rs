//! Validates a client's object: finds unknown keys and values of the wrong type.

use serde_json::Value;

use super::{Message, Shape, message};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Paths of unknown keys, which clients decide about (`fieldValidation`).
    pub unknown: Vec<String>,
    /// Paths of invalid values, with the reason.
    pub wrong: Vec<(String, String)>,
}

/// Checks an object against the message of its kind.
pub fn check(schema: &str, object: &Value) -> Findings {
    let mut findings = Findings::default();
    let Some(message) = message(schema) else { return findings };
    fields(message, object, "", true, &mut findings);
    findings
}

fn fields(message: &Message, object: &Value, path: &str, is_root: bool, findings: &mut Findings) {
    let Value::Object(map) = object else {
        return findings.wrong.push((path.to_owned(), format!("a mapping, not {}", word(object))));
    };
    for (key, value) in map {
        let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
        match message.names.get(key.as_str()) {
            Some(shape) => one(shape, value, &path, findings),
            None if is_root && ["apiVersion", "kind"].contains(&key.as_str()) => {}
            None => findings.unknown.push(path),
        }
    }
}

fn one(shape: &Shape, value: &Value, path: &str, findings: &mut Findings) {
    // Absent, as in Go.
    if value.is_null() {
        return;
    }
    let mut expect = |is_right: bool, what: &str| {
        if !is_right {
            findings.wrong.push((path.to_owned(), format!("{what}, not {}", word(value))));
        }
    };
    match shape {
        Shape::List(inner) => match value {
            Value::Array(items) => {
                items.iter().enumerate().for_each(|(n, item)| one(inner, item, &format!("{path}[{n}]"), findings));
            }
            _ => expect(false, "a list"),
        },
        Shape::Map(inner) => match value {
            Value::Object(map) => {
                map.iter().for_each(|(key, value)| one(inner, value, &format!("{path}.{key}"), findings));
            }
            _ => expect(false, "a mapping"),
        },
        Shape::Message(name) => {
            if let Some(message) = message(name) {
                fields(message, value, path, false, findings);
            }
        }
        Shape::Plain(letter) => match letter {
            's' | 'S' | 'y' | 'T' | 'U' | 'N' => expect(value.is_string(), "text"),
            'i' | 'I' => expect(value.is_i64() || value.is_u64(), "a whole number"),
            'b' | 'B' => expect(value.is_boolean(), "true or false"),
            'd' | 'D' => expect(value.is_number(), "a number"),
            'Q' => expect(value.is_string() || value.is_number(), "a quantity"),
            'o' | 'O' => expect(value.is_string() || value.is_i64() || value.is_u64(), "a whole number or text"),
            _ => {}
        },
    }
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
        let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a", "labels": {"x": "y"}},
            "spec": {"replica": 1, "replicas": "3", "template": {"spec": {"containers": [
                {"name": "a", "ports": [{"containerPort": 80}], "resources": {"limits": {"cpu": 1}}, "immage": "x"}],
                "volumes": [{"name": "a", "emptyDir": {}}]}}}});
        let findings = check("apps/v1.Deployment", &object);
        assert_eq!(findings.unknown, ["spec.replica", "spec.template.spec.containers[0].immage"]);
        assert_eq!(findings.wrong, [("spec.replicas".to_owned(), "a whole number, not \"3\"".to_owned())]);
    }
}
