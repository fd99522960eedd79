//! What a release of 0.5.0 has replaced, in one document for each object: `undo.skep/STACK/NUMBER.POSITION`.

use serde::{Deserialize, Serialize};
use skep_core::release::{Field, Replaced};
use skep_core::stacks::Step;
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::stack::release::Release;
use skep_stack::release::replaced::{self, Form};

use super::OldStack;

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub struct UndoDocument(pub Form);

impl Stored for UndoDocument {
    const KIND: Kind = Kind::Undo;
}

/// Packs the documents of each open release into it, and then removes all of them.
pub fn convert(stack: &OldStack<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for one in stack.releases.iter().filter(|one| one.release.state.is_open() && one.release.replaced.is_none()) {
        let number = one.release.number;
        let documents = stack.state.documents(&Kind::Undo.path(&stack.name, &format!("{number}.")));
        let readable = documents.iter().filter_map(|document| document.read::<UndoDocument>().ok());
        let objects: Vec<Replaced> = readable.map(|document| document.0.into()).collect();
        if objects.is_empty() {
            continue;
        }
        let (packed, parts) = Field::Replaced.pack(&stack.name, number, &replaced::pack(objects));
        steps.extend(stack.write_parts(&parts));
        steps.push(stack.write(Some(one), Release { replaced: Some(packed), ..one.release.clone() }));
    }
    steps.extend(stack.remove_all(Kind::Undo));
    steps
}
