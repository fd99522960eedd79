//! `docker import`: creates an image of one layer from the archive of a root file system.

use std::io::Read;
use std::sync::Arc;

use skep_archive::Upload;
use skep_archive::unpack::{Decompressed, LimitedReader};
use skep_proto::model::engine::ImageConfig;
use skep_proto::reference::Reference;

use super::Images;
use super::archive::{archive_error, with_reader};
use super::document::{Descriptor, NewHistory, NewImage, NewRootfs, OCI_LAYER, RawConfig};
use super::error::ImageError;
use super::install::{PendingImage, WrittenManifest};
use super::instructions::apply_changes;
use super::lease::Lease;
use super::load::copy;
use super::platform::Platform;

/// Options of an import.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Import {
    /// Name of the image; `None` for none.
    pub reference: Option<String>,
    /// Dockerfile instructions that change the configuration.
    pub changes: Vec<String>,
    /// Comment in the image's history; empty for Docker's `Imported from -`.
    pub message: String,
    /// `None` for the node's platform.
    pub platform: Option<String>,
}

impl Images {
    /// Creates an image of one layer from a root file system's tar, compressed or not; returns its id.
    ///
    /// # Errors
    /// [`ImageError::Invalid`] for a change that cannot be applied, [`ImageError::Archive`].
    pub async fn import(&self, upload: Upload, import: Import) -> Result<String, ImageError> {
        let name = import.reference.as_deref().map(str::parse::<Reference>).transpose()?;
        if let Some(name) = &name {
            super::refuse_ambiguous(name)?;
        }
        if name.as_ref().is_some_and(|name| name.digest().is_some()) {
            return Err(ImageError::Invalid("cannot import digest reference".into()));
        }
        let mut config = ImageConfig::default();
        apply_changes(&mut config, &import.changes)?;
        let platform = import.platform.as_deref().map_or_else(|| Ok(Platform::host()), str::parse)?;
        if platform.os != "linux" {
            return Err(ImageError::Invalid(format!("operating system is not supported: {}", platform.os)));
        }
        let lease = Arc::new(self.0.pins.lease());
        let images = self.clone();
        let reading = lease.clone();
        let pending =
            with_reader(upload, move |reader| images.read_root(reader, &config, &platform, &import.message, &reading))
                .await?;
        let stored = self.install(&lease, pending, name.into_iter().collect()).await?;
        Ok(stored.record.id.to_string())
    }

    fn read_root(
        &self,
        upload: impl Read,
        config: &ImageConfig,
        platform: &Platform,
        message: &str,
        lease: &Lease,
    ) -> Result<PendingImage, ImageError> {
        let content = Decompressed::new(upload).map_err(|e| archive_error("cannot import the archive", e))?;
        let mut spool = self.0.content.spool()?;
        copy(&mut LimitedReader::new(content, self.0.limits.bytes), &mut spool)?;
        // Stored uncompressed, so the blob's digest is the diffID.
        let (diff_id, size) = spool.commit(lease)?;
        let now = i64::try_from((self.0.clock)().0).unwrap_or(i64::MAX);
        let created = jiff::Timestamp::from_millisecond(now).unwrap_or(jiff::Timestamp::MAX).to_string();
        let document = NewImage {
            created: &created,
            architecture: &platform.architecture,
            os: &platform.os,
            // arm64 has one variant, which Docker leaves out.
            variant: if platform.architecture == "arm64" && platform.variant == "v8" { "" } else { &platform.variant },
            config: RawConfig::from(config),
            rootfs: NewRootfs { r#type: "layers", diff_ids: &[diff_id] },
            history: [NewHistory {
                created: &created,
                comment: if message.is_empty() { "Imported from -" } else { message },
            }],
        };
        let document = serde_json::to_string(&document).expect("a configuration is JSON");
        let layers = vec![Descriptor::new(OCI_LAYER, diff_id, size)];
        let WrittenManifest { id, manifest } = self.write_manifest(lease, document.as_bytes(), layers)?;
        Ok(PendingImage { id, manifest, index: None, blobs: vec![diff_id], document })
    }
}
