//! Documents.

use super::DecodeError;
use super::error::At;
use super::field::{Field, message, required};
use crate::objects as wire;
use skep_proto::model::Document;
use skep_proto::model::secret::SecretData;

impl From<&Document> for wire::Document {
    fn from(Document { id, meta, path, content }: &Document) -> Self {
        Self { id: id.to_wire(), meta: meta.to_wire(), path: path.to_wire(), content: content.to_wire() }
    }
}

/// The content has only the limit of the whole message: a Secret of 1 MiB is larger as JSON than any secret.
impl TryFrom<wire::Document> for Document {
    type Error = DecodeError;
    fn try_from(wire::Document { id, meta, path, content }: wire::Document) -> Result<Self, DecodeError> {
        Ok(Self {
            id: Field::from_wire(id).at("id")?,
            meta: Field::from_wire(meta).at("meta")?,
            path: Field::from_wire(path).at("path")?,
            content: SecretData(bytes::Bytes::copy_from_slice(&required(content).at("content")?.value)),
        })
    }
}

message!(Document);
