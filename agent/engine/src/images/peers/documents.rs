//! The documents of images for other nodes: of images that are here, and of those that a registry is sending.
//!
//! Nodes that need the same image of a registry at the same time so learn its layers from the one that pulls it, and read
//! them there while they arrive.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use skep_proto::digest::Digest;
use skep_proto::reference::Reference;

use super::PeerImage;
use crate::images::Images;
use crate::images::catalog::{State, StoredImage};
use crate::images::error::{ImageError, blocking};
use crate::images::platform::Platform;

/// An image for another node.
#[derive(Default)]
pub struct SharedImage {
    /// The manifest, and the digest of the index from which it was chosen.
    pub documents: PeerImage,
    pub origin: Origin,
}

/// What decides which image a tag stands for, if nodes have different ones.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Origin {
    /// When the image got its name here, in milliseconds since the Unix epoch.
    pub tagged_at: u64,
    /// No registry is known to have it.
    pub is_local: bool,
    pub platform: Option<Platform>,
}

/// Pulls from registries that are under way.
#[derive(Default)]
pub struct Pulls(Mutex<HashMap<Reference, Weak<Pull>>>);

/// A pull. It ends with the last reference to this value.
#[derive(Default)]
pub struct Pull(Mutex<Option<PulledDocuments>>);

/// Digests of documents that are in the content store.
#[derive(Clone, Copy)]
pub struct PulledDocuments {
    pub manifest: Digest,
    pub index: Option<Digest>,
}

impl Pulls {
    pub fn begin(&self, reference: &Reference) -> Arc<Pull> {
        let mut pulls = self.0.lock();
        pulls.retain(|_, pull| pull.strong_count() > 0);
        if let Some(known) = pulls.get(reference).and_then(Weak::upgrade) {
            return known;
        }
        let pull = Arc::<Pull>::default();
        pulls.insert(reference.clone(), Arc::downgrade(&pull));
        pull
    }

    /// The documents of an image that is being pulled: by the same reference, or by any with that digest.
    fn find(&self, reference: &Reference) -> Option<PulledDocuments> {
        let pulls = self.0.lock();
        let is_it = |found: &PulledDocuments| {
            reference.digest().is_some_and(|digest| found.manifest == digest || found.index == Some(digest))
        };
        let mut known = pulls.iter().filter_map(|(name, pull)| Some((name, pull.upgrade()?.documents()?)));
        known.find(|(name, found)| *name == reference || is_it(found)).map(|(_, found)| found)
    }
}

impl Pull {
    /// Sets the documents, from which others know what to read.
    pub fn set(&self, documents: PulledDocuments) {
        *self.0.lock() = Some(documents);
    }

    fn documents(&self) -> Option<PulledDocuments> {
        *self.0.lock()
    }
}

impl Images {
    /// The documents of an image for another node. A digest in the reference is that of the manifest or index, whatever
    /// the image is called here. Nodes with `ticket` may then read the image.
    ///
    /// # Errors
    /// [`ImageError::NotFound`].
    pub async fn share(&self, reference: &str, ticket: Option<&str>) -> Result<SharedImage, ImageError> {
        let parsed: Reference = reference.parse()?;
        let state = self.0.catalog.state();
        let (documents, origin) = match find(&state, &parsed) {
            Some(stored) => {
                let documents = PulledDocuments { manifest: stored.record.manifest, index: stored.record.index };
                (documents, origin(&state, &parsed, stored))
            }
            None => match self.0.sharing.pulls.find(&parsed) {
                Some(documents) => (documents, Origin::default()),
                None => return Err(ImageError::NotFound(reference.into())),
            },
        };
        let inner = self.0.clone();
        let PulledDocuments { manifest, index } = documents;
        let manifest = blocking(move || inner.content.read(&manifest)).await?;
        if let Some(ticket) = ticket {
            self.0.sharing.admit(ticket, &manifest, index)?;
        }
        Ok(SharedImage { documents: PeerImage { manifest, index, ..PeerImage::default() }, origin })
    }

    /// Whether a registry is being asked for the image.
    pub fn is_pulling(&self, reference: &str) -> bool {
        let Ok(reference) = reference.parse::<Reference>() else { return false };
        let pulls = self.0.sharing.pulls.0.lock();
        pulls.get(&reference).is_some_and(|pull| pull.strong_count() > 0)
    }
}

fn find<'a>(state: &'a State, reference: &Reference) -> Option<&'a Arc<StoredImage>> {
    match reference.digest() {
        None => state.visible(state.lookup(reference)?),
        Some(digest) => {
            let mut images = state.images.values().filter(|stored| !stored.record.removed);
            images.find(|stored| stored.record.manifest == digest || stored.record.index == Some(digest))
        }
    }
}

fn origin(state: &State, reference: &Reference, stored: &StoredImage) -> Origin {
    Origin {
        tagged_at: state.tagged_at(reference, stored),
        is_local: is_local(state, &stored.record.id),
        platform: Some(stored.document.platform.clone()),
    }
}

/// Whether no registry is known to have the image: it was neither pulled nor pushed.
pub fn is_local(state: &State, id: &Digest) -> bool {
    !state.names_of(*id).any(|name| name.digest().is_some())
}
