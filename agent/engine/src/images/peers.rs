//! Images from other nodes of the cluster, and for them.
//!
//! A manager finds the nodes that have an image. Its content then comes from all of them at once (`swarm.rs`), and from
//! those that are fetching it as well, in parts of 2 MiB. Where the nodes do not reach each other, a manager forwards it.

mod arriving;
mod beginning;
mod choose;
mod documents;
mod folder;
pub mod parts;
mod sharing;
mod swarm;

use std::io::{Seek, SeekFrom};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use skep_proto::digest::Digest;
use skep_proto::model::image_transfer::OfferedImage;
use skep_proto::reference::Reference;
use tokio::sync::mpsc;
use tokio_util::io::ReaderStream;

use super::Images;
use super::content::MAX_DOCUMENT;
use super::document::{Descriptor, Document, ImageDocument, Manifest};
use super::error::{ImageError, blocking};
use super::install::PendingImage;
use super::lease::Lease;
use super::platform::Platform;
use super::registry::{check_sizes, names_of, write_chunks};
use super::save::Download;

pub(super) use self::arriving::keep_beginning;
pub(super) use self::beginning::BlobBeginning;
pub use self::documents::{Origin, SharedImage};
pub(super) use self::documents::{PulledDocuments, is_local};
use self::parts::{PART, PartSet};
pub(super) use self::sharing::Sharing;
use self::swarm::Progress;

/// How often managers are asked for nodes with the image. After the first failure they may find others.
const ROUNDS: usize = 2;
/// Attempts for a blob without progress. Each may get it from another node.
const ATTEMPTS: u32 = 5;
/// Pause after a failed attempt.
const PAUSE: Duration = Duration::from_millis(200);
/// Parts of a blob between the connection and the disk.
const QUEUE: usize = 16;
/// Size of reads, in bytes.
const READ_SIZE: usize = 256 << 10;
/// Nodes that are asked for a document at the same time; the first answer counts.
const DOCUMENT_NODES: usize = 4;
/// How long they may take. Then a manager is asked.
const DOCUMENT_TIME: Duration = Duration::from_secs(5);

/// Images of other nodes. The content is verified here.
#[async_trait]
pub trait ImagePeers: Send + Sync + 'static {
    /// The documents of an image that some node has; `None` if none has it.
    async fn find(&self, reference: &str) -> Result<Option<PeerImage>, ImageError>;
    /// The same for an image that a manager has offered.
    fn open(&self, offered: OfferedImage) -> Result<PeerImage, ImageError>;
    /// A blob of that image from `offset` on, which a manager forwards.
    async fn blob(&self, reference: &str, digest: &Digest, offset: u64) -> Result<Download, ImageError>;
    /// Those of these digests, tags and repositories that services or kept revisions name; `None` if no manager says.
    async fn needed(&self, _keys: &[String]) -> Option<Vec<String>> {
        None
    }
}

/// Another node that sends content directly.
#[async_trait]
pub trait PeerNode: Send + Sync + 'static {
    /// For the log.
    fn name(&self) -> String;
    /// Which of the blob's `count` parts the node has now.
    async fn parts(&self, digest: &Digest, count: usize) -> Result<PartSet, ImageError>;
    async fn part(&self, digest: &Digest, part: usize) -> Result<Bytes, ImageError>;
}

#[derive(Clone, Default)]
pub struct PeerImage {
    pub manifest: Vec<u8>,
    /// The index from which the manifest was chosen.
    pub index: Option<Digest>,
    /// Permits other nodes to read what this one has of the image.
    pub ticket: String,
    /// Nodes that have the image, then nodes that fetch it as well.
    pub nodes: Vec<Arc<dyn PeerNode>>,
}

impl Images {
    /// Reads a blob from `offset` on.
    ///
    /// # Errors
    /// [`ImageError::NotFound`].
    pub async fn read_blob(&self, digest: &str, offset: u64) -> Result<Download, ImageError> {
        let digest: Digest = digest.parse().map_err(|_| ImageError::Invalid(format!("{digest:?} is no digest")))?;
        let lease = self.0.pins.lease();
        lease.hold(digest);
        if self.0.content.size(&digest).is_none() {
            return Err(ImageError::NotFound(digest.to_string()));
        }
        let inner = self.0.clone();
        let file = blocking(move || {
            let mut file = inner.content.open_blob(&digest)?;
            file.seek(SeekFrom::Start(offset)).map_err(|e| ImageError::io("seek", &inner.content.path(&digest), e))?;
            Ok::<_, ImageError>(file)
        })
        .await?;
        let parts = ReaderStream::with_capacity(tokio::fs::File::from_std(file), READ_SIZE);
        let inner = self.0.clone();
        let parts = parts.then(move |part| {
            let inner = inner.clone();
            async move {
                inner.sharing.wait_for_line(part.as_ref().map_or(0, |bytes: &Bytes| bytes.len() as u64)).await;
                part
            }
        });
        // The blob stays while it is read.
        Ok(parts.map(move |part| (part, &lease).0).boxed())
    }

    /// Fetches an image from other nodes; false if none has it. What is here already is not fetched again.
    ///
    /// # Errors
    /// When the content is not what its digest says, or every attempt fails.
    pub async fn fetch_from_peers(&self, peers: &dyn ImagePeers, reference: &str) -> Result<bool, ImageError> {
        let parsed: Reference = reference.parse()?;
        if parsed.is_builtin() {
            return Ok(false);
        }
        for round in 1.. {
            let Some(found) = peers.find(reference).await? else { return Ok(false) };
            match self.fetch_found(peers, reference, &parsed, found).await {
                Err(error) if round < ROUNDS => {
                    tracing::info!(image = reference, %error, "other nodes do not send all of the image; looking again");
                }
                result => {
                    result?;
                    break;
                }
            }
        }
        tracing::info!(image = reference, "other nodes provided the image");
        Ok(true)
    }

    /// Fetches an image that a manager has offered.
    ///
    /// # Errors
    /// As [`Self::fetch_from_peers`].
    pub async fn fetch_offered(
        &self,
        peers: &dyn ImagePeers,
        reference: &str,
        offered: OfferedImage,
    ) -> Result<(), ImageError> {
        let found = peers.open(offered)?;
        self.fetch_found(peers, reference, &reference.parse()?, found).await
    }

    async fn fetch_found(
        &self,
        peers: &dyn ImagePeers,
        reference: &str,
        parsed: &Reference,
        found: PeerImage,
    ) -> Result<(), ImageError> {
        let lease = Arc::new(self.0.pins.lease());
        let digest = Digest::of(&found.manifest);
        if !found.ticket.is_empty() {
            self.0.sharing.admit(&found.ticket, &found.manifest, found.index)?;
        }
        let mut source = Source { peers, reference, nodes: &found.nodes, progress: Progress::new() };
        let index = match parsed.digest() {
            Some(wanted) if wanted != digest => Some(self.peer_index(&source, wanted, digest, &lease).await?),
            Some(_) | None => None,
        };
        let Document::Manifest(manifest) = Document::parse(&found.manifest)? else {
            return Err(ImageError::Malformed("another node sent an index in place of a manifest".into()));
        };
        check_sizes(&manifest, &self.0.limits)?;
        let config = match source.direct_document(&manifest.config.digest).await {
            Some(config) => config,
            None => {
                // They are as unreachable for layers.
                source.nodes = &[];
                source.forwarded_document(&manifest.config.digest).await?
            }
        };
        // Nodes may have different parts of an image for several platforms.
        let has = ImageDocument::parse(&config)?.platform;
        let wanted = Platform::host();
        if index.is_some() && !has.runs_on(&wanted) {
            return Err(ImageError::NoManifest(format!("other nodes have {reference} for {has}, not for {wanted}")));
        }
        let inner = self.0.clone();
        let held = lease.clone();
        let documents = [found.manifest, config.clone()];
        blocking(move || documents.iter().try_for_each(|bytes| inner.content.put(bytes, &held).map(drop))).await?;
        self.peer_layers(&source, &manifest, &config, &lease).await?;
        let document = String::from_utf8(config)
            .map_err(|_| ImageError::Malformed("malformed image configuration: not UTF-8".into()))?;
        let blobs = manifest.layers.iter().map(|layer| layer.digest).collect();
        let pending = PendingImage { id: manifest.config.digest, manifest: digest, index, blobs, document };
        self.install_named(&lease, pending, names_of(parsed, index.unwrap_or(digest)), None).await.map(drop)
    }

    /// Fetches the index with the digest `wanted`, which must list the manifest.
    async fn peer_index(
        &self,
        source: &Source<'_>,
        wanted: Digest,
        manifest: Digest,
        lease: &Arc<Lease>,
    ) -> Result<Digest, ImageError> {
        let bytes = match source.direct_document(&wanted).await {
            Some(bytes) => bytes,
            None => source.forwarded_document(&wanted).await?,
        };
        match Document::parse(&bytes)? {
            Document::Index(index) if index.manifests.iter().any(|entry| entry.digest == manifest) => {
                let inner = self.0.clone();
                let held = lease.clone();
                blocking(move || inner.content.put(&bytes, &held)).await
            }
            Document::Index(_) | Document::Manifest(_) => {
                Err(ImageError::WrongDigest { expected: wanted, found: manifest })
            }
        }
    }

    async fn peer_layers(
        &self,
        source: &Source<'_>,
        manifest: &Manifest,
        config: &[u8],
        lease: &Arc<Lease>,
    ) -> Result<(), ImageError> {
        // `install` compares their number with that of the blobs.
        let diff_ids = ImageDocument::parse(config)?.layers;
        let fetches = manifest.layers.iter().zip(diff_ids).map(|(layer, diff_id)| async move {
            lease.hold(layer.digest);
            self.peer_blob(source, layer).await?;
            // While others are still on their way.
            self.unpack(lease, diff_id, layer.digest, None).await
        });
        futures_util::future::try_join_all(fetches).await.map(drop)
    }

    /// Downloads a blob, and continues after an interruption where it was.
    async fn peer_blob(&self, source: &Source<'_>, blob: &Descriptor) -> Result<(), ImageError> {
        let _lock = self.0.downloading.lock(blob.digest).await;
        if self.0.content.size(&blob.digest) == Some(blob.size) {
            return Ok(());
        }
        let _slot = self.0.download_slots.acquire().await.expect("the semaphore is never closed");
        if !source.nodes.is_empty() {
            match self.fetch_parts(source.nodes, blob, &source.progress).await {
                Ok(true) => return Ok(()),
                Ok(false) => tracing::debug!(digest = %blob.digest, "a manager is asked for the rest of a layer"),
                // A node has damaged content. A manager reads from one node at a time.
                Err(error @ ImageError::WrongDigest { .. }) => tracing::warn!(%error, "fetching a layer again"),
                Err(error) => return Err(error),
            }
        }
        let mut failures = 0;
        loop {
            let inner = self.0.clone();
            let digest = blob.digest;
            let mut partial = blocking(move || inner.content.resume(digest)).await?;
            if partial.len() > blob.size {
                partial.restart()?;
            }
            let before = partial.len();
            if before == blob.size {
                return blocking(move || partial.commit()).await;
            }
            let (parts, queue) = mpsc::channel(QUEUE);
            let receiving = async move {
                let mut received = source.peers.blob(source.reference, &digest, before).await?;
                while let Some(part) = received.next().await {
                    let part = part.map_err(|error| ImageError::Registry(format!("another node: {error}")))?;
                    if parts.send(part).await.is_err() {
                        // The disk failed, which the writer returns.
                        break;
                    }
                }
                Ok::<_, ImageError>(())
            };
            let (written, received) = tokio::join!(write_chunks(partial, queue, Arc::new(|_| ())), receiving);
            let partial = written?;
            if partial.len() == blob.size {
                return blocking(move || partial.commit()).await;
            }
            failures = if partial.len() > before { 0 } else { failures + 1 };
            if failures == ATTEMPTS {
                received?;
                return Err(ImageError::Registry(format!("no node sends the layer {digest}")));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Where an image comes from.
struct Source<'a> {
    peers: &'a dyn ImagePeers,
    reference: &'a str,
    /// Nodes that send its content directly.
    nodes: &'a [Arc<dyn PeerNode>],
    progress: Arc<Progress>,
}

impl Source<'_> {
    /// A document from the first node that sends it, verified.
    async fn direct_document(&self, digest: &Digest) -> Option<Vec<u8>> {
        let read = async |node: &Arc<dyn PeerNode>| {
            let mut bytes = Vec::new();
            for part in 0.. {
                let received = node.part(digest, part).await.ok()?;
                bytes.extend_from_slice(&received);
                if bytes.len() as u64 > MAX_DOCUMENT || (received.len() as u64) < PART {
                    break;
                }
            }
            (Digest::of(&bytes) == *digest).then_some(bytes)
        };
        let answers: FuturesUnordered<_> = self.nodes.iter().take(DOCUMENT_NODES).map(read).collect();
        let mut found = std::pin::pin!(answers.filter_map(std::future::ready));
        tokio::time::timeout(DOCUMENT_TIME, found.next()).await.ok().flatten()
    }

    /// A document that a manager forwards, verified.
    async fn forwarded_document(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        let mut parts = self.peers.blob(self.reference, digest, 0).await?;
        let mut bytes = Vec::new();
        while let Some(part) = parts.next().await {
            bytes.extend_from_slice(&part.map_err(|e| ImageError::Registry(format!("another node: {e}")))?);
            if bytes.len() as u64 > MAX_DOCUMENT {
                return Err(ImageError::Malformed(format!("document {digest} is larger than {MAX_DOCUMENT} bytes")));
            }
        }
        match Digest::of(&bytes) {
            found if found == *digest => Ok(bytes),
            found => Err(ImageError::WrongDigest { expected: *digest, found }),
        }
    }
}

#[cfg(test)]
mod tests;
