//! The metadata that the life cycle of an object depends on (`ObjectMeta` of meta/v1), as types.

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use skep_proto::model::Document;

/// The finalizer of an object whose dependents stay.
pub const ORPHAN: &str = "orphan";
/// The finalizer of an object that waits for the deletion of its dependents.
pub const FOREGROUND: &str = "foregroundDeletion";

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    #[serde(deserialize_with = "or_default")]
    pub generation: u64,
    deletion_timestamp: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub finalizers: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub owner_references: Vec<OwnerReference>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OwnerReference {
    pub api_version: String,
    pub kind: String,
    pub name: String,
    pub uid: String,
    #[serde(deserialize_with = "or_default")]
    pub controller: bool,
    #[serde(deserialize_with = "or_default")]
    pub block_owner_deletion: bool,
}

/// A stored object may have nulls.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

impl Metadata {
    /// Empty for a document that cannot be read: nothing owns it, and nothing delays its deletion.
    pub fn of(document: &Document) -> Self {
        #[derive(Deserialize)]
        struct Object {
            metadata: Metadata,
        }
        serde_json::from_slice::<Object>(&document.content.0).map(|object| object.metadata).unwrap_or_default()
    }

    pub fn read(object: &Value) -> Self {
        Self::deserialize(&object["metadata"]).unwrap_or_default()
    }

    pub fn is_terminating(&self) -> bool {
        self.deletion_timestamp.is_some()
    }

    /// Whether it is terminating, and has this finalizer.
    pub fn awaits(&self, finalizer: &str) -> bool {
        self.is_terminating() && self.finalizers.iter().any(|own| own == finalizer)
    }
}

impl OwnerReference {
    pub fn group(&self) -> &str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }
}
