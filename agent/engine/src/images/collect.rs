//! Collects unused images, and content that no image needs.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::digest::Digest;
use skep_proto::model::Timestamp;
use skep_proto::reference::Reference;

use super::Images;
use super::catalog::State;
use super::error::{ImageError, blocking};
use super::layers::Detached;
use super::peers::is_local;

/// Unfinished downloads are kept this long for another attempt.
const PARTIAL_AGE: Duration = Duration::from_secs(24 * 3600);

/// Which images are removed. Images with a lease and built-in images are always kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CollectPolicy {
    /// Images without a name (`docker image prune`).
    Dangling,
    /// Images that no container uses (`docker image prune -a`).
    Unused,
    /// Images without a name, and images of registries unused for this long. Others may be the only copy.
    UnusedFor(Duration),
}

/// The result of a collection.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Collected {
    /// In familiar form, like `nginx:latest`.
    pub untagged: Vec<String>,
    pub deleted: Vec<String>,
    /// Bytes of blobs and layers.
    pub reclaimed: u64,
}

impl Images {
    /// Removes the images that `policy` selects, unless a lease holds them, then all content that no image needs.
    ///
    /// After a start of the daemon, call [`Images::hold`] for the image of each container first.
    ///
    /// # Errors
    /// [`ImageError::Storage`].
    pub async fn collect(&self, policy: CollectPolicy) -> Result<Collected, ImageError> {
        let images = self.clone();
        let now = (self.0.clock)();
        let mut collected = blocking(move || {
            let inner = &images.0;
            inner.pins.while_locked(|is_held| {
                inner.catalog.update(|state| {
                    let selected = plan(state, policy, now, is_held);
                    let names = state.names.extract_if(.., |_, id| selected.contains(id));
                    let untagged = names.map(|(name, _)| name.familiar()).collect();
                    state.images.retain(|id, _| !selected.contains(id));
                    let deleted = selected.iter().map(Digest::to_string).collect();
                    Ok(Collected { untagged, deleted, reclaimed: 0 })
                })
            })
        })
        .await?;
        collected.reclaimed = self.sweep().await?;
        Ok(collected)
    }

    /// Removes blobs, layers and old unfinished downloads that neither an image nor a lease needs; returns the number
    /// of bytes freed.
    pub(super) async fn sweep(&self) -> Result<u64, ImageError> {
        let inner = self.0.clone();
        blocking(move || {
            let now = std::time::UNIX_EPOCH + Duration::from_millis((inner.clock)().0);
            let mut candidates: BTreeSet<Digest> = inner.content.blobs()?.into_iter().collect();
            let layers: BTreeSet<Digest> = inner.layers.layers()?.into_iter().collect();
            let is_old = |changed| now.duration_since(changed).is_ok_and(|age| age > PARTIAL_AGE);
            candidates.extend(inner.content.partials()?.into_iter().filter(|(_, t)| is_old(*t)).map(|(d, _)| d));
            let mut freed = 0;
            let mut detached = Vec::<Detached>::new();
            inner.pins.while_locked(|is_held| {
                let state = inner.catalog.state();
                let needed_blobs = state.blobs();
                let needed_layers = state.layers();
                for digest in candidates.iter().filter(|digest| !needed_blobs.contains(digest) && !is_held(digest)) {
                    freed += inner.content.remove(digest)?;
                }
                for digest in layers.iter().filter(|digest| !needed_layers.contains(digest) && !is_held(digest)) {
                    detached.push(inner.layers.detach(digest)?);
                }
                Ok::<_, ImageError>(())
            })?;
            // Dropping `detached` deletes the files, without the lock.
            Ok(freed + detached.into_iter().map(|layer| layer.size).sum::<u64>())
        })
        .await
    }
}

/// Selects the images to remove.
fn plan(state: &State, policy: CollectPolicy, now: Timestamp, is_held: &dyn Fn(&Digest) -> bool) -> BTreeSet<Digest> {
    let is_selected = |id: &Digest, used_at: Timestamp, removed: bool| {
        let mut names = state.names_of(*id).peekable();
        let dangling = names.peek().is_none();
        if names.any(Reference::is_builtin) {
            return false;
        }
        removed
            || match policy {
                CollectPolicy::Dangling => dangling,
                CollectPolicy::Unused => true,
                CollectPolicy::UnusedFor(age) => dangling || (now.since(used_at) >= age && !is_local(state, id)),
            }
    };
    let images = state.images.values().map(|stored| &stored.record);
    images
        .filter(|record| !is_held(&record.id) && is_selected(&record.id, Timestamp(record.used_at), record.removed))
        .map(|record| record.id)
        .collect()
}
