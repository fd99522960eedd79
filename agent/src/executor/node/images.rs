//! Images of tasks: when a registry is asked again, and when unused ones are removed.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, WeakShared};
use parking_lot::Mutex;
use skep_engine::images::{CollectPolicy, ImagePeers, ImageRef, Images, PullPolicy, SentImage};
use skep_io::task::boxed;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::pod::Pull;
use skep_proto::model::transfer::TaskImage;
use tokio::time::Instant;
use tracing::{info, warn};

use super::NodeExecutor;
use crate::executor::{ExecutorError, TaskUnit};
use skep_runner::RunError;

/// How long a registry's answer on a tag is valid, so that a hundred replicas ask once. Docker's agents ask for each.
const TAG_VALID_FOR: Duration = Duration::from_secs(60);
/// Unused images are removed when more than this share of the disk is used, as the kubelet does.
const FULL: f64 = 0.85;
/// Only images that were not used for this time are removed.
const UNUSED_FOR: Duration = Duration::from_secs(3600);

/// When a registry was last asked about each tag.
#[derive(Default)]
pub(super) struct TagChecks(Mutex<HashMap<String, Instant>>);

impl TagChecks {
    /// A tag may have moved since it was pulled; a digest cannot.
    fn policy(&self, image: &str) -> PullPolicy {
        if image.contains('@') {
            return PullPolicy::IfNotPresent;
        }
        let now = Instant::now();
        let mut checks = self.0.lock();
        checks.retain(|_, at| now.duration_since(*at) < TAG_VALID_FOR);
        if checks.contains_key(image) {
            return PullPolicy::IfNotPresent;
        }
        checks.insert(image.to_owned(), now);
        PullPolicy::Always
    }
}

/// Images on their way. All tasks of a service that start together on this node wait for the same one.
#[derive(Default)]
pub(super) struct Fetches(Mutex<HashMap<String, WeakShared<BoxFuture<'static, ()>>>>);

impl Fetches {
    async fn join(&self, image: &str, fetch: impl FnOnce() -> BoxFuture<'static, ()>) {
        let running = {
            let mut fetches = self.0.lock();
            fetches.retain(|_, fetch| fetch.upgrade().is_some_and(|fetch| fetch.peek().is_none()));
            let known = fetches.get(image).and_then(WeakShared::upgrade);
            known.unwrap_or_else(|| {
                let new = fetch().shared();
                fetches.extend(new.downgrade().map(|fetch| (image.to_owned(), fetch)));
                new
            })
        };
        running.await;
    }
}

/// Whether another node provided the image.
async fn fetch_from_peers(images: &Images, peers: &dyn ImagePeers, image: &str) -> bool {
    images.fetch_from_peers(peers, image).await.unwrap_or_else(|error| {
        warn!(image, error = %skep_proto::chain(&error), "other nodes do not provide the image; asking its registry");
        false
    })
}

impl NodeExecutor {
    #[boxed]
    pub(super) async fn resolve_image(&self, image: TaskImage) -> Result<ImageRef, ExecutorError> {
        let TaskImage { reference, auth, pull } = image;
        let policy = match pull {
            Some(Pull::Never) => PullPolicy::Never,
            Some(Pull::IfNotPresent) => PullPolicy::IfNotPresent,
            Some(Pull::Always) | None => self.tag_checks.policy(&reference),
        };
        let images = &self.runner.images;
        let auth = auth.as_ref();
        let failed = |error| super::errors::of_pull(&reference, &error);
        if policy == PullPolicy::Never {
            return images.resolve(&reference, policy, auth).await.map_err(failed);
        }
        // A digest stands for the same content everywhere, and other nodes are nearer than a registry.
        if reference.contains('@') {
            if images.get(&reference).is_err() {
                self.fetches.join(&reference, || self.fetch(&reference, auth.cloned())).await;
            }
            return images.resolve(&reference, policy, auth).await.map_err(failed);
        }
        match images.resolve(&reference, policy, auth).await {
            Ok(image) => Ok(image),
            Err(_) if fetch_from_peers(images, &*self.peers, &reference).await => {
                images.resolve(&reference, PullPolicy::IfNotPresent, auth).await.map_err(failed)
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// An image with files that an apply has sent. Only nodes have it, and no registry learns its name.
    pub(super) async fn sent_image(&self, reference: &str) -> Option<SentImage> {
        if self.runner.images.sent(reference).is_err() {
            let images = self.runner.images.clone();
            let peers = self.peers.clone();
            let image = reference.to_owned();
            let fetch = async move {
                if let Err(error) = images.fetch_from_peers(&*peers, &image).await {
                    warn!(image, error = %skep_proto::chain(&error), "other nodes do not provide sent files");
                }
            };
            self.fetches.join(reference, || fetch.boxed()).await;
        }
        self.runner.images.sent(reference).ok()
    }

    /// Gets an image from other nodes, or else from its registry. The caller sees whether it is there, and why not.
    fn fetch(&self, image: &str, auth: Option<RegistryAuth>) -> BoxFuture<'static, ()> {
        let images = self.runner.images.clone();
        let peers = self.peers.clone();
        let image = image.to_owned();
        let fetch = async move {
            if !fetch_from_peers(&images, &*peers, &image).await
                && let Err(error) = images.resolve(&image, PullPolicy::IfNotPresent, auth.as_ref()).await
            {
                warn!(image, error = %skep_proto::chain(&error), "the registry does not provide the image");
            }
        };
        fetch.boxed()
    }

    pub(super) async fn mark_images(&self, unit: &TaskUnit) {
        let references = unit.spec.task.images().map(str::to_owned).collect();
        let stack = unit.spec.service_labels.get(skep_proto::labels::STACK_LABEL).cloned();
        if let Err(error) = self.runner.images.mark_used(references, stack).await {
            warn!(error = %skep_proto::chain(&error), "cannot record the use of a task's images");
        }
    }

    /// Removes unused images when the disk is nearly full.
    pub(super) async fn collect_images(&self) -> Result<(), ExecutorError> {
        let root = self.root.clone();
        let used = skep_io::task::spawn_blocking(move || used_share(&root))
            .await
            .map_err(|_| RunError::Stopping)?
            .map_err(|error| ExecutorError::temporary(format!("cannot see how full the disk is: {error}")))?;
        if used < FULL {
            return Ok(());
        }
        warn!(used_percent = (used * 100.0).round(), "the disk is nearly full; unused images are removed");
        let _needed = self.runner.images.hold_needed(&*self.peers).await;
        let collected =
            self.runner.images.collect(CollectPolicy::UnusedFor(UNUSED_FOR)).await.map_err(RunError::from)?;
        info!(images = collected.deleted.len(), bytes = collected.reclaimed, "unused images were removed");
        Ok(())
    }
}

/// The used share of the disk under `root`. Blocks that the file system reserves for root count neither as used nor as
/// free, as in df(1).
fn used_share(root: &Path) -> std::io::Result<f64> {
    let disk = rustix::fs::statvfs(root)?;
    let used = disk.f_blocks.saturating_sub(disk.f_bfree);
    let usable = used.saturating_add(disk.f_bavail).max(1);
    #[expect(clippy::cast_precision_loss, reason = "a share, not a count")]
    Ok(used as f64 / usable as f64)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn tasks_that_start_together_fetch_their_image_once() {
        let fetches = Fetches::default();
        let count = Arc::new(AtomicUsize::new(0));
        let arrived = Arc::new(tokio::sync::Notify::new());
        let join = || {
            let count = count.clone();
            let arrived = arrived.clone();
            let fetch = async move {
                arrived.notified().await;
                count.fetch_add(1, Ordering::SeqCst);
            };
            fetches.join("web@sha256:1", || fetch.boxed())
        };
        let arrive = async { arrived.notify_one() };
        tokio::join!(join(), join(), join(), arrive);
        assert_eq!(count.load(Ordering::SeqCst), 1);
        // It may have failed.
        tokio::join!(join(), async { arrived.notify_one() });
        assert_eq!(count.load(Ordering::SeqCst), 2);
    }
}
