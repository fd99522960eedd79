//! Redacts the values of environment variables for viewers.

use serde_json::{Value, json};

/// In place of a value.
const HIDDEN: &str = "(hidden)";
/// Annotations that repeat the manifest.
const COPIES: [&str; 2] = ["kubectl.kubernetes.io/last-applied-configuration", "skep.spec"];

/// Hides the values of all variables in an object.
pub fn hide(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|key, _| !COPIES.contains(&key.as_str()));
            for (key, value) in map {
                let variables = value.as_array_mut().filter(|_| key == "env");
                for variable in variables.into_iter().flatten() {
                    if let Some(value) = variable.get_mut("value") {
                        *value = json!(HIDDEN);
                    }
                }
                hide(value);
            }
        }
        Value::Array(list) => list.iter_mut().for_each(hide),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_have_names_and_no_values() {
        let mut pod = json!({"metadata": {"annotations": {COPIES[0]: "{}", "a": "b"}},
            "spec": {"containers": [{"env": [{"name": "A", "value": "1"}, {"name": "B", "valueFrom": {}}]}]}});
        hide(&mut pod);
        assert_eq!(
            pod,
            json!({"metadata": {"annotations": {"a": "b"}},
            "spec": {"containers": [{"env": [{"name": "A", "value": HIDDEN}, {"name": "B", "valueFrom": {}}]}]}})
        );
    }
}
