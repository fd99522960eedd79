//! `docker rmi`: decides which names and images are removed, with Docker's rules (Engine API, "Remove an image").

use skep_proto::digest::Digest;
use skep_proto::model::engine::RemovedImages;
use skep_proto::reference::Reference;

use super::Images;
use super::builtin::local_name;
use super::catalog::{ImageRecord, State, StoredImage};
use super::error::{ImageError, blocking};
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageUse {
    /// Id of the image, `sha256:…`.
    pub image: String,
    pub container: String,
    /// A running container's image is not even removed by force.
    pub running: bool,
}

/// What a request removes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Removal {
    untagged: Vec<Reference>,
    image: Option<Digest>,
}

impl Images {
    /// Removes a name, and the image together with its last name. `usage` lists the containers of the node. Returns the
    /// removed names (familiar form) and the removed image ids, in Docker's order.
    ///
    /// # Errors
    /// [`ImageError::NotFound`], [`ImageError::InUse`] in Docker's words.
    pub async fn remove(&self, reference: &str, force: bool, usage: &[ImageUse]) -> Result<RemovedImages, ImageError> {
        let images = self.clone();
        let reference = reference.to_owned();
        let usage = usage.to_vec();
        let removal = blocking(move || {
            let inner = &images.0;
            // Under the lock of the pins, so that no new user appears between the check and the removal.
            inner.pins.while_locked(|is_held| {
                inner.catalog.update(|state| {
                    let removal = plan(state, &reference, force, &usage)?;
                    apply(state, &removal, is_held)?;
                    Ok(removal)
                })
            })
        })
        .await?;
        if removal.image.is_some() {
            self.sweep().await?;
        }
        let untagged = removal.untagged.iter().map(Reference::familiar).collect();
        Ok(RemovedImages { untagged, deleted: removal.image.iter().map(Digest::to_string).collect() })
    }
}

/// Removes names and image from the state. An image with a lease is only hidden until its last user ends.
fn apply(state: &mut State, removal: &Removal, is_held: &dyn Fn(&Digest) -> bool) -> Result<(), ImageError> {
    for name in &removal.untagged {
        state.names.remove(name);
    }
    let Some(id) = removal.image else { return Ok(()) };
    match state.images.remove(&id) {
        Some(stored) if is_held(&id) => {
            let record = ImageRecord { removed: true, ..stored.record.clone() };
            state.images.insert(id, Arc::new(StoredImage::new(record)?));
        }
        Some(_) | None => {}
    }
    Ok(())
}

fn plan(state: &State, text: &str, force: bool, usage: &[ImageUse]) -> Result<Removal, ImageError> {
    let id = state.find(text)?.record.id;
    let names: Vec<&Reference> = state.names_of(id).collect();
    let users = usage.iter().filter(|user| user.image == id.to_string());
    let running = users.clone().find(|user| user.running);
    let stopped = users.clone().find(|user| !user.running);
    let by_id = text.parse::<Reference>().ok().and_then(|reference| state.lookup(&reference)).is_none();

    if by_id {
        // First what force does not overcome.
        refuse_used(id, true, running, stopped)?;
        if !force && !is_single(&names) {
            return Err(delete_conflict(id, "must be forced", "image is referenced in multiple repositories"));
        }
        refuse_used(id, force, running, stopped)?;
        return Ok(Removal { untagged: names.into_iter().cloned().collect(), image: Some(id) });
    }
    let reference: Reference = text.parse()?;
    if !force
        && is_single(&names)
        && let Some(user) = users.clone().next()
    {
        return Err(ImageError::InUse(format!(
            "conflict: unable to remove repository reference {text:?} (must force) - container {} is using its referenced \
             image {}",
            short(&user.container),
            id.short()
        )));
    }
    let removed = match (reference.digest(), reference.is_builtin()) {
        (_, true) => local_name(&reference).parse()?,
        (Some(digest), false) => reference.with_digest(digest),
        (None, false) => reference,
    };
    let mut untagged = vec![removed.clone()];
    let same_repository = |name: &&&Reference| name.name() == removed.name() && **name != &removed;
    let tag_left = names.iter().filter(same_repository).any(|name| name.digest().is_none());
    if removed.digest().is_none() && !tag_left {
        // Names with a digest only exist together with a tag.
        untagged.extend(names.iter().filter(same_repository).map(|name| (*name).clone()));
    }
    let names_left = names.iter().any(|name| !untagged.contains(name));
    // An image without names that is in use remains available by its id.
    let used = running.is_some() || (stopped.is_some() && !force);
    let image = (!names_left && !used).then_some(id);
    Ok(Removal { untagged, image })
}

/// Whether the image has at most one tag, and all its names are in one repository.
fn is_single(names: &[&Reference]) -> bool {
    let tags = names.iter().filter(|name| name.digest().is_none()).count();
    tags <= 1 && names.array_windows().all(|[one, next]| one.name() == next.name())
}

fn refuse_used(
    id: Digest,
    force: bool,
    running: Option<&ImageUse>,
    stopped: Option<&ImageUse>,
) -> Result<(), ImageError> {
    if let Some(user) = running {
        let why = format!("image is being used by running container {}", short(&user.container));
        return Err(delete_conflict(id, "cannot be forced", &why));
    }
    if let (Some(user), false) = (stopped, force) {
        let why = format!("image is being used by stopped container {}", short(&user.container));
        return Err(delete_conflict(id, "must be forced", &why));
    }
    Ok(())
}

fn delete_conflict(id: Digest, force: &str, why: &str) -> ImageError {
    ImageError::InUse(format!("conflict: unable to delete {} ({force}) - {why}", id.short()))
}

fn short(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}
