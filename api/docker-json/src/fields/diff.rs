//! Compares two specs field by field.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A field that differs. `None` means absent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Field {
    /// Path in the API's names.
    pub path: Vec<String>,
    /// The cluster's value.
    pub old: Option<Value>,
    /// The wanted value.
    pub new: Option<Value>,
}

/// The fields that differ, sorted by path.
pub fn diff(old: &Value, new: &Value) -> Vec<Field> {
    let mut fields = Vec::new();
    let mut path = Vec::new();
    walk(Some(old), Some(new), &mut path, &mut fields);
    fields
}

fn walk(old: Option<&Value>, new: Option<&Value>, path: &mut Vec<String>, fields: &mut Vec<Field>) {
    if old == new {
        return;
    }
    let empty = Map::new();
    let (a, b) = match (old, new) {
        (Some(Value::Object(a)), Some(Value::Object(b))) => (a, b),
        // The fields of an added or removed object are listed one by one.
        (Some(Value::Object(a)), None) if !a.is_empty() => (a, &empty),
        (None, Some(Value::Object(b))) if !b.is_empty() => (&empty, b),
        _ => {
            fields.push(Field { path: path.clone(), old: old.cloned(), new: new.cloned() });
            return;
        }
    };
    let mut keys: Vec<&String> = a.keys().chain(b.keys()).collect();
    keys.sort();
    keys.dedup();
    for key in keys {
        path.push(key.clone());
        walk(a.get(key), b.get(key), path, fields);
        path.pop();
    }
}

pub fn at<'a>(value: &'a Value, path: &[String]) -> Option<&'a Value> {
    path.iter().try_fold(value, |value, key| value.get(key))
}

/// Sets or removes the value at a path. Removes objects that become empty.
pub fn set(value: &mut Value, path: &[String], to: Option<&Value>) {
    let Some((key, rest)) = path.split_first() else { return };
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    let Some(map) = value.as_object_mut() else { return };
    if rest.is_empty() {
        match to {
            Some(to) => drop(map.insert(key.clone(), to.clone())),
            None => drop(map.remove(key)),
        }
        return;
    }
    if to.is_none() && !map.contains_key(key) {
        return;
    }
    let inner = map.entry(key.clone()).or_insert_with(|| Value::Object(Map::new()));
    set(inner, rest, to);
    if to.is_none() && inner.as_object().is_some_and(Map::is_empty) {
        map.remove(key);
    }
}

/// A path for the user, without the parts that all specs have.
pub fn shown(path: &[String]) -> String {
    let words: Vec<&str> = path.iter().map(String::as_str).collect();
    let rest = match words.as_slice() {
        ["TaskTemplate", "ContainerSpec", "Labels", rest @ ..] => return format!("container label {}", rest.join(".")),
        ["TaskTemplate", "ContainerSpec", "Mounts", target, "VolumeOptions", "Labels", key] => {
            return format!("volume at {target}, label {key}");
        }
        ["TaskTemplate", "ContainerSpec", "Mounts", target] => return format!("mount {target}"),
        ["TaskTemplate", "ContainerSpec", "Mounts", target, rest @ ..] => {
            return format!("mount {target}, {}", rest.join("."));
        }
        ["Labels", rest @ ..] => return format!("label {}", rest.join(".")),
        ["TaskTemplate", "ContainerSpec", "Env", rest @ ..] => return format!("variable {}", rest.join(".")),
        ["TaskTemplate", "ContainerSpec", rest @ ..]
        | ["TaskTemplate" | "EndpointSpec", rest @ ..]
        | ["Mode", "Replicated", rest @ ..] => rest,
        rest => rest,
    };
    rest.join(".")
}

impl Field {
    /// The rest of its path, if it is a field of the first container.
    pub fn of_container(&self) -> Option<&[String]> {
        let [task, container, rest @ ..] = &self.path[..] else { return None };
        (task == "TaskTemplate" && container == "ContainerSpec").then_some(rest)
    }

    /// The name of the variable that it is.
    pub fn variable(&self) -> Option<&str> {
        let [list, name] = self.of_container()? else { return None };
        (list == "Env").then_some(name)
    }
}

/// A value for the user. Text has no quotation marks.
pub fn value_shown(value: Option<&Value>) -> String {
    match value {
        None => "(none)".to_owned(),
        Some(Value::String(text)) if text.is_empty() => "\"\"".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn differences_are_listed_field_by_field() {
        let old = json!({"Name": "x", "TaskTemplate": {"ContainerSpec": {"Image": "a", "Env": {"A": "1", "B": "2"}}}});
        let new = json!({"Name": "x", "TaskTemplate": {"ContainerSpec": {"Image": "b", "Env": {"A": "1", "C": "3"}}}});
        let lines: Vec<String> = diff(&old, &new)
            .iter()
            .map(|f| format!("{}: {} -> {}", shown(&f.path), value_shown(f.old.as_ref()), value_shown(f.new.as_ref())))
            .collect();
        assert_eq!(lines, ["variable B: 2 -> (none)", "variable C: (none) -> 3", "Image: a -> b"]);
    }

    fn tree() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![any::<bool>().prop_map(Value::from), (0..3u8).prop_map(Value::from)];
        leaf.prop_recursive(3, 20, 3, |inner| {
            proptest::collection::btree_map("[abc]", inner, 1..3).prop_map(|m| Value::Object(m.into_iter().collect()))
        })
    }

    proptest! {
        /// Applying the differences to the old value must give the new one.
        #[test]
        fn fields_turn_the_old_into_the_new(old in tree(), new in tree()) {
            prop_assume!(old.is_object() && new.is_object());
            let mut turned = old.clone();
            for field in diff(&old, &new) {
                set(&mut turned, &field.path, field.new.as_ref());
            }
            prop_assert_eq!(turned, new);
        }
    }
}
