//! Puts the bytes of specs into a release, and takes them out. The API that applies stacks knows what they mean.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use skep_proto::model::Document;
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::packed::{Packed, Part};
use skep_proto::model::stack::release::Release;

use super::StoredRelease;
use crate::apply::{ApplyChange, Object};
use crate::stacks::Step;

/// The most bytes that the document of a release holds itself, for each [`Field`].
const INLINE_BYTES: usize = 32 << 10;
/// In base64 they fit into a document, and they are below the limit of a config's content.
pub const PART_BYTES: usize = 900 << 10;

/// A packed field of a [`Release`].
#[derive(Debug, Clone, Copy)]
pub enum Field {
    Specs,
    Replaced,
}

impl Field {
    /// Returns the value for the release `number`, and the changes that write its parts.
    pub fn pack(self, stack: &str, number: u64, bytes: &[u8]) -> (Packed, Vec<ApplyChange>) {
        let text = |bytes| Confidential(BASE64_STANDARD.encode(bytes));
        if bytes.len() <= INLINE_BYTES {
            return (Packed::Inline(text(bytes)), Vec::new());
        }
        let write = |(position, part)| {
            ApplyChange::new(self.path(stack, number, position), Object::Document(Part { data: text(part) }.content()))
        };
        let parts: Vec<_> = bytes.chunks(PART_BYTES).enumerate().map(write).collect();
        (Packed::Parts(parts.len()), parts)
    }

    fn of(self, release: &Release) -> Option<&Packed> {
        match self {
            Self::Specs => release.specs.as_ref().map(|specs| &specs.packed),
            Self::Replaced => release.replaced.as_ref(),
        }
    }

    fn path(self, stack: &str, number: u64, position: usize) -> String {
        let name = match self {
            Self::Specs => "specs",
            Self::Replaced => "replaced",
        };
        format!("{}{name}.{position}", prefix(stack, number))
    }
}

/// The beginning of the paths of a release's parts.
pub(super) fn prefix(stack: &str, number: u64) -> String {
    Kind::ReleasePart.path(stack, &format!("{number:012}."))
}

impl StoredRelease {
    /// The bytes of a field. `None` if the release lacks the field or a part of it, as after an interrupted apply.
    pub fn unpack(&self, field: Field) -> Option<Vec<u8>> {
        field.of(&self.release)?;
        self.pieces(field).into_iter().collect::<Option<Vec<_>>>().map(|pieces| pieces.concat())
    }

    /// The same piece by piece. A damaged piece is empty, so that the whole fails its checksum.
    pub(super) fn pieces(&self, field: Field) -> Vec<Option<Vec<u8>>> {
        let bytes = |text: &Confidential| BASE64_STANDARD.decode(&text.0).unwrap_or_default();
        let read = |part: &Arc<Document>| part.read().map(|Part { data }| bytes(&data)).unwrap_or_default();
        match field.of(&self.release) {
            Some(Packed::Inline(text)) => vec![Some(bytes(text))],
            Some(Packed::Parts(count)) => (0..*count).map(|position| self.part(field, position).map(read)).collect(),
            None => Vec::new(),
        }
    }

    pub(super) fn part(&self, field: Field, position: usize) -> Option<&Arc<Document>> {
        let path = field.path(self.stack(), self.release.number, position);
        self.parts.iter().find(|part| part.path == path)
    }

    /// Removes the parts that `next`, which takes the place of this release, does not have.
    pub fn remove_parts(&self, next: &Release) -> Vec<Step> {
        let of_field = |field: Field| {
            let count = if let Some(Packed::Parts(count)) = field.of(next) { *count } else { 0 };
            (0..count).map(move |position| field.path(self.stack(), next.number, position))
        };
        let kept: Vec<_> = [Field::Specs, Field::Replaced].into_iter().flat_map(of_field).collect();
        self.parts.iter().filter(|part| !kept.contains(&part.path)).map(|part| Step::remove(part)).collect()
    }
}
