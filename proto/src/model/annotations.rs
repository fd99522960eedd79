//! Attributes of every named object: name, labels, version, times.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Timestamp;

/// Sorted by key.
pub type Labels = BTreeMap<String, String>;

/// Name and labels of an object. Names are unique for each kind of object.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Annotations<L = Labels> {
    /// Empty only for nodes.
    pub name: String,
    /// A service has [`ServiceLabels`](super::service_labels::ServiceLabels).
    pub labels: L,
}

impl<L: std::borrow::Borrow<Labels>> Annotations<L> {
    /// Whether the object belongs to the stack.
    pub fn is_of(&self, stack: &str) -> bool {
        self.labels.borrow().get(crate::labels::STACK_LABEL).is_some_and(|own| own == stack)
    }
}

/// The Raft index of an object's last change. Every update contains the version that it is based on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Version(pub u64);

/// Version and times, maintained by the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Meta {
    pub version: Version,
    /// Time of the log entry that created the object.
    pub created_at: Timestamp,
    /// Time of the log entry that changed it last.
    pub updated_at: Timestamp,
}
