//! Which stored documents cannot be read.

use std::collections::HashSet;
use std::sync::Arc;

use skep_backend::state::ClusterState;
use skep_proto::model::document::Cause;
use skep_proto::model::{Document, DocumentId};

#[derive(Debug, Clone, Default)]
pub struct DocumentChecks {
    /// By path.
    pub unreadable: Vec<(Arc<Document>, Cause)>,
    /// The others, with their versions. Helm's releases alone can be many megabytes.
    readable: HashSet<(DocumentId, u64)>,
}

impl DocumentChecks {
    pub(super) fn new(state: &dyn ClusterState, earlier: Option<&Self>) -> Self {
        let mut checks = Self::default();
        for document in state.documents("") {
            let key = (document.id, document.meta.version.0);
            let is_known = earlier.is_some_and(|earlier| earlier.readable.contains(&key));
            match if is_known { Ok(()) } else { document.check() } {
                Ok(()) => _ = checks.readable.insert(key),
                Err(error) => checks.unreadable.push((document, error.cause)),
            }
        }
        checks
    }
}
