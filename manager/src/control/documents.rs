//! Documents: objects that an API stores.

use std::sync::Arc;

use skep_backend::control::ControlError;
use skep_proto::model::document::DOCUMENT_BYTES;
use skep_proto::model::feature::Feature;
use skep_proto::model::{Document, DocumentId, Version};

use super::{Control, from_proposal, refusal};
use crate::store::{Change, Group, Kind, Outcome};

/// Longest path of a document in bytes: three names of Kubernetes, 253 characters each.
const PATH_BYTES: usize = 768;
/// What managers of earlier releases can decode.
const EARLIER_DOCUMENT_BYTES: usize = 1000 * 1024;

impl Control {
    pub(super) async fn put_document(&self, document: Document) -> Result<Arc<Document>, ControlError> {
        let invalid = |text: String| Err(ControlError::InvalidArgument(text));
        if document.path.len() > PATH_BYTES || document.path.matches('/').count() != 2 {
            return invalid(format!("{:?} is no path of a document", document.path));
        }
        if document.content.0.len() > DOCUMENT_BYTES {
            let size = document.content.0.len();
            return invalid(format!("{} has {size} bytes, the limit is {DOCUMENT_BYTES}", document.path));
        }
        self.check_documents()?;
        if document.content.0.len() > EARLIER_DOCUMENT_BYTES
            && !self.parts.store.view().supports(Feature::LargeDocuments)
        {
            let text =
                format!("objects of more than {EARLIER_DOCUMENT_BYTES} bytes need release 0.4.0 on all managers");
            return Err(ControlError::FailedPrecondition(text));
        }
        let change = if document.meta.version.0 == 0 { Change::create(&document) } else { Change::update(&document) };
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
        self.check_documents()?;
        self.change(Change::Delete { kind: Kind::Document, id: id.0, if_version: at.0 }).await
    }

    /// An earlier release stops when it reads a document in the log.
    fn check_documents(&self) -> Result<(), ControlError> {
        if self.parts.store.view().supports(Feature::Documents) {
            return Ok(());
        }
        let text = "a manager runs a release that cannot store this: upgrade all managers first";
        Err(ControlError::FailedPrecondition(text.into()))
    }
}
