//! The way out for a stored document that cannot be read. Nothing but this request replaces one.

use skep_control::{ControlPlane, Documents};
use skep_core::stacks::Draft;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::model::document::Kind;
use skep_proto::model::document::Stored;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::{Document, DocumentId, Version};

#[derive(Debug, PartialEq)]
enum Write {
    Remove(DocumentId, Version),
    Put(Document),
}

/// # Errors
/// When there is no such document or it can be read, and those of [`Documents::remove_document`].
pub async fn discard(control: &dyn ControlPlane, path: &str) -> Result<(), ControlError> {
    let write = decide(&*control.current_state().await?, path)?;
    match write {
        Write::Remove(id, version) => control.remove_document(id, version).await,
        Write::Put(document) => control.put_document(document).await.map(drop),
    }
}

fn decide(state: &View, path: &str) -> Result<Write, ControlError> {
    let missing = || ControlError::NotFound { kind: "document", reference: path.to_owned() };
    let document = state.document(path).ok_or_else(missing)?;
    if document.check().is_ok() {
        let text = format!(
            "the document {path} can be read: only unreadable documents, which `skep doctor` names, can be discarded"
        );
        return Err(ControlError::InvalidArgument(text));
    }
    if Kind::of(&document) != Some(Kind::Namespace) {
        return Ok(Write::Remove(document.id, document.meta.version));
    }
    // Without a document the pods would have no policies until the planner has written the next one.
    let closed = Namespace::closed(document.namespace(), state.services().iter().map(|service| &**service));
    Ok(Write::Put(Draft::update(&document, &closed).into_document(&mut rand::rng())))
}

/// Writes what `next` makes of a document's content, or of `None` without a document, and starts again when another
/// write comes first. Returns the content.
///
/// # Errors
/// Those of `next` and of the write, and for a document that cannot be read.
pub async fn change<T: Stored + Clone + PartialEq>(
    control: &dyn Documents,
    (namespace, name): (&str, &str),
    next: impl Fn(Option<T>) -> Result<T, ControlError>,
) -> Result<T, ControlError> {
    loop {
        let stored = control.current_state().await?.document(&T::KIND.path(namespace, name));
        let before = stored.as_ref().map(|stored| stored.read::<T>()).transpose();
        let before = before.map_err(|error| ControlError::FailedPrecondition(error.to_string()))?;
        let value = next(before.clone())?;
        if before.as_ref() == Some(&value) {
            return Ok(value);
        }
        let draft =
            stored.map_or_else(|| Draft::create(namespace, name, &value), |stored| Draft::update(&stored, &value));
        let document = draft.into_document(&mut rand::rng());
        match control.put_document(document).await {
            Err(ControlError::OutOfSequence | ControlError::NameConflict(_)) => {}
            written => return written.map(|_| value),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_core::world::sample::Sample;
    use skep_proto::model::secret::SecretData;

    use super::*;

    fn decide_on(path: &str, content: &'static str) -> Result<Write, ControlError> {
        let mut world = Sample::new(&["m1"]);
        world
            .documents
            .push(Arc::new(Draft::new(None, path.into(), SecretData(content.into())).into_document(&mut rand::rng())));
        decide(&world.state(), path)
    }

    #[test]
    fn only_what_cannot_be_read_is_discarded() {
        assert!(matches!(decide_on("settings.skep//kubernetes", "{"), Ok(Write::Remove(..))));
        assert!(matches!(decide_on("settings.skep//kubernetes", "{}"), Err(ControlError::InvalidArgument(_))));
        assert!(matches!(decide(&Sample::new(&["m1"]).state(), "a/b/c"), Err(ControlError::NotFound { .. })));
    }

    #[test]
    fn a_namespace_stays_closed_until_it_is_planned_again() {
        let Ok(Write::Put(document)) = decide_on("networks.skep/shop/pods", "{") else { panic!("it is removed") };
        assert_eq!(document.read(), Ok(Namespace::closed("shop", [])));
    }
}
