//! Documents: objects of an API that the store keeps and does not interpret, such as Kubernetes manifests and API tokens.
//!
//! Those of skep's own have a [`Kind`] and a type, and are read and written only as [`Stored`] values.

mod kind;
pub mod records;
mod stored;
#[cfg(test)]
mod tests;

pub use kind::Kind;
pub(crate) use stored::content_of;
pub use stored::{Cause, Stored, Unreadable};

use super::secret::SecretData;
use super::{DocumentId, Meta};
pub use crate::labels::DOCUMENT_LABEL;

/// Largest content of a document in bytes: etcd's limit, which Helm's releases keep to.
pub const DOCUMENT_BYTES: usize = 1536 * 1024;

/// A document in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    pub id: DocumentId,
    /// Set by the store.
    pub meta: Meta,
    /// `RESOURCE/NAMESPACE/NAME`, unique in the cluster. The namespace is empty for what belongs to none:
    /// `deployments.apps/shop/web`, `tokens.skep//ci`.
    pub path: String,
    /// JSON, up to [`DOCUMENT_BYTES`]. It may hold secrets, so `Debug` does not show it.
    pub content: SecretData,
}

impl Document {
    pub fn path(resource: &str, namespace: &str, name: &str) -> String {
        format!("{resource}/{namespace}/{name}")
    }

    pub fn resource(&self) -> &str {
        self.part(0)
    }

    pub fn namespace(&self) -> &str {
        self.part(1)
    }

    pub fn name(&self) -> &str {
        self.part(2)
    }

    fn part(&self, n: usize) -> &str {
        self.path.splitn(3, '/').nth(n).unwrap_or_default()
    }
}
