//! Limits on the work of a patch.

use serde_json::Value;

use crate::refusal::Refusal;

/// Nesting of an object. JSON parsers stop at 128, and lists and watches add a few levels.
pub const MAX_DEPTH: usize = 100;
/// Bytes that one patch may copy, compare or index.
const MAX_WORK: usize = 64 << 20;
/// What a value costs besides its text.
pub const VALUE_BYTES: usize = size_of::<Value>();

pub struct Budget(usize);

impl Default for Budget {
    fn default() -> Self {
        Self(MAX_WORK)
    }
}

impl Budget {
    pub fn spend(&mut self, bytes: usize) -> Result<(), Refusal> {
        let exceeded = || Refusal::too_large("the patch needs too much work: send it in parts, or replace the object");
        self.0 = self.0.checked_sub(bytes).ok_or_else(exceeded)?;
        Ok(())
    }
}

#[derive(Default)]
pub struct Size {
    /// In memory, roughly.
    pub bytes: usize,
    pub depth: usize,
}

pub fn measure(value: &Value) -> Size {
    let empty = Size { bytes: VALUE_BYTES, depth: 1 };
    let add = |sum: Size, key_bytes: usize, value: &Value| {
        let inner = measure(value);
        Size { bytes: sum.bytes + key_bytes + inner.bytes, depth: sum.depth.max(inner.depth + 1) }
    };
    match value {
        Value::String(text) => Size { bytes: VALUE_BYTES + text.len(), depth: 0 },
        Value::Array(items) => items.iter().fold(empty, |sum, item| add(sum, 0, item)),
        Value::Object(map) => map.iter().fold(empty, |sum, (key, value)| add(sum, VALUE_BYTES + key.len(), value)),
        Value::Null | Value::Bool(_) | Value::Number(_) => Size { bytes: VALUE_BYTES, depth: 0 },
    }
}
