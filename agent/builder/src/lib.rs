//! Builds images on this node.
//!
//! [`NodeBuilder`] implements [`Builder`]. A build reads its Dockerfile, then builds the stages that the target needs
//! (`stage.rs`), side by side where they do not wait for each other. Each instruction changes the configuration
//! (`state.rs`), adds files (`copy.rs`) or runs a command (`command.rs`) in a container of the same runner that tasks
//! and plain containers have. Results of steps are kept in the cache of [`files`].
//!
//! The key of a step is made of the value that describes it (`RunStep`, `CopyStep`), and the step is executed from that
//! value alone: see `Fingerprint::of`.
//!
//! A build is one future: dropping it ends its containers and removes its files.

mod base;
mod cache_mount;
mod checks;
mod command;
mod container;
mod context;
mod copy;
mod copy_work;
mod describe;
mod errors;
pub mod files;
mod host;
mod kept_context;
mod mounts;
mod named_cache;
mod platforms;
mod remote_cache;
mod report;
mod repository;
mod result;
mod stage;
mod state;
mod step;
mod variables;
mod web;
mod work_dir;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use crate::files::{Cache, CacheEntry, KnownFiles, Prune};
use async_trait::async_trait;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use skep_backend::build::{
    BuildError, BuildErrorKind, BuildEvents, BuildRequest, Builder, Built, CacheRecord, ClientFiles, ContextKey,
    Description, PruneCache, Question, StoredImage,
};
use skep_backend::image_transfer::Archive;
use skep_engine::images::{Clock, Images};
use skep_io::thread::blocking;
use skep_proto::model::image_transfer::{ImageFormat, PushProgress, PushTarget};
use skep_runner::{KeyLocks, Runner};

pub use self::host::BuildHost;

/// What builds of this node share. Cheap to clone.
#[derive(Clone)]
pub struct Builds(Arc<Inner>);

struct Inner {
    /// `build/` in the daemon's root.
    root: PathBuf,
    cache: Cache,
    clock: Clock,
    known: Arc<KnownFiles>,
    /// By the key of a step: two builds that need the same result make it once.
    steps: KeyLocks<String>,
    /// By the id of a cache mount that one build at a time may use.
    mounts: KeyLocks<String>,
}

impl Builds {
    /// Opens the cache, and removes what builds of an earlier daemon left in their directories. Blocks.
    ///
    /// # Errors
    /// When the directories cannot be used.
    pub fn open(root: PathBuf, images: Images, clock: Clock) -> io::Result<Self> {
        let cache = Cache::open(root.clone(), images, clock.clone())?;
        work_dir::clean(&root)?;
        let known = Arc::default();
        let steps = KeyLocks::default();
        let mounts = KeyLocks::default();
        let inner = Inner { root, cache, clock, known, steps, mounts };
        Ok(Self(Arc::new(inner)))
    }

    /// Removes the records of these unpacked layers, unless an image has them. Blocks.
    ///
    /// # Errors
    /// When a file cannot be removed.
    pub fn forget_layers(&self, layers: &std::collections::BTreeSet<skep_proto::digest::Digest>) -> io::Result<()> {
        let entries = self.0.cache.list().into_iter().map(|listed| listed.entry);
        let of_layers = entries.filter(|entry| entry.layer.as_ref().is_some_and(|own| layers.contains(&own.diff_id)));
        let ids: Vec<_> = of_layers.map(|entry| entry.id).collect();
        if ids.is_empty() { Ok(()) } else { self.0.cache.prune(&Prune { ids, ..Prune::default() }).map(drop) }
    }
}

/// Builds images on this node.
#[derive(Clone)]
pub struct NodeBuilder {
    runner: Runner,
    host: Arc<dyn BuildHost>,
    builds: Builds,
}

impl NodeBuilder {
    pub fn new(runner: Runner, host: Arc<dyn BuildHost>, builds: Builds) -> Self {
        Self { runner, host, builds }
    }

    /// Removes containers of steps that an earlier daemon left.
    pub async fn remove_left_containers(&self) {
        for id in container::left(&self.builds.0.root) {
            container::remove(self, id).await;
        }
    }

    fn images(&self) -> &Images {
        &self.runner.images
    }

    fn cache(&self) -> &Cache {
        &self.builds.0.cache
    }

    /// Keeps the cache below its limits. A failure is logged: the build itself has succeeded.
    async fn collect(&self) {
        let cache = self.cache().clone();
        match blocking(move || cache.collect().map_err(|error| errors::io("collecting the build cache", &error))).await
        {
            Ok(removed) if removed.is_empty() => {}
            Ok(_) => drop(self.images().free_unused().await),
            Err(error) => tracing::warn!(%error, "cannot collect the build cache"),
        }
    }
}

#[async_trait]
impl Builder for NodeBuilder {
    async fn build(&self, request: BuildRequest, events: BuildEvents) -> Result<Built, BuildError> {
        let built = stage::build(self, request, events).await;
        self.collect().await;
        built
    }

    async fn describe(&self, request: BuildRequest, question: Question) -> Result<Description, BuildError> {
        describe::describe(self, request, question).await
    }

    async fn receive_context(&self, archive: Archive) -> Result<Arc<dyn ClientFiles>, BuildError> {
        context::receive(&self.builds.0.root, archive).await
    }

    async fn keep_context(&self, archive: Archive, key: &ContextKey) -> Result<Arc<dyn ClientFiles>, BuildError> {
        context::keep(&self.builds.0.root, self.cache(), archive, key).await
    }

    async fn kept_context(&self, key: &ContextKey) -> Result<Option<Arc<dyn ClientFiles>>, BuildError> {
        context::kept(&self.builds.0.root, self.cache(), key).await
    }

    async fn store_image(
        &self,
        built: &Built,
        names: &[String],
        format: &ImageFormat,
    ) -> Result<StoredImage, BuildError> {
        result::store(self, built, names, format).await
    }

    async fn read_files(&self, built: &Built) -> Result<Archive, BuildError> {
        result::read_files(self, built).await
    }

    async fn save_image(&self, built: &[Built], names: &[String], format: &ImageFormat) -> Result<Archive, BuildError> {
        let archive = self.images().save_drafts(result::drafts(built)?, names, format).await.map_err(errors::image)?;
        Ok(keeping(built, archive))
    }

    async fn push_image(
        &self,
        built: &[Built],
        target: PushTarget,
        format: &ImageFormat,
    ) -> Result<BoxStream<'static, Result<PushProgress, BuildError>>, BuildError> {
        let pushed = self.images().push_drafts(result::drafts(built)?, &target, format).map_err(errors::image)?;
        Ok(keeping(built, pushed.map_err(errors::image).boxed()))
    }

    fn cache_image(&self, built: &[Built], every_stage: bool) -> Result<Built, BuildError> {
        remote_cache::image(built, every_stage)
    }

    fn platforms(&self) -> Vec<String> {
        platforms::runnable().iter().map(ToString::to_string).collect()
    }

    async fn host_gateway(&self) -> Option<IpAddr> {
        self.host.gateway().await
    }

    async fn cache(&self) -> Result<Vec<CacheRecord>, BuildError> {
        let cache = self.builds.0.cache.clone();
        let listed = blocking(move || Ok::<_, BuildError>(cache.list())).await?;
        Ok(listed
            .into_iter()
            .filter(|listed| listed.entry.has_content())
            .map(|listed| show(listed.entry, listed.in_use, listed.is_shared))
            .collect())
    }

    async fn prune_cache(&self, options: PruneCache) -> Result<Vec<CacheRecord>, BuildError> {
        let PruneCache { all, unused_for, keep, max_used, min_free, filters } = options;
        let mut prune = Prune { all, unused_for, keep, max_used, min_free, ..Prune::default() };
        for (key, values) in filters {
            match key.as_str() {
                "id" => prune.ids = values,
                "type" => prune.kinds = values,
                // `docker system prune` passes them on, and Docker ignores them: no entry has a label.
                "label" | "label!" => {}
                // These filters match the default.
                "inuse" | "private" if values.iter().all(|value| matches!(value.as_str(), "false" | "0")) => {}
                other => {
                    let text = format!("invalid filter '{other}': use id, type or until");
                    return Err(BuildError::new(BuildErrorKind::Invalid, text));
                }
            }
        }
        let cache = self.builds.0.cache.clone();
        let failed = |error| errors::io("pruning the build cache", &error);
        let removed = blocking(move || cache.prune(&prune).map_err(failed)).await?;
        self.images().free_unused().await.map_err(errors::image)?;
        Ok(removed.into_iter().filter(CacheEntry::has_content).map(|entry| show(entry, false, false)).collect())
    }
}

/// A stream that keeps the layers of results until it is dropped.
fn keeping<T: 'static>(built: &[Built], stream: BoxStream<'static, T>) -> BoxStream<'static, T> {
    let built = built.to_vec();
    stream
        .inspect(move |_| {
            let _kept = &built;
        })
        .boxed()
}

fn show(entry: CacheEntry, in_use: bool, shared: bool) -> CacheRecord {
    CacheRecord {
        id: entry.id,
        parents: if entry.parent.is_empty() { Vec::new() } else { vec![entry.parent] },
        kind: match entry.kind.as_str() {
            "exec.cachemount" => "exec.cachemount",
            "source.local" => "source.local",
            _ => "regular",
        },
        description: entry.description,
        in_use,
        shared,
        size: entry.size,
        created: entry.created,
        last_used: Some(entry.last_used),
        uses: entry.uses,
    }
}
