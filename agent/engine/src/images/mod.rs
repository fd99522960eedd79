//! Images of one node: pulls, loads, stores and removes them, and provides their layers to containers.
//!
//! Entry: [`Images`]. A pull or load writes blobs to the content store (`content`), unpacks layers into the layer store
//! (`layers`), and finally writes one record to the catalog (`catalog`), which makes the image exist. Content is used
//! only after its digest was verified, and every file under a final name is complete. Leases (`lease`) protect content
//! in use from the collector (`collect`).

pub(crate) mod archive;
mod assemble;
mod builtin;
mod catalog;
mod collect;
mod commit;
mod compress;
mod content;
mod document;
mod download;
mod error;
mod format;
mod import;
mod install;
mod instructions;
mod layers;
mod lease;
mod legacy;
mod load;
mod new_layer;
mod peers;
mod platform;
mod registry;
mod remove;
mod resolve;
mod retire;
mod save;
mod sent;

use std::path::PathBuf;
use std::sync::Arc;

use skep_io::task::boxed;
pub use skep_proto::model::Clock;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::engine::Image;
use skep_proto::model::image_transfer::FoundRepository;
use tokio::sync::Semaphore;

pub use assemble::{Draft, Hold, ImageLayer};
pub use catalog::CATALOG;
pub use collect::{CollectPolicy, Collected};
pub use commit::{LayerWriter, NewCommit};
pub use download::{RemoteArchive, download};
pub use error::{ImageError, StorageError};
pub use import::Import;
pub use instructions::apply_changes;
pub use peers::parts::PartSet;
pub use peers::{ImagePeers, Origin, PeerImage, PeerNode, SharedImage};
pub use platform::Platform;
pub use registry::{Distribution, LayerSource, Mirror, PullStream, PushStream};
pub use remove::ImageUse;
pub use resolve::{ImageRef, PullPolicy};
pub use save::Download;
pub use sent::{SentImage, SentLayers};
pub use skep_archive::{ArchiveError, Limits};
pub use skep_proto::digest::{Digest, DigestError};
pub use skep_proto::reference::{Reference, ReferenceError};

use catalog::Catalog;
use content::ContentStore;
use error::blocking;
use layers::LayerStore;
use lease::{KeyLocks, Pins};
use registry::Registries;

#[derive(Debug, Clone)]
pub struct ImagesConfig {
    /// The daemon's root directory, for `content/` and `layers/`.
    pub root: PathBuf,
    /// Registries (`HOST[:PORT]`) that may be used without verified TLS. Loopback addresses always may.
    pub insecure_registries: Vec<String>,
    /// Registries that are asked for images of Docker Hub first, in this order.
    pub mirrors: Vec<Mirror>,
    /// Has a folder for each registry, named `HOST[:PORT]`, with its authorities and a client certificate.
    pub certificates: PathBuf,
    /// The static shim, from which the built-in image `skep/whoami` is built; `None` for no such image.
    pub whoami: Option<PathBuf>,
    /// Limit on parallel downloads of blobs.
    pub downloads: usize,
    /// Limit on parallel uploads of blobs.
    pub uploads: usize,
    /// Limit on parallel unpacking of layers.
    pub unpacks: usize,
    /// Limit on what other nodes are sent, in bytes a second.
    pub sharing_rate: Option<u64>,
    /// Limits on layers and archives, against malicious ones.
    pub limits: Limits,
}

impl ImagesConfig {
    /// Docker's defaults of 3 parallel downloads and 5 uploads, and one unpack for each processor.
    pub fn new(root: PathBuf) -> Self {
        Self {
            root,
            insecure_registries: Vec::new(),
            mirrors: Vec::new(),
            certificates: "/etc/docker/certs.d".into(),
            whoami: None,
            downloads: 3,
            uploads: 5,
            unpacks: std::thread::available_parallelism().map_or(2, usize::from),
            sharing_rate: None,
            limits: Limits::default(),
        }
    }
}

/// The images of this node. Cheap to clone.
#[derive(Clone)]
pub struct Images(Arc<Inner>);

struct Inner {
    content: ContentStore,
    layers: LayerStore,
    catalog: Catalog,
    pins: Arc<Pins>,
    /// Held while a blob is downloaded, so that parallel pulls download it once.
    downloading: KeyLocks<Digest>,
    /// Held while a layer is unpacked, so that parallel pulls unpack it once.
    unpacking: KeyLocks<Digest>,
    download_slots: Semaphore,
    upload_slots: Semaphore,
    unpack_slots: Arc<Semaphore>,
    registries: Registries,
    sharing: peers::Sharing,
    limits: Limits,
    clock: Clock,
    /// The program of the built-in image.
    whoami: Option<PathBuf>,
}

impl Images {
    /// Opens the stores in `config.root`, and builds the built-in image if its program has changed.
    ///
    /// # Errors
    /// [`ImageError::Storage`] when the stores cannot be read or written.
    #[boxed]
    pub async fn open(config: ImagesConfig, clock: Clock) -> Result<Self, ImageError> {
        let root = config.root.clone();
        let limits = config.limits;
        let (content, layers, catalog) = blocking(move || {
            let content = ContentStore::open(&root.join("content"))?;
            let layers = LayerStore::open(&root.join("layers"), limits)?;
            let catalog = Catalog::open(&root.join(CATALOG), !content.blobs()?.is_empty())?;
            Ok::<_, ImageError>((content, layers, catalog))
        })
        .await?;
        let images = Self(Arc::new(Inner {
            content,
            layers,
            catalog,
            pins: Arc::default(),
            downloading: KeyLocks::default(),
            unpacking: KeyLocks::default(),
            download_slots: Semaphore::new(config.downloads.max(1)),
            upload_slots: Semaphore::new(config.uploads.max(1)),
            unpack_slots: Arc::new(Semaphore::new(config.unpacks.max(1))),
            registries: Registries::new(config.insecure_registries, config.mirrors, config.certificates),
            sharing: peers::Sharing::new(config.sharing_rate),
            limits,
            clock,
            whoami: config.whoami.clone(),
        }));
        if let Some(program) = config.whoami {
            images.ensure_builtin(program).await?;
        }
        Ok(images)
    }

    /// All images, newest first, from memory.
    pub fn list(&self) -> Vec<Image> {
        let state = self.0.catalog.state();
        let mut images: Vec<Image> =
            state.images.values().filter(|stored| !stored.record.removed).map(|stored| state.show(stored)).collect();
        // By time, not by text: fractions and offsets differ.
        images.sort_by_cached_key(|image| {
            (std::cmp::Reverse(image.created.parse::<jiff::Timestamp>().ok()), image.id.clone())
        });
        images
    }

    /// Finds an image by reference, id or unique id prefix, in memory.
    ///
    /// # Errors
    /// [`ImageError::NotFound`] or [`ImageError::AmbiguousId`].
    pub fn get(&self, reference: &str) -> Result<Image, ImageError> {
        let state = self.0.catalog.state();
        let stored = state.find(reference)?;
        Ok(state.show(stored))
    }

    /// The image's original configuration, and the size in bytes of each layer, lowest first.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn inspect_build(&self, reference: &str) -> Result<(String, Vec<u64>), ImageError> {
        let state = self.0.catalog.state();
        let stored = state.find(reference)?;
        let size = |layer| self.0.layers.meta(layer).map_or(0, |meta| meta.size);
        Ok((stored.record.document.clone(), stored.document.layers.iter().map(size).collect()))
    }

    /// The directories of the image's unpacked layers, lowest first.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn folders(&self, reference: &str) -> Result<Vec<PathBuf>, ImageError> {
        let state = self.0.catalog.state();
        Ok(state.find(reference)?.document.layers.iter().map(|layer| self.0.layers.path(layer)).collect())
    }

    /// Adds the name `name` to the image `source`; another image may lose it.
    ///
    /// # Errors
    /// [`ImageError::NotFound`], [`ImageError::InvalidReference`], [`ImageError::Invalid`] for a name with a digest.
    pub async fn tag(&self, source: &str, name: &str) -> Result<(), ImageError> {
        let reference = new_tag(name)?;
        let inner = self.0.clone();
        let source = source.to_owned();
        let now = (self.0.clock)().0;
        blocking(move || {
            inner.catalog.update(|state| {
                let id = state.find(&source)?.record.id;
                state.set_name(reference, id, Some(now));
                Ok(())
            })
        })
        .await
    }

    /// Checks credentials with a registry; returns Docker's status line, `Login Succeeded`.
    ///
    /// # Errors
    /// [`ImageError::Unauthorized`] for wrong credentials, [`ImageError::Registry`] if the registry cannot be reached.
    pub async fn login(
        &self,
        server: &str,
        username: &str,
        password: &str,
        user_agent: &str,
    ) -> Result<String, ImageError> {
        self.0.registries.login(server, username, password, user_agent).await
    }

    /// Repositories whose names match `term`, on Docker Hub or in the registry that it begins with.
    ///
    /// # Errors
    /// [`ImageError::Invalid`], [`ImageError::Unauthorized`], [`ImageError::Registry`].
    pub async fn search(
        &self,
        term: &str,
        limit: usize,
        auth: Option<&RegistryAuth>,
    ) -> Result<Vec<FoundRepository>, ImageError> {
        self.0.registries.search(term, limit, auth).await
    }
}

/// Reads a name that an image is to get.
fn new_tag(name: &str) -> Result<Reference, ImageError> {
    let reference: Reference = name.parse()?;
    if reference.digest().is_some() {
        return Err(ImageError::Invalid("refusing to create a tag with a digest reference".into()));
    }
    refuse_ambiguous(&reference)?;
    Ok(reference)
}

/// `sha256:abc` would hide the image whose id begins so.
fn refuse_ambiguous(name: &Reference) -> Result<(), ImageError> {
    match name.familiar_name() == "sha256" {
        true => Err(ImageError::Invalid("refusing to create an ambiguous tag using digest algorithm as name".into())),
        false => Ok(()),
    }
}

impl std::fmt::Debug for Images {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Images").field("content", &self.0.content).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;
