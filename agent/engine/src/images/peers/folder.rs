//! An image from a folder of blobs, as a backup has it. It is verified like one from another node, and keeps its digest.

use std::io::SeekFrom;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use futures_util::StreamExt;
use skep_proto::digest::Digest;
use skep_proto::model::image_transfer::OfferedImage;
use tokio::io::AsyncSeekExt;
use tokio_util::io::ReaderStream;

use super::{Download, ImageError, ImagePeers, Images, PeerImage, READ_SIZE};

struct Blobs {
    folder: PathBuf,
    manifest: Digest,
}

impl Images {
    /// # Errors
    /// When a blob is missing or damaged, or cannot be stored.
    pub async fn import_blobs(&self, reference: &str, manifest: &str, folder: &Path) -> Result<(), ImageError> {
        let manifest = manifest.parse().map_err(|_| ImageError::Invalid(format!("{manifest:?} is no digest")))?;
        self.fetch_from_peers(&Blobs { folder: folder.to_owned(), manifest }, reference).await.map(drop)
    }
}

#[async_trait]
impl ImagePeers for Blobs {
    async fn find(&self, _: &str) -> Result<Option<PeerImage>, ImageError> {
        let path = self.folder.join(self.manifest.to_string());
        let manifest = tokio::fs::read(&path).await.map_err(|error| ImageError::io("read", &path, error))?;
        Ok(Some(PeerImage { manifest, ..PeerImage::default() }))
    }

    fn open(&self, _: OfferedImage) -> Result<PeerImage, ImageError> {
        Err(ImageError::Invalid("a folder has no offers".into()))
    }

    async fn blob(&self, _: &str, digest: &Digest, offset: u64) -> Result<Download, ImageError> {
        let path = self.folder.join(digest.to_string());
        let failed = |error| ImageError::io("read", &path, error);
        let mut file = tokio::fs::File::open(&path).await.map_err(failed)?;
        file.seek(SeekFrom::Start(offset)).await.map_err(failed)?;
        Ok(ReaderStream::with_capacity(file, READ_SIZE).boxed())
    }
}
