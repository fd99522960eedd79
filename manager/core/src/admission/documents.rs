//! Documents: objects that an API stores.

use skep_cluster::ControlError;
use skep_proto::model::document::DOCUMENT_BYTES;
use skep_proto::model::feature::Feature;
use skep_proto::model::{Document, DocumentId, Version};

use crate::store::{Change, Kind, State};

/// Longest path of a document in bytes: three names of Kubernetes, 253 characters each.
const PATH_BYTES: usize = 768;
/// The size of the largest document that managers of earlier versions of skep can decode.
const EARLIER_DOCUMENT_BYTES: usize = 1000 * 1024;

/// Returns the change that writes a document. A document with version 0 is created.
pub fn put(document: &Document, state: &State) -> Result<Change, ControlError> {
    let (path, size) = (&document.path, document.content.0.len());
    let invalid = |text: String| Err(ControlError::InvalidArgument(text));
    if path.len() > PATH_BYTES || path.matches('/').count() != 2 {
        return invalid(format!("{path:?} is no path of a document"));
    }
    if size > DOCUMENT_BYTES {
        return invalid(format!("{path} has {size} bytes, the limit is {DOCUMENT_BYTES}"));
    }
    check_managers(state)?;
    if size > EARLIER_DOCUMENT_BYTES && !state.supports(Feature::LargeDocuments) {
        let text = format!("objects of more than {EARLIER_DOCUMENT_BYTES} bytes need release 0.4.0 on all managers");
        return Err(ControlError::FailedPrecondition(text));
    }
    Ok(Change::update(document))
}

/// Returns the change that removes a document at version `at`. Version 0 removes it at any version.
pub fn remove(id: DocumentId, at: Version, state: &State) -> Result<Change, ControlError> {
    check_managers(state)?;
    Ok(Change::Delete { kind: Kind::Document, id: id.0, if_version: at.0 })
}

/// Refuses until all managers support documents. A manager of an earlier version stops when it reads one in the log.
fn check_managers(state: &State) -> Result<(), ControlError> {
    if state.supports(Feature::Documents) {
        return Ok(());
    }
    let text = "a manager runs a release that cannot store this: upgrade all managers first";
    Err(ControlError::FailedPrecondition(text.into()))
}
