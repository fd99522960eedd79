//! The variables that a stack stores for its files.

use std::collections::BTreeMap;

use crate::model::repository::Confidential;

/// By name. Only deployments from git read them; no API returns a value.
pub type Variables = BTreeMap<String, Confidential>;
