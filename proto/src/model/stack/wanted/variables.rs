//! The variables that the files of a stack refer to.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The variables that the files refer to. Those of a revision have no values.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VariableUse {
    pub set: BTreeSet<String>,
    /// Those that are unset or empty, with the services that use them. No part of a revision.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unset: BTreeMap<String, BTreeSet<(String, Part)>>,
    /// Services with an optional `env_file` that does not exist, or with only empty ones.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lacking_files: BTreeSet<String>,
    /// Services, each with a variable that its `env_file` leaves empty. No part of a revision.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub empty_in_files: BTreeSet<(String, String)>,
    /// No part of a revision.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub respelt: BTreeSet<Respelt>,
}

/// A variable that a file writes as a number or a boolean, and whose value therefore has another spelling.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Respelt {
    pub service: String,
    pub name: String,
    /// As the file has it.
    pub written: String,
}

/// Where a variable ends up in a spec.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    Environment(String),
    Label(String),
    Image,
    Command,
    User,
    Ports,
    Routes,
    Other,
}

impl VariableUse {
    pub(super) fn remembered(&self) -> Self {
        Self { set: self.set.clone(), lacking_files: self.lacking_files.clone(), ..Self::default() }
    }
}
