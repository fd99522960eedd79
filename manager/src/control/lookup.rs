//! Selects objects by a client's reference or filter.

use std::borrow::Borrow;
use std::collections::BTreeSet;

use skep_control::ObjectFilter;
pub use skep_core::admission::lookup::find;
use skep_proto::model::{Annotations, Labels};

/// Whether an object matches a filter. The caller checks modes of services.
pub fn matches(filter: &ObjectFilter, id: &impl ToString, annotations: &Annotations<impl Borrow<Labels>>) -> bool {
    starts_with_any(&filter.ids, || id.to_string())
        && starts_with_any(&filter.names, || annotations.name.clone())
        && has_labels(&filter.labels, annotations.labels.borrow())
}

/// Whether no prefix is given, or one of them matches.
pub fn starts_with_any(prefixes: &BTreeSet<String>, text: impl Fn() -> String) -> bool {
    prefixes.is_empty() || prefixes.iter().any(|prefix| text().starts_with(prefix.as_str()))
}

/// Whether every given label is present: `key`, or `key=value`.
pub fn has_labels(wanted: &BTreeSet<String>, labels: &Labels) -> bool {
    wanted.iter().all(|want| match want.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|v| v == value),
        None => labels.contains_key(want),
    })
}
