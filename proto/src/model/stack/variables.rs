//! The variables that a stack stores for its files.

use std::collections::BTreeMap;

use crate::model::repository::Confidential;

/// By name.
pub type Variables = BTreeMap<String, Confidential>;
