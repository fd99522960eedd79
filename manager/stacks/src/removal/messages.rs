//! Requests and answers of `/skep/removals/…`. Clients and daemons of neighbouring releases exchange them, so fields
//! may only be added. A request must leave out a new field that has its default.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skep_proto::model::stack::storage::Storage;

/// What a removal would do, for the client to show and to ask about.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemovalPlan {
    /// In the order of their removal, without the revisions.
    pub objects: Vec<PlannedObject>,
    /// A service has routes, whose paths may stay closed.
    pub has_routes: bool,
    /// A service mounts a named volume.
    pub has_volumes: bool,
    /// What [`RemovalRequest::volumes`] deletes for good.
    pub data: Vec<Storage>,
    /// The data that stays in any case, because another stack has it too.
    pub shared: Vec<Storage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedObject {
    /// `service`, `secret`, `config` or `network`.
    pub kind: String,
    pub name: String,
}

/// An unknown field is refused, because its sender has asked for another removal than the one that would run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemovalRequest {
    /// Also delete the stack's data and its stored variables.
    pub volumes: bool,
    /// The [keys](Storage::key) of the data that the user accepts to lose.
    pub accepted_losses: BTreeSet<String>,
    /// See [`Stacks::check_environment`](crate::Stacks::check_environment).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_environment: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemovalAnswer {
    /// Whether there was anything to remove.
    pub is_found: bool,
    /// The names of the deleted data.
    pub deleted: Vec<String>,
}

impl RemovalRequest {
    /// Deletes the data that this plan lists, and no other.
    pub fn with_data_of(plan: &RemovalPlan) -> Self {
        let keys = plan.data.iter().map(|entry| entry.key().to_owned());
        Self { volumes: true, accepted_losses: keys.collect(), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_with_an_unknown_field_is_refused() {
        for field in ["volumse", "dry_run"] {
            let error = serde_json::from_value::<RemovalRequest>(serde_json::json!({field: true})).unwrap_err();
            assert!(error.to_string().contains(&format!("unknown field `{field}`")), "{error}");
        }
    }
}
