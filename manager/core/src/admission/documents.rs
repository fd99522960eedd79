//! Documents: objects that an API stores.

use skep_proto::ControlError;
use skep_proto::model::document::DOCUMENT_BYTES;
use skep_proto::model::{Document, DocumentId, Version};

use crate::store::{Change, Kind};

/// Longest path of a document in bytes: three names of Kubernetes, 253 characters each.
const PATH_BYTES: usize = 768;

/// Returns the change that writes a document. A document with version 0 is created.
pub fn put(document: &Document) -> Result<Change, ControlError> {
    let path = &document.path;
    let size = document.content.0.len();
    let invalid = |text: String| Err(ControlError::InvalidArgument(text));
    if path.len() > PATH_BYTES || path.matches('/').count() != 2 {
        return invalid(format!("{path:?} is no path of a document"));
    }
    if size > DOCUMENT_BYTES {
        return invalid(format!("{path} has {size} bytes, the limit is {DOCUMENT_BYTES}"));
    }
    Ok(Change::update(document))
}

/// Returns the change that removes a document at version `at`. Version 0 removes it at any version.
pub fn remove(id: DocumentId, at: Version) -> Change {
    Change::Delete { kind: Kind::Document, id: id.0, if_version: at.0 }
}
