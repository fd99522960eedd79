//! Documents: objects that an API stores.

use std::sync::Arc;

use skep_core::admission::documents as admitted;
use skep_proto::ControlError;
use skep_proto::model::{Document, DocumentId, Version};

use super::{Control, from_proposal, refusal};
use crate::store::{Group, Outcome};

impl Control {
    pub(super) async fn put_document(&self, document: Document) -> Result<Arc<Document>, ControlError> {
        let change = admitted::put(&document)?;
        match self.parts.proposer.propose(Group::of(change)).await.map_err(from_proposal)? {
            Outcome::Refused(refused) => Err(refusal::to_control_error(refused)),
            Outcome::Applied { version, .. } => {
                let stored = self.parts.store.view().documents().get(document.id).cloned();
                // Another client may have changed it since.
                Ok(stored.filter(|stored| stored.meta.version.0 == version).unwrap_or_else(|| {
                    let mut document = document;
                    document.meta.version = Version(version);
                    Arc::new(document)
                }))
            }
        }
    }

    pub(super) async fn remove_document(&self, id: DocumentId, at: Version) -> Result<(), ControlError> {
        let change = admitted::remove(id, at);
        self.change(change).await
    }
}
