//! Keys that a reader does not read: refused, ignored or unknown.

use crate::decode::unknown_key;
use crate::problem::Problems;
use crate::yaml::{Entry, Value};

/// How a reader treats the keys that it does not read.
pub struct UnreadKeys<'a> {
    /// The object with the keys, such as `a container`.
    pub what: &'a str,
    /// Keys that the reader reads, for suggestions.
    pub known: &'a [&'a str],
    /// Unsupported keys, with an alternative.
    pub refused: &'a [(&'a str, &'a str)],
    /// Ignored keys, with the reason.
    pub ignored: &'a [(&'a str, &'a str)],
}

impl UnreadKeys<'_> {
    /// Adds a problem or warning for a key.
    pub fn report(&self, field: &Entry, problems: &mut Problems) {
        let key = field.key.as_str();
        let advice =
            |list: &[(&str, &str)]| list.iter().find(|(name, _)| *name == key).map(|(_, text)| (*text).to_owned());
        // The API server writes `status`; null means absent.
        if key == "status" || field.value.is_null() {
            return;
        }
        let is_empty = matches!(&field.value.value, Value::Mapping(entries) if entries.is_empty());
        if is_empty && advice(self.refused).or_else(|| advice(self.ignored)).is_some() {
            return;
        }
        if let Some(text) = advice(self.refused) {
            problems.add(field.location, format!("{key} of {} is not supported by skep: {text}", self.what));
        } else if let Some(text) = advice(self.ignored) {
            problems.warn(field.location, format!("{key} of {} is left out: {text}", self.what));
        } else {
            let known: Vec<&str> = self
                .known
                .iter()
                .copied()
                .chain(self.refused.iter().chain(self.ignored).map(|(name, _)| *name))
                .collect();
            unknown_key(field, self.what, &known, problems);
        }
    }
}
