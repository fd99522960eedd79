//! JSON patch (RFC 6902), one operation at a time: a short patch can double an object, or nest it, with each of them.

use json_patch::{Patch, PatchOperation};
use serde::Deserialize;
use serde_json::Value;

use super::budget::{Budget, MAX_DEPTH, Size, measure};
use crate::refusal::Refusal;

/// The limits of the Kubernetes API server.
const MAX_OPERATIONS: usize = 10_000;
const MAX_COPIED_BYTES: usize = 3 << 20;

/// Applies a JSON patch. After an error the object is partly changed.
pub fn json(object: &mut Value, patch: &Value) -> Result<(), Refusal> {
    if patch.as_array().is_some_and(|operations| operations.len() > MAX_OPERATIONS) {
        return Err(Refusal::too_large(format!("a JSON patch has at most {MAX_OPERATIONS} operations")));
    }
    let Patch(operations) =
        Patch::deserialize(patch).map_err(|error| Refusal::bad(format!("no JSON patch: {error}")))?;
    let invalid = |text: String| Refusal::new(422, "Invalid", format!("the patch cannot be applied: {text}"));
    let mut budget = Budget::default();
    let mut copied = 0;
    for (number, operation) in operations.iter().enumerate() {
        let (from, value) = match operation {
            PatchOperation::Add(add) => (None, Some(&add.value)),
            PatchOperation::Replace(replace) => (None, Some(&replace.value)),
            PatchOperation::Copy(copy) => (None, object.pointer(copy.from.as_str())),
            PatchOperation::Move(moved) => (Some(moved.from.as_str()), object.pointer(moved.from.as_str())),
            PatchOperation::Remove(_) | PatchOperation::Test(_) => (None, None),
        };
        let path = operation.path().as_str();
        let Size { bytes, depth } = value.map(measure).unwrap_or_default();
        // An insertion or removal shifts the rest of its list.
        let list = |path: &str| object.pointer(path.rsplit_once('/')?.0)?.as_array().map(Vec::len);
        budget.spend(bytes + from.into_iter().chain([path]).filter_map(list).sum::<usize>())?;
        copied += if matches!(operation, PatchOperation::Copy(_)) { bytes } else { 0 };
        if copied > MAX_COPIED_BYTES {
            return Err(Refusal::too_large(format!("a JSON patch copies at most {MAX_COPIED_BYTES} bytes")));
        }
        if value.is_some() && path.matches('/').count() + depth > MAX_DEPTH {
            return Err(invalid(format!("the object would be nested more than {MAX_DEPTH} levels deep")));
        }
        json_patch::patch_unsafe(object, std::slice::from_ref(operation))
            .map_err(|error| invalid(format!("operation {number} failed at {path}: {}", error.kind)))?;
    }
    Ok(())
}
