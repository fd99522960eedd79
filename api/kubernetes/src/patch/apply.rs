//! Server-side apply (apimachinery, "Server-Side Apply"): field ownership in `metadata.managedFields`.
//!
//! Ownership is tracked from an object's first apply. At that point the fields in the `kubectl apply` annotation go to
//! the applying manager and all others to `before-first-apply`, as Kubernetes does for pre-existing objects.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::budget::Budget;
use super::fields::{self, Index, Paths, has_below, is_item_itself, owned};
use super::layout::Layout;
use super::merge::{Rules, strategic};
use crate::refusal::Refusal;

/// The annotation in which `kubectl apply` keeps what it sent last.
const LAST_APPLIED: &str = "/metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration";

/// Who writes, and through which sub-resource.
#[derive(Debug, Clone, Copy)]
pub struct FieldManager<'a> {
    pub name: &'a str,
    /// Empty for the object itself.
    pub subresource: &'a str,
}

struct Owner {
    name: String,
    subresource: String,
    /// Whether the fields were set by an apply. The next apply removes the fields that it omits.
    applies: bool,
    paths: Paths,
}

impl Owner {
    fn new(manager: FieldManager<'_>, applies: bool, paths: Paths) -> Self {
        Self { name: manager.name.to_owned(), subresource: manager.subresource.to_owned(), applies, paths }
    }

    fn is(&self, manager: FieldManager<'_>, applies: bool) -> bool {
        (self.applies, self.name.as_str(), self.subresource.as_str()) == (applies, manager.name, manager.subresource)
    }
}

/// A field that another manager has set to another value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    pub manager: String,
    pub field: String,
}

/// The object after an apply, or the fields that others own and that would change.
pub type Applied = Result<Value, Vec<Conflict>>;

/// Applies a configuration to an object, or makes one of it. `force` takes over the fields of others.
///
/// # Errors
/// When it exceeds its budget.
pub fn apply(
    layout: Layout<'_>,
    live: Option<&Value>,
    config: &Value,
    manager: FieldManager<'_>,
    force: bool,
) -> Result<Applied, Refusal> {
    let budget = &mut Budget::default();
    let wanted = owned(layout, config, budget)?;
    let mut object = live.cloned().unwrap_or_else(|| config.clone());
    let mut owners = owners(layout, &object, budget)?;
    if owners.is_empty()
        && let Some(live) = live
    {
        let is_whole = manager.subresource.is_empty();
        let last = if is_whole { live.pointer(LAST_APPLIED).and_then(Value::as_str) } else { None };
        let last = last.and_then(|text| crate::request::parse(text.as_bytes(), "").ok()).filter(Value::is_object);
        let applied = last.map(|last| owned(layout, &last, budget)).transpose()?.unwrap_or_default();
        // A status is mostly computed, or consists of defaults.
        let rest =
            owned(layout, live, budget)?.difference(&applied).filter(|path| path[0] != "f:status").cloned().collect();
        owners.push(Owner::new(manager, true, applied));
        owners.push(Owner::new(FieldManager { name: "before-first-apply", subresource: "" }, false, rest));
    }
    strategic(layout, &mut object, config, Rules::Apply)?;
    let own = owners.iter().position(|owner| owner.is(manager, true));
    let before = own.map(|at| owners.remove(at).paths).unwrap_or_default();
    let mut conflicts = Vec::new();
    if let Some(live) = live {
        let old = Index::of(layout, live);
        let new = Index::of(layout, &object);
        let differs = |path: &&Vec<String>| !is_item_itself(path) && old.find(path) != new.find(path);
        for other in &mut owners {
            let lost: Vec<Vec<String>> =
                other.paths.iter().filter(|path| wanted.contains(*path)).filter(differs).cloned().collect();
            for path in lost {
                conflicts.push(Conflict { manager: other.name.clone(), field: fields::shown(&path) });
                other.paths.remove(&path);
            }
        }
    }
    if !force && !conflicts.is_empty() {
        return Ok(Err(conflicts));
    }
    let kept: BTreeSet<&[String]> =
        owners.iter().flat_map(|owner| &owner.paths).chain(&wanted).map(Vec::as_slice).collect();
    // A list item that this manager owned is removed whole, including fields that others set in it.
    let dropped = before.iter().filter(|path| !has_below(&kept, path));
    let dropped = Paths::from_iter(dropped.map(|path| fields::dropped_with(layout, &kept, path).to_vec()));
    fields::remove(layout, &mut object, &fields::to_tree(dropped.iter()));
    owners.insert(own.unwrap_or(0), Owner::new(manager, true, wanted));
    write_owners(&mut object, &owners);
    Ok(Ok(object))
}

/// Assigns the fields changed by a write other than an apply to its manager. An object that was never applied has no
/// owners and stays small.
///
/// # Errors
/// When it exceeds its budget.
pub fn track(layout: Layout<'_>, old: &Value, new: &mut Value, manager: FieldManager<'_>) -> Result<(), Refusal> {
    let budget = &mut Budget::default();
    // Clients may rewrite the owners, and `[{}]` resets them. Most leave them out or unchanged.
    let is_sent = manager.subresource.is_empty() && new["metadata"]["managedFields"].get(0).is_some();
    let mut owners = owners(layout, if is_sent { new } else { old }, budget)?;
    if owners.iter().all(|owner| owner.paths.is_empty()) {
        super::merge(new, &json!({"metadata": {"managedFields": null}}));
        return Ok(());
    }
    let before = Index::of(layout, old);
    let after = Index::of(layout, new);
    let is_changed = |path: &Vec<String>| {
        if is_item_itself(path) { before.find(path).is_none() } else { before.find(path) != after.find(path) }
    };
    let changed: Paths = owned(layout, new, budget)?.into_iter().filter(is_changed).collect();
    owners
        .iter_mut()
        .for_each(|owner| owner.paths.retain(|path| !changed.contains(path) && after.find(path).is_some()));
    match owners.iter_mut().find(|owner| owner.is(manager, false)) {
        Some(owner) => owner.paths.extend(changed),
        None => owners.push(Owner::new(manager, false, changed)),
    }
    write_owners(new, &owners);
    Ok(())
}

fn owners(layout: Layout<'_>, object: &Value, budget: &mut Budget) -> Result<Vec<Owner>, Refusal> {
    let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    let owner = |entry: &Value| {
        let [name, subresource] = ["manager", "subresource"].map(|key| entry[key].as_str().unwrap_or_default());
        let paths = fields::from_tree(layout, &entry["fieldsV1"], budget)?;
        Ok(Owner::new(FieldManager { name, subresource }, entry["operation"] == "Apply", paths))
    };
    entries.map(owner).collect()
}

fn write_owners(object: &mut Value, owners: &[Owner]) {
    let version = object["apiVersion"].clone();
    let entry = |owner: &Owner| {
        let operation = if owner.applies { "Apply" } else { "Update" };
        let mut entry = json!({"manager": owner.name, "operation": operation, "apiVersion": version,
            "fieldsType": "FieldsV1", "fieldsV1": fields::to_tree(owner.paths.iter())});
        if !owner.subresource.is_empty() {
            entry["subresource"] = json!(owner.subresource);
        }
        entry
    };
    let entries = owners.iter().filter(|owner| !owner.paths.is_empty()).map(entry).collect();
    super::merge(object, &json!({"metadata": {"managedFields": Value::Array(entries)}}));
}
