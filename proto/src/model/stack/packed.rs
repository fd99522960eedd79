//! The specs in a release. They are compressed, and unpacked only by those who need them.

use serde::{Deserialize, Serialize};

use crate::model::document::{Kind, Stored};
use crate::model::repository::Confidential;
use crate::model::{ConfigId, Labels, Timestamp};

/// The [revision](super::revision::Revision) of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Specs {
    pub packed: Packed,
    pub config: AsConfig,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Packed {
    /// The bytes in base64.
    Inline(Confidential),
    /// The bytes are too many to be written with each change of the release, and continue in this many [`Part`]s.
    Parts(usize),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Part {
    /// In base64.
    pub data: Confidential,
}

impl Stored for Part {
    const KIND: Kind = Kind::ReleasePart;
}

/// What Docker's API needs to show the specs as a config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AsConfig {
    /// Of the first part. The others have the following ids.
    #[serde(with = "crate::model::id::text")]
    pub id: ConfigId,
    pub version: u64,
    pub created_at: Timestamp,
    /// Those that clients have added.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}
