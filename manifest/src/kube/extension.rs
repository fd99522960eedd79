//! Annotations of skep for settings that Kubernetes cannot express. Kubernetes ignores them.
//!
//! `skep stack export -o kube` writes them where needed. Users can write them as well. [`skep_proto::settings`]
//! describes them.

use std::collections::BTreeMap;

use json_patch::merge;
use serde_json::{Map, Value};
use skep_docker_json::fields::{canonical, plain};
use skep_docker_json::requests;
use skep_proto::model::{Annotations, NetworkSpec, ServiceSpec};

use super::meta::Meta;
use crate::problem::Problems;
use crate::stack::STACK_LABEL;

pub const DEFAULTS: &str = skep_proto::labels::DEFAULTS_ANNOTATION;
pub const DOCKER: &str = "docker";
pub const NAME: &str = skep_proto::labels::NAME_ANNOTATION;
pub const NETWORKS: &str = skep_proto::labels::NETWORKS_ANNOTATION;
pub const SPEC: &str = skep_proto::labels::SPEC_ANNOTATION;
pub const FILES: &str = skep_proto::labels::FILES_ANNOTATION;
/// A label that exists only for selectors, and is not copied to containers.
pub const SELECTED: &str = skep_proto::labels::SERVICE_LABEL;

/// Whether the label or annotation is one of skep's, which is not copied to services and containers.
pub fn is_ours(key: &str) -> bool {
    let of_selectors = key.strip_prefix(SELECTED).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    of_selectors || [DEFAULTS, NAME, NETWORKS, SPEC, FILES].contains(&key)
}

impl Meta {
    /// Whether Docker's defaults apply.
    pub fn is_docker(&self) -> bool {
        self.annotations.get(DEFAULTS).is_some_and(|value| value == DOCKER)
    }

    pub fn stack_name(&self) -> &str {
        self.annotations.get(NAME).map_or(&self.name, String::as_str)
    }

    /// Checks [`DEFAULTS`] and [`NAME`].
    pub fn check(&self, problems: &mut Problems) {
        if let Some(other) = self.annotations.get(DEFAULTS).filter(|value| *value != DOCKER) {
            problems.add(self.location, format!("the annotation {DEFAULTS} is {DOCKER}, not {other:?}"));
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if let Some(name) = self.annotations.get(NAME)
            && (name.is_empty() || name.len() > 63 || !name.chars().all(is_allowed))
        {
            problems.add(self.location, format!("the annotation {NAME} is a name of a service, not {name:?}"));
        }
    }

    fn json(&self, key: &str, problems: &mut Problems) -> Option<Map<String, Value>> {
        match serde_json::from_str(self.annotations.get(key)?) {
            Ok(Value::Object(map)) => Some(map),
            Ok(_) => {
                problems.add(self.location, format!("the annotation {key} is a mapping in JSON"));
                None
            }
            Err(error) => {
                problems.add(self.location, format!("the annotation {key} is not valid JSON: {error}"));
                None
            }
        }
    }

    /// The names in [`FILES`], by key.
    pub fn files(&self, problems: &mut Problems) -> BTreeMap<String, String> {
        let named = self.json(FILES, problems).unwrap_or_default().into_iter();
        named.filter_map(|(key, name)| Some((key, name.as_str()?.to_owned()))).collect()
    }

    /// The networks in [`NETWORKS`], by name; `None` for one that must exist.
    pub fn networks(&self, stack: &str, problems: &mut Problems) -> Option<BTreeMap<String, Option<NetworkSpec>>> {
        let declared = self.json(NETWORKS, problems)?;
        let mut networks = BTreeMap::new();
        for (name, body) in declared {
            let spec = match body {
                Value::Null => None,
                body => match requests::read_network(&name, body) {
                    Ok(mut spec) => {
                        spec.annotations.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
                        Some(spec)
                    }
                    Err(reason) => {
                        problems
                            .add(self.location, format!("the network {name} of the annotation {NETWORKS}: {reason}"));
                        continue;
                    }
                },
            };
            networks.insert(name, spec);
        }
        Some(networks)
    }

    /// Applies the patch in [`SPEC`].
    pub fn change(&self, spec: &mut ServiceSpec, problems: &mut Problems) {
        let Some(patch) = self.json(SPEC, problems) else { return };
        let mut shown = canonical(&requests::service_spec(spec));
        merge(&mut shown, &Value::Object(patch));
        match requests::read_service_spec(plain(&shown)) {
            Ok(mut changed) => {
                // A patch cannot rename the service.
                changed.annotations = Annotations { name: spec.annotations.name.clone(), ..changed.annotations };
                *spec = changed;
            }
            Err(reason) => problems.add(self.location, format!("the annotation {SPEC} makes no spec: {reason}")),
        }
    }
}

/// The patch that converts `from` to `to`; `None` when they are equal. Both are canonical specs.
pub fn difference(from: &Value, to: &Value) -> Option<Value> {
    if from == to {
        return None;
    }
    let (Value::Object(old), Value::Object(new)) = (from, to) else { return Some(to.clone()) };
    let mut patch = Map::new();
    for (key, value) in new {
        // Variables without a value are null in canonical specs, which a merge patch cannot express. The patch then has
        // all lines.
        let all_lines = key == "Env" && value.as_object().is_some_and(|env| env.values().any(Value::is_null));
        let old = old.get(key).unwrap_or(&Value::Null);
        let part = if all_lines && old != value {
            plain(&Value::Object(Map::from_iter([(key.clone(), value.clone())]))).get(key).cloned()
        } else {
            difference(old, value)
        };
        if let Some(part) = part {
            patch.insert(key.clone(), part);
        }
    }
    patch.extend(old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), Value::Null)));
    Some(Value::Object(patch))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_patch_has_only_the_differences() {
        let from = json!({"a": {"b": 1, "c": 2}, "d": [1]});
        let to = json!({"a": {"b": 1, "e": {}}, "d": [1]});
        assert_eq!(difference(&from, &to), Some(json!({"a": {"c": null, "e": {}}})));
        assert_eq!(difference(&to, &to), None);
    }

    #[test]
    fn variables_without_a_value_are_written_as_lines() {
        let from = json!({"Env": {"A": "1"}});
        let to = json!({"Env": {"A": "1", "B": null}});
        assert_eq!(difference(&from, &to), Some(json!({"Env": ["A=1", "B"]})));
    }

    fn tree() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<bool>().prop_map(Value::from),
            any::<i8>().prop_map(Value::from),
            "[a-c]{0,2}".prop_map(Value::from)
        ];
        leaf.prop_recursive(3, 16, 3, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                prop::collection::btree_map("[a-d]", inner, 0..4)
                    .prop_map(|map| Value::Object(map.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn a_patch_converts_one_value_to_the_other(from in tree(), to in tree()) {
            let mut value = json!({"x": from});
            let to = json!({"x": to});
            if let Some(patch) = difference(&value, &to) {
                merge(&mut value, &patch);
            }
            prop_assert_eq!(value, to);
        }
    }
}
