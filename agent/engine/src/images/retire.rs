//! Images that the cluster uses: they are kept while it names them, and those of stacks are removed afterwards.
//!
//! Only the managers know what is named. A node knows which of its images tasks and applies have used ([`ClusterUse`]),
//! and keeps all of those while no manager answers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_proto::digest::Digest;
use skep_proto::model::Timestamp;
use skep_proto::model::image_transfer::repository_of_stack;
use skep_proto::reference::Reference;

use super::catalog::{ImageRecord, State, StoredImage};
use super::error::{ImageError, blocking};
use super::{ImagePeers, ImageRef, Images};

/// An image that was used this recently stays: the apply that names it may not be stored yet.
const GRACE: Duration = Duration::from_secs(60);
/// The same for sent files: an apply may upload others for long after them.
const UPLOAD_GRACE: Duration = Duration::from_secs(3600);
/// Keys in one request to the managers.
const KEYS_PER_REQUEST: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterUse {
    /// In milliseconds since the Unix epoch.
    at: u64,
    /// The full references with a tag by which stacks have named it; empty if only other services have.
    stack_names: BTreeSet<String>,
    stacks: BTreeSet<String>,
}

impl Images {
    /// Records that the cluster uses those of these images that the node has.
    ///
    /// # Errors
    /// [`ImageError::Storage`].
    pub async fn mark_used(&self, references: Vec<String>, stack: Option<String>) -> Result<(), ImageError> {
        let inner = self.0.clone();
        let now = (self.0.clock)();
        let state = inner.catalog.state();
        if references.iter().all(|reference| marked(&state, reference, stack.as_deref(), now).is_none()) {
            return Ok(());
        }
        blocking(move || {
            inner.catalog.update(|state| {
                for reference in &references {
                    if let Some(record) = marked(state, reference, stack.as_deref(), now) {
                        state.images.insert(record.id, Arc::new(StoredImage::new(record)?));
                    }
                }
                Ok(())
            })
        })
        .await
    }

    /// Holds the images that the cluster needs, or may need.
    pub async fn hold_needed(&self, peers: &dyn ImagePeers) -> Vec<ImageRef> {
        let state = self.0.catalog.state();
        let named = named_keys(&state, peers).await;
        let records = state.images.values().map(|stored| &stored.record);
        let now = (self.0.clock)();
        let is_being_applied = |record: &ImageRecord| {
            has_sent_files(&state, record) && now.since(Timestamp(record.used_at)) < UPLOAD_GRACE
        };
        let needed = records.filter(|record| match &named {
            Some(named) => is_being_applied(record) || keys(&state, record).any(|key| named.contains(&key)),
            None => record.cluster_use.is_some() || has_sent_files(&state, record),
        });
        needed.filter_map(|record| self.hold(&record.id.to_string()).ok()).collect()
    }

    /// Removes the images that stacks have left behind. Returns their ids, and the digests of their unpacked layers.
    ///
    /// # Errors
    /// [`ImageError::Storage`].
    pub async fn retire(&self, peers: &dyn ImagePeers) -> Result<(Vec<Digest>, BTreeSet<Digest>), ImageError> {
        let asked = self.0.catalog.state();
        let asked_at = (self.0.clock)();
        let inner = self.0.clone();
        let candidates: Vec<_> = asked.images.values().filter(|s| is_of_stacks(&asked, &s.record, asked_at)).collect();
        let candidates = inner.pins.while_locked(|is_held| {
            candidates.iter().map(|stored| stored.record.id).filter(|id| !is_held(id)).collect::<Vec<_>>()
        });
        let named = if candidates.is_empty() { None } else { named_keys(&asked, peers).await };
        let Some(named) = named else { return Ok(Default::default()) };
        let retired = blocking(move || {
            inner.pins.while_locked(|is_held| {
                inner.catalog.update(|state| {
                    let mut ids = candidates;
                    let mut layers = BTreeSet::new();
                    ids.retain(|id| {
                        let record = state.images.get(id).map(|stored| &stored.record);
                        !is_held(id) && record.is_some_and(|record| is_left_behind(state, record, &named, asked_at))
                    });
                    state.names.retain(|_, id| !ids.contains(id));
                    for stored in ids.iter().filter_map(|id| state.images.remove(id)) {
                        layers.extend(stored.document.layers.iter().copied());
                    }
                    Ok((ids, layers))
                })
            })
        })
        .await?;
        if !retired.0.is_empty() {
            self.sweep().await?;
        }
        Ok(retired)
    }
}

/// The record after a use; `None` if that would say nothing new.
fn marked(state: &State, reference: &str, stack: Option<&str>, now: Timestamp) -> Option<ImageRecord> {
    let record = &state.find(reference).ok()?.record;
    let name = reference.split('@').next()?.parse::<Reference>().ok().filter(|name| !name.is_builtin())?;
    let mut used = record.cluster_use.clone().unwrap_or_default();
    let is_new =
        stack.is_some_and(|stack| used.stack_names.insert(name.to_string()) | used.stacks.insert(stack.into()));
    let is_stale =
        now.since(Timestamp(used.at)) >= GRACE / 2 || state.tagged.get(&name).is_some_and(|at| *at > used.at);
    used.at = now.0;
    (is_new || is_stale).then(|| ImageRecord { cluster_use: Some(used), ..record.clone() })
}

/// Those keys of the node's images and repositories that the cluster names; `None` if no manager says.
async fn named_keys(state: &State, peers: &dyn ImagePeers) -> Option<BTreeSet<String>> {
    let of_images = state.images.values().flat_map(|stored| keys(state, &stored.record));
    let of_stacks = state.images.values().flat_map(|stored| repositories(state, &stored.record));
    let all: Vec<_> = of_images.chain(of_stacks).collect::<BTreeSet<_>>().into_iter().collect();
    let mut named = BTreeSet::new();
    for part in all.chunks(KEYS_PER_REQUEST) {
        named.extend(peers.needed(part).await?);
    }
    Some(named)
}

/// Everything by which a spec may name the image.
fn keys<'a>(state: &'a State, record: &ImageRecord) -> impl Iterator<Item = String> + use<'a> {
    let digests = [Some(record.id), Some(record.manifest), record.index].into_iter().flatten();
    let name = |name: &Reference| name.digest().map_or_else(|| name.to_string(), |digest| digest.to_string());
    digests.map(|digest| digest.to_string()).chain(state.names_of(record.id).map(name))
}

/// The keys that are named while the stacks that have used the image use any image with the names of its tags.
fn repositories(state: &State, record: &ImageRecord) -> Vec<String> {
    let stacks = || record.cluster_use.iter().flat_map(|used| &used.stacks);
    let tags = state.names_of(record.id).filter(|name| name.digest().is_none());
    tags.flat_map(|tag| stacks().map(move |stack| repository_of_stack(stack, tag))).collect()
}

fn has_sent_files(state: &State, record: &ImageRecord) -> bool {
    state.images.get(&record.id).is_some_and(|stored| super::sent::is_sent(stored))
}

/// Whether stacks have used the image a while ago, and nobody has given it another tag, or its tag again.
fn is_of_stacks(state: &State, record: &ImageRecord, now: Timestamp) -> bool {
    if has_sent_files(state, record) {
        let is_untagged = state.names_of(record.id).all(|name| name.digest().is_some());
        return is_untagged && now.since(Timestamp(record.used_at)) >= UPLOAD_GRACE;
    }
    let Some(used) = record.cluster_use.as_ref().filter(|used| !used.stack_names.is_empty()) else { return false };
    let is_theirs = |tag: &Reference| {
        used.stack_names.contains(&tag.to_string()) && state.tagged.get(tag).is_none_or(|at| *at <= used.at)
    };
    now.since(Timestamp(used.at)) >= GRACE
        && state.names_of(record.id).filter(|name| name.digest().is_none()).all(is_theirs)
}

/// An image with a tag goes only when another of its repository has taken its place in the same stack. So the last
/// images of a removed stack stay, as after `docker compose down`: they may be the only copies.
fn is_left_behind(state: &State, record: &ImageRecord, named: &BTreeSet<String>, now: Timestamp) -> bool {
    is_of_stacks(state, record, now)
        && !keys(state, record).any(|key| named.contains(&key))
        && repositories(state, record).iter().all(|key| named.contains(key))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use skep_proto::model::image_transfer::OfferedImage;

    use super::super::fixture::{Sample, World, upload, world};
    use super::super::{CollectPolicy, Download, PeerImage};
    use super::*;

    /// Managers that name these keys; `None` if they do not answer.
    struct Managers(Option<Vec<String>>);

    #[async_trait::async_trait]
    impl ImagePeers for Managers {
        async fn find(&self, _: &str) -> Result<Option<PeerImage>, ImageError> {
            Ok(None)
        }
        fn open(&self, _: OfferedImage) -> Result<PeerImage, ImageError> {
            unreachable!("these tests fetch nothing")
        }
        async fn blob(&self, _: &str, _: &Digest, _: u64) -> Result<Download, ImageError> {
            unreachable!("these tests fetch nothing")
        }
        async fn needed(&self, keys: &[String]) -> Option<Vec<String>> {
            Some(self.0.as_ref()?.iter().filter(|key| keys.contains(key)).cloned().collect())
        }
    }

    /// Loads an image with this tag, which a stack may use.
    async fn release(world: &World, tag: &str, is_used: bool) -> String {
        let sample = Sample::new(tag, &[&[("release", tag)]]);
        world.images.load(upload(sample.docker_archive(&[tag]))).await.unwrap();
        world
            .images
            .mark_used(
                is_used.then(|| format!("{tag}@{}", sample.id())).into_iter().collect::<Vec<_>>(),
                Some("shop".into()),
            )
            .await
            .unwrap();
        sample.id()
    }

    fn tags(world: &World) -> BTreeSet<String> {
        world.images.list().into_iter().flat_map(|image| image.tags).collect()
    }

    #[tokio::test]
    async fn only_releases_that_their_stack_has_left_behind_are_removed() {
        let world = world().await;
        let old = release(&world, "app:1", true).await;
        let kept = release(&world, "app:2", true).await;
        for (tag, is_used) in [("app:own", false), ("app:3", true), ("app:4", true), ("removed:1", true)] {
            release(&world, tag, is_used).await;
        }
        let managers = Managers(Some(vec![kept, "shop docker.io/library/app".into()]));
        // Another stack has used this one, and was removed.
        let other = release(&world, "app:other", false).await;
        world.images.mark_used(vec![format!("app:other@{other}")], Some("blog".into())).await.unwrap();
        assert!(world.images.retire(&managers).await.unwrap().0.is_empty(), "an apply may be about to name them");
        world.now.fetch_add(3_600_000, Ordering::SeqCst);
        world.images.tag("app:3", "app:golden").await.unwrap();
        world.images.tag("app:4", "app:4").await.unwrap();
        let world = world.reopen().await;
        assert!(world.images.retire(&Managers(None)).await.unwrap().0.is_empty());
        assert_eq!(world.images.retire(&managers).await.unwrap().0, [old.parse().unwrap()]);
        let left = ["app:2", "app:3", "app:4", "app:golden", "app:other", "app:own", "removed:1"];
        assert_eq!(tags(&world).into_iter().collect::<Vec<_>>(), left);
    }

    #[tokio::test]
    async fn a_collection_keeps_what_the_managers_name_or_without_them_what_was_used() {
        let world = world().await;
        let kept = release(&world, "app:1", true).await;
        release(&world, "app:2", true).await;
        release(&world, "own:1", false).await;
        for (named, expected) in [(None, &["app:1", "app:2"][..]), (Some(vec![kept]), &["app:1"])] {
            let _needed = world.images.hold_needed(&Managers(named)).await;
            world.images.collect(CollectPolicy::Unused).await.unwrap();
            assert_eq!(tags(&world).into_iter().collect::<Vec<_>>(), expected);
        }
    }
}
