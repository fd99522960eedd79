//! The format of placement constraints and preferences.

use skep_proto::model::constraint::{self, ParseConstraintError};

/// # Errors
/// How the constraint is invalid.
pub fn check_constraint(text: &str) -> Result<(), String> {
    constraint::parse(text).map(drop).map_err(|error| match error {
        ParseConstraintError::NoOperator(_) => {
            format!("a constraint is KEY==VALUE or KEY!=VALUE, like node.role==worker, not {text:?}")
        }
        ParseConstraintError::UnknownKey(key) => format!(
            "{key:?} is not an attribute for constraints: use node.id, node.hostname, node.ip, node.role, \
             node.platform.os, node.platform.arch, node.labels.NAME or engine.labels.NAME"
        ),
        ParseConstraintError::Value(_) => format!("the constraint {text:?} has no valid value"),
    })
}

/// Checks an attribute to spread tasks over.
///
/// # Errors
/// The expected format.
pub fn check_preference(text: &str) -> Result<(), String> {
    let lower = text.to_ascii_lowercase();
    match lower.strip_prefix("node.labels.").or(lower.strip_prefix("engine.labels.")) {
        Some("") | None => Err(format!("tasks spread over node.labels.NAME or engine.labels.NAME, not {text:?}")),
        Some(_) => Ok(()),
    }
}
