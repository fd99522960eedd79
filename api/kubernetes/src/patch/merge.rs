//! The strategic merge patch, which knows the keys of lists.

use std::collections::{HashMap, HashSet, VecDeque};

use serde_json::{Value, json};

use super::budget::{Budget, VALUE_BYTES};
use super::keys::{identity, is_atomic, keys};
use crate::refusal::Refusal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    /// A strategic merge patch, with its directives (`$patch` and others).
    Patch,
    /// The configuration of a server-side apply.
    Apply,
}

/// Applies a strategic merge patch, or merges an applied configuration.
pub fn strategic(target: &mut Value, patch: &Value, rules: Rules) -> Result<(), Refusal> {
    Merge { rules, budget: Budget::default() }.value(target, patch)
}

/// Lists are indexed once for each time that the patch names them, which the budget limits.
struct Merge {
    rules: Rules,
    budget: Budget,
}

impl Merge {
    fn value(&mut self, target: &mut Value, patch: &Value) -> Result<(), Refusal> {
        match (patch, patch["$patch"].as_str()) {
            (_, Some("delete")) => *target = Value::Null,
            (Value::Object(_), directive) if directive == Some("replace") || !target.is_object() => *target = json!({}),
            (Value::Object(_), _) => {}
            (plain, _) => *target = plain.clone(),
        }
        let (Value::Object(target), Value::Object(patch)) = (target, patch) else { return Ok(()) };
        if let Some(kept) = patch.get("$retainKeys").and_then(Value::as_array) {
            let kept: HashSet<&str> = kept.iter().filter_map(Value::as_str).collect();
            target.retain(|key, _| kept.contains(key.as_str()));
        }
        for (name, new) in patch.iter().filter(|(name, _)| !name.starts_with('$')) {
            match new {
                Value::Null => drop(target.remove(name)),
                Value::Object(_) if self.rules == Rules::Patch || !is_atomic(name) => {
                    let slot = target.entry(name).or_insert(Value::Null);
                    self.value(slot, new)?;
                    if slot.is_null() {
                        target.remove(name);
                    }
                }
                Value::Array(items) => self.list(target.entry(name).or_insert_with(|| json!([])), name, items)?,
                new => drop(target.insert(name.clone(), new.clone())),
            }
        }
        for (key, items) in patch {
            let (Some((directive, name)), Value::Array(items)) = (key.split_once('/'), items) else { continue };
            let Some(Value::Array(list)) = target.get_mut(name) else { continue };
            match directive {
                "$deleteFromPrimitiveList" => {
                    let gone: HashSet<String> = self.identities(name, items)?.into_iter().collect();
                    let mut own = self.identities(name, list)?.into_iter();
                    list.retain(|_| own.next().is_some_and(|own| !gone.contains(&own)));
                }
                "$setElementOrder" => {
                    let places: HashMap<String, usize> =
                        self.identities(name, items)?.into_iter().enumerate().rev().map(|(at, id)| (id, at)).collect();
                    let own = self.identities(name, list)?;
                    let places = own.iter().map(|own| places.get(own).copied().unwrap_or(usize::MAX));
                    let mut placed: Vec<(usize, Value)> = places.zip(list.drain(..)).collect();
                    placed.sort_by_key(|(place, _)| *place);
                    list.extend(placed.into_iter().map(|(_, item)| item));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The keys of an item, if it has them.
    fn key(&mut self, list: &str, item: &Value) -> Result<Option<String>, Refusal> {
        let all = keys(list, item);
        let used = if self.rules == Rules::Apply { all } else { &all[..all.len().min(1)] };
        let key = identity(used, item).filter(|_| !used.is_empty());
        self.budget.spend(VALUE_BYTES + key.as_ref().map_or(0, String::len))?;
        Ok(key)
    }

    /// For each item its keys, or else its whole text.
    fn identities(&mut self, list: &str, items: &[Value]) -> Result<Vec<String>, Refusal> {
        let identity = |item: &Value| {
            let identity = self.key(list, item)?.unwrap_or_else(|| item.to_string());
            self.budget.spend(identity.len()).map(|()| identity)
        };
        items.iter().map(identity).collect()
    }

    fn list(&mut self, old: &mut Value, name: &str, items: &[Value]) -> Result<(), Refusal> {
        let is_directive = |item: &Value| item["$patch"] == "replace";
        let sample = items.iter().find(|item| !is_directive(item));
        let has_keys = sample.is_some_and(|sample| !keys(name, sample).is_empty());
        let Value::Array(list) = old else {
            *old = items.iter().cloned().collect();
            return Ok(());
        };
        if name == "finalizers" {
            let mut known: HashSet<String> = self.identities(name, list)?.into_iter().collect();
            list.extend(items.iter().filter(|item| known.insert(item.to_string())).cloned());
            return Ok(());
        }
        if !has_keys || items.iter().any(is_directive) {
            *list = items.iter().filter(|item| !is_directive(item)).cloned().collect();
            return Ok(());
        }
        let mut places: HashMap<String, VecDeque<usize>> = HashMap::new();
        for (at, item) in list.iter().enumerate() {
            self.key(name, item)?.into_iter().for_each(|key| places.entry(key).or_default().push_back(at));
        }
        for item in items {
            let mut none = VecDeque::new();
            let places = self.key(name, item)?.map_or(&mut none, |key| places.entry(key).or_default());
            if item["$patch"] == "delete" {
                places.pop_front().into_iter().for_each(|at| list[at] = Value::Null);
                continue;
            }
            if places.is_empty() {
                places.push_back(list.len());
                list.push(Value::Null);
            }
            self.value(&mut list[places[0]], item)?;
        }
        list.retain(|item| !item.is_null());
        Ok(())
    }
}
