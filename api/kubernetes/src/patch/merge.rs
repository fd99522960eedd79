//! Merge patches: the plain one (RFC 7396), and the strategic one, which knows the keys of lists.

use serde_json::{Value, json};

use super::keys::{is_atomic, is_same_item, keys};

/// Applies a JSON merge patch (RFC 7396, section 2).
pub fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else { return *target = patch.clone() };
    if !target.is_object() {
        *target = json!({});
    }
    let Value::Object(target) = target else { return };
    for (key, new) in patch {
        if new.is_null() {
            target.remove(key);
        } else {
            merge(target.entry(key).or_insert(Value::Null), new);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    /// A strategic merge patch, with its directives (`$patch` and others).
    Patch,
    /// The configuration of a server-side apply.
    Apply,
}

/// Applies a strategic merge patch, or merges an applied configuration.
pub fn strategic(target: &mut Value, patch: &Value, rules: Rules) {
    let Value::Object(patch) = patch else { return *target = patch.clone() };
    match patch.get("$patch").and_then(Value::as_str) {
        Some("delete") => return *target = Value::Null,
        Some("replace") => *target = json!({}),
        _ if !target.is_object() => *target = json!({}),
        _ => {}
    }
    let Value::Object(target) = target else { return };
    if let Some(kept) = patch.get("$retainKeys").and_then(Value::as_array) {
        target.retain(|key, _| kept.iter().any(|kept| kept == key));
    }
    for (name, new) in patch.iter().filter(|(name, _)| !name.starts_with('$')) {
        match new {
            Value::Null => drop(target.remove(name)),
            Value::Object(_) if rules == Rules::Patch || !is_atomic(name) => {
                let slot = target.entry(name).or_insert(Value::Null);
                strategic(slot, new, rules);
                if slot.is_null() {
                    target.remove(name);
                }
            }
            Value::Array(items) => {
                let old = target.entry(name).or_insert_with(|| json!([]));
                merge_list(old, name, items, rules);
            }
            new => drop(target.insert(name.clone(), new.clone())),
        }
    }
    for (name, order) in patch {
        let Some(order) = order.as_array() else { continue };
        let list = |prefix: &str| name.strip_prefix(prefix);
        if let Some(Value::Array(list)) = list("$deleteFromPrimitiveList/").and_then(|name| target.get_mut(name)) {
            list.retain(|item| !order.contains(item));
        } else if let Some(name) = list("$setElementOrder/")
            && let Some(Value::Array(list)) = target.get_mut(name)
        {
            let place = |item: &Value| {
                let by = keys_for(name, item, rules);
                order.iter().position(|wanted| wanted == item || (!by.is_empty() && is_same_item(by, wanted, item)))
            };
            list.sort_by_key(|item| place(item).unwrap_or(usize::MAX));
        }
    }
}

fn keys_for(list: &str, item: &Value, rules: Rules) -> &'static [&'static str] {
    let all = keys(list, item);
    if rules == Rules::Apply { all } else { &all[..all.len().min(1)] }
}

fn merge_list(old: &mut Value, name: &str, items: &[Value], rules: Rules) {
    let is_directive = |item: &Value| item["$patch"] == "replace";
    let sample = items.iter().find(|item| !is_directive(item));
    let has_keys = sample.is_some_and(|sample| !keys(name, sample).is_empty());
    let Value::Array(list) = old else { return *old = items.iter().cloned().collect() };
    if name == "finalizers" {
        let new: Vec<Value> = items.iter().filter(|item| !list.contains(item)).cloned().collect();
        return list.extend(new);
    }
    if !has_keys || items.iter().any(is_directive) {
        *list = items.iter().filter(|item| !is_directive(item)).cloned().collect();
        return;
    }
    for item in items {
        let by = keys_for(name, item, rules);
        match list.iter().position(|known| is_same_item(by, known, item)) {
            Some(at) if item["$patch"] == "delete" => drop(list.remove(at)),
            Some(at) => strategic(&mut list[at], item, rules),
            None if item["$patch"] == "delete" => {}
            None => {
                let mut new = Value::Null;
                strategic(&mut new, item, rules);
                list.push(new);
            }
        }
    }
}
