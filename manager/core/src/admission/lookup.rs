//! Finds objects by id, by name, or by a unique prefix of an id.

use std::sync::Arc;

use skep_proto::ControlError;

use crate::store::{Object, Table};

/// Finds one object. A complete id takes precedence, then a name, then a prefix that matches one object only.
pub fn find<T: Object + 'static>(
    table: &Table<T>,
    kind: &'static str,
    reference: &str,
    is_visible: impl Fn(&T) -> bool,
) -> Result<Arc<T>, ControlError> {
    let mut matches = table.by_prefix(reference).filter(|o| is_visible(o));
    let whole = reference.len() == skep_proto::model::id::ID_LEN;
    if whole && let Some(found) = matches.next() {
        return Ok(found.clone());
    }
    if let Some(named) = table.named(reference).filter(|o| is_visible(o)) {
        return Ok(named.clone());
    }
    let not_found = || ControlError::NotFound { kind, reference: reference.to_owned() };
    if reference.is_empty() {
        return Err(not_found());
    }
    let first = matches.next().ok_or_else(not_found)?.clone();
    match matches.count() {
        0 => Ok(first),
        others => Err(ControlError::Ambiguous { kind, reference: reference.to_owned(), matches: others + 1 }),
    }
}
