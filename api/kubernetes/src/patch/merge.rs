//! The strategic merge patch, and the merge of an applied configuration. Both know the keys of lists.

use std::collections::{HashMap, HashSet, VecDeque};

use serde_json::{Value, json};

use super::budget::{Budget, VALUE_BYTES};
use super::layout::Layout;
use super::order;
use crate::refusal::Refusal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    /// A strategic merge patch, with its directives (`$patch` and others).
    Patch,
    /// The configuration of a server-side apply.
    Apply,
}

/// Applies a strategic merge patch, or merges an applied configuration.
pub fn strategic(layout: Layout<'_>, target: &mut Value, patch: &Value, rules: Rules) -> Result<(), Refusal> {
    Merge { rules, budget: Budget::default() }.value(layout, target, patch)
}

/// Lists are indexed once for each time that the patch names them, which the budget limits.
struct Merge {
    rules: Rules,
    budget: Budget,
}

impl Merge {
    /// Custom resources may have keys that begin with `$`.
    fn directive<'a>(&self, patch: &'a Value, name: &str) -> &'a Value {
        if self.rules == Rules::Patch { &patch[name] } else { &Value::Null }
    }

    fn value(&mut self, layout: Layout<'_>, target: &mut Value, patch: &Value) -> Result<(), Refusal> {
        match (patch, self.directive(patch, "$patch").as_str()) {
            (_, Some("delete")) => *target = Value::Null,
            (Value::Object(_), _) if self.rules == Rules::Apply && layout.is_atomic() => {
                target.clone_from(patch);
                return Ok(());
            }
            (Value::Object(_), directive) if directive == Some("replace") || !target.is_object() => *target = json!({}),
            (Value::Object(_), _) => {}
            (plain, _) => *target = plain.clone(),
        }
        let (Value::Object(target), Value::Object(fields)) = (target, patch) else { return Ok(()) };
        if let Some(kept) = self.directive(patch, "$retainKeys").as_array() {
            let kept: HashSet<&str> = kept.iter().filter_map(Value::as_str).collect();
            target.retain(|key, _| kept.contains(key.as_str()));
        }
        for (key, new) in fields {
            let (directive, name) = match (self.rules, key.split_once('/')) {
                (Rules::Patch, Some((directive, name))) if key.starts_with('$') => (directive, name),
                (Rules::Patch, None) if key.starts_with('$') => continue,
                _ => ("", key.as_str()),
            };
            let layout = layout.field(name);
            match (directive, new, target.get_mut(name)) {
                ("$deleteFromPrimitiveList", Value::Array(gone), Some(Value::Array(list))) => {
                    let gone: HashSet<String> = self.identities(layout, &[], gone)?.into_iter().collect();
                    let mut own = self.identities(layout, &[], list)?.into_iter();
                    list.retain(|_| own.next().is_some_and(|own| !gone.contains(&own)));
                }
                ("$setElementOrder", Value::Array(order), Some(list))
                    if !fields.contains_key(name) && layout.keys(self.rules).is_some() =>
                {
                    self.list(layout, list, &[], Some(order))?;
                }
                ("", Value::Null, _) => drop(target.remove(name)),
                ("", Value::Array(items), _) => {
                    let order = self.directive(patch, &format!("$setElementOrder/{name}")).as_array();
                    self.list(layout, target.entry(name).or_insert(Value::Null), items, order.map(Vec::as_slice))?;
                }
                ("", new, _) => {
                    let slot = target.entry(name).or_insert(Value::Null);
                    self.value(layout, slot, new)?;
                    if slot.is_null() {
                        target.remove(name);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn identities(&mut self, layout: Layout<'_>, keys: &[String], items: &[Value]) -> Result<Vec<String>, Refusal> {
        let identity = |item: &Value| {
            let identity = layout.step(keys, item);
            self.budget.spend(VALUE_BYTES + identity.len()).map(|()| identity)
        };
        items.iter().map(identity).collect()
    }

    /// The items get the order of `wanted`, or else that of the patch.
    fn list(
        &mut self,
        layout: Layout<'_>,
        old: &mut Value,
        items: &[Value],
        wanted: Option<&[Value]>,
    ) -> Result<(), Refusal> {
        let replaces = |item: &Value| self.directive(item, "$patch") == "replace";
        let keys = if items.iter().any(replaces) { None } else { layout.keys(self.rules) };
        let (Some(keys), Value::Array(list)) = (keys, &mut *old) else {
            *old = items.iter().filter(|item| self.directive(item, "$patch").is_null()).cloned().collect();
            return Ok(());
        };
        let known = list.len();
        let mut places = HashMap::<String, VecDeque<usize>>::new();
        for (at, identity) in self.identities(layout, keys, list)?.into_iter().enumerate() {
            places.entry(identity).or_default().push_back(at);
        }
        let identities = self.identities(layout, keys, items)?;
        for (item, identity) in items.iter().zip(&identities) {
            let places = places.entry(identity.clone()).or_default();
            if self.directive(item, "$patch") == "delete" {
                places.drain(..).for_each(|at| list[at] = Value::Null);
                continue;
            }
            if places.is_empty() {
                places.push_back(list.len());
                list.push(Value::Null);
            }
            self.value(layout.item(), &mut list[places[0]], item)?;
        }
        let identities = wanted.map_or(Ok(identities), |wanted| self.identities(layout, keys, wanted))?;
        let named: Vec<usize> = identities.iter().filter_map(|identity| places.remove(identity)).flatten().collect();
        let arrange = if self.rules == Rules::Apply { order::of_apply } else { order::of_patch };
        let positions = arrange(known, list.len(), &named);
        *list = positions.into_iter().map(|at| list[at].take()).filter(|item| !item.is_null()).collect();
        Ok(())
    }
}
