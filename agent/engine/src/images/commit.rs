//! `docker commit`: creates an image from another one and the changes of a container.
//!
//! `new_layer.rs` makes its layer, as those of image builds.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Value, json};
use skep_archive::ArchiveError;
use skep_proto::digest::Digest;
use skep_proto::model::engine::ImageConfig;
use skep_proto::reference::Reference;

use super::Images;
use super::archive::archive_error;
use super::catalog::StoredImage;
use super::document::{Descriptor, Document, OCI_LAYER, RawConfig};
use super::error::{ImageError, blocking};
use super::install::{PendingImage, WrittenManifest};
use super::lease::Lease;

const CONTEXT: &str = "cannot write the layer";
/// Bytes that are collected before they go to the disk.
const BUFFER: usize = 128 << 10;
/// An archive without entries, which is no layer of its own (moby `layer.IsEmpty`).
const EMPTY_LAYER: [u8; 1024] = [0; 1024];

/// Writes the uncompressed archive of a layer.
pub type LayerWriter = Box<dyn FnOnce(&mut dyn Write) -> Result<(), ArchiveError> + Send>;

/// An image that is made from another one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewCommit {
    /// Id of the image below.
    pub base: String,
    /// Defaults for containers.
    pub config: ImageConfig,
    pub author: String,
    pub message: String,
    /// The command whose result the layer is.
    pub created_by: String,
    pub reference: Option<String>,
}

/// A stored layer, which is not compressed: the digest of its blob is its diffID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewLayer {
    pub diff_id: Digest,
    /// Bytes of the blob.
    pub size: u64,
}

/// A step in the history (OCI image-spec, config.md).
#[derive(Serialize)]
struct HistoryEntry<'a> {
    created: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    created_by: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    author: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    comment: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    empty_layer: bool,
}

impl Images {
    /// Creates an image with the layers of another one and the layer that `layer` writes; returns its id.
    ///
    /// # Errors
    /// [`ImageError::NotFound`] without the image below, [`ImageError::Archive`] when the layer is too large.
    pub async fn commit(&self, commit: NewCommit, layer: LayerWriter) -> Result<String, ImageError> {
        let name = commit.reference.as_deref().map(str::parse::<Reference>).transpose()?;
        if name.as_ref().is_some_and(|name| name.digest().is_some()) {
            return Err(ImageError::Invalid("cannot import digest reference".into()));
        }
        if let Some(name) = &name {
            super::refuse_ambiguous(name)?;
        }
        let base: Digest = commit.base.parse().map_err(|_| ImageError::NotFound(commit.base.clone()))?;
        let lease = Arc::new(self.0.pins.lease());
        // Also an image that was removed by force: the container still has it.
        let found = |state: &super::catalog::State| {
            state.images.get(&base).cloned().ok_or_else(|| ImageError::NotFound(commit.base.clone()))
        };
        found(&self.0.catalog.state())?.content().for_each(|digest| lease.hold(digest));
        // Again, because it may have been collected before it was held.
        let stored = found(&self.0.catalog.state())?;
        let layer = self.make_layer(&lease, layer).await?;
        let ancestors = [&[base], &stored.record.ancestors[..]].concat();
        let images = self.clone();
        let writing = lease.clone();
        let pending = blocking(move || images.describe(&writing, &stored, &commit, layer)).await?;
        let stored = self
            .install_derived(&lease, pending, name.into_iter().collect(), Some((self.0.clock)().0), ancestors)
            .await?;
        Ok(stored.record.id.to_string())
    }

    /// Stores the layer that `layer` writes, and computes its digest in the same pass; `copy` gets the same bytes. Blocks.
    pub(super) fn write_layer(
        &self,
        lease: &Lease,
        layer: LayerWriter,
        copy: impl Write,
    ) -> Result<NewLayer, ImageError> {
        let mut spool = self.0.content.spool()?;
        let limit = self.0.limits.bytes;
        let both = Tee { first: &mut spool, second: copy };
        let mut out = BufWriter::with_capacity(BUFFER, LimitedWriter { inner: both, left: limit, limit });
        let written = layer(&mut out).and_then(|()| Ok(out.flush()?));
        // Otherwise the buffer would be written again.
        let _ = out.into_parts();
        written.map_err(|error| match error {
            ArchiveError::Io(source) => ImageError::Storage { context: CONTEXT.into(), source: source.into() },
            error => archive_error(CONTEXT, error),
        })?;
        let (diff_id, size) = spool.commit(lease)?;
        Ok(NewLayer { diff_id, size })
    }

    /// Writes configuration and manifest of the new image.
    fn describe(
        &self,
        lease: &Lease,
        base: &StoredImage,
        commit: &NewCommit,
        layer: NewLayer,
    ) -> Result<PendingImage, ImageError> {
        let malformed = |e| ImageError::Malformed(format!("malformed image configuration: {e}"));
        let mut document: Value = skep_proto::image_json::read(base.record.document.as_bytes()).map_err(malformed)?;
        let Document::Manifest(manifest) = Document::parse(&self.0.content.read(&base.record.manifest)?)? else {
            return Err(ImageError::Malformed(format!("{} is no manifest", base.record.manifest)));
        };
        let mut layers = manifest.layers;
        let mut blobs = base.record.blobs.clone();
        let mut diff_ids = base.document.layers.clone();
        layers.iter_mut().for_each(|layer| layer.media_type = oci_type(&layer.media_type));
        let is_empty = layer.diff_id == Digest::of(&EMPTY_LAYER) && !diff_ids.is_empty();
        if !is_empty {
            layers.push(Descriptor::new(OCI_LAYER, layer.diff_id, layer.size));
            blobs.push(layer.diff_id);
            diff_ids.push(layer.diff_id);
        }
        let now = i64::try_from((self.0.clock)().0).unwrap_or(i64::MAX);
        let created = jiff::Timestamp::from_millisecond(now).unwrap_or(jiff::Timestamp::MAX).to_string();
        let step = HistoryEntry {
            created: &created,
            created_by: &commit.created_by,
            author: &commit.author,
            comment: &commit.message,
            empty_layer: is_empty,
        };
        let mut history = document["history"].as_array().cloned().unwrap_or_default();
        history.push(json!(step));
        // What the base says of its platform stays true.
        let mut made = json!({
            "created": created,
            "config": RawConfig::from(&commit.config),
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
            "history": history,
        });
        for key in ["architecture", "variant", "os", "os.version", "os.features"] {
            if let Some(value) = document.get_mut(key).filter(|value| !value.is_null()) {
                made[key] = value.take();
            }
        }
        if !commit.author.is_empty() {
            made["author"] = commit.author.as_str().into();
        }
        let document = made.to_string();
        let WrittenManifest { id, manifest } = self.write_manifest(lease, document.as_bytes(), layers)?;
        Ok(PendingImage { id, manifest, index: None, blobs, document })
    }
}

/// The media type of a layer in an OCI manifest. Docker's own differ in name only.
pub(super) fn oci_type(media_type: &str) -> String {
    match media_type {
        "application/vnd.docker.image.rootfs.diff.tar" => OCI_LAYER.to_owned(),
        "application/vnd.docker.image.rootfs.diff.tar.gzip" => format!("{OCI_LAYER}+gzip"),
        "application/vnd.docker.image.rootfs.diff.tar.zstd" => format!("{OCI_LAYER}+zstd"),
        other => other.to_owned(),
    }
}

/// Writes everything twice.
struct Tee<A, B> {
    first: A,
    second: B,
}

impl<A: Write, B: Write> Write for Tee<A, B> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.first.write(bytes)?;
        self.second.write_all(&bytes[..written])?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.first.flush()?;
        self.second.flush()
    }
}

/// Fails above `limit` bytes: a container can have files of any size that take no room on its disk.
struct LimitedWriter<W> {
    inner: W,
    left: u64,
    limit: u64,
}

impl<W: Write> Write for LimitedWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() as u64 > self.left {
            return Err(io::Error::other(ArchiveError::TooLarge { limit: self.limit }));
        }
        let written = self.inner.write(bytes)?;
        self.left -= written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::fixture::{Sample, tar_of, upload, world};

    fn layer(files: &[(&str, &str)]) -> LayerWriter {
        let archive = tar_of(files);
        Box::new(move |out| Ok(out.write_all(&archive)?))
    }

    #[tokio::test]
    async fn a_commit_shares_the_layers_below_it_and_survives_a_restart() {
        let world = world().await;
        let sample = Sample::new("run", &[&[("etc/a", "lower")]]);
        world.images.load(upload(sample.docker_archive(&["app:1"]))).await.unwrap();
        let commit = NewCommit {
            base: sample.id(),
            config: ImageConfig { command: vec!["other".into()], ..ImageConfig::default() },
            author: "Ann".into(),
            message: "a change".into(),
            created_by: "run".into(),
            reference: Some("app:2".into()),
        };
        let id = world.images.commit(commit.clone(), layer(&[("etc/b", "upper")])).await.unwrap();
        let base = world.images.get("app:1").unwrap();
        let world = world.reopen().await;
        let made = world.images.get("app:2").unwrap();
        assert_eq!((&made.id, made.author.as_str(), &made.config), (&id, "Ann", &commit.config));
        assert_eq!((made.layers.len(), &made.layers[0]), (2, &base.layers[0]));
        let (document, _) = world.images.inspect_build("app:2").unwrap();
        let document: Value = serde_json::from_str(&document).unwrap();
        let step = document["history"].as_array().unwrap().last().unwrap();
        assert_eq!(
            (&step["comment"], &step["created_by"], &step["author"]),
            (&json!("a change"), &json!("run"), &json!("Ann"))
        );
        assert_eq!(document["architecture"], json!(base.architecture));

        let unchanged: LayerWriter = Box::new(|out| Ok(out.write_all(&EMPTY_LAYER)?));
        let commit = NewCommit { base: id, reference: Some("app:3".into()), ..commit };
        world.images.commit(commit, unchanged).await.unwrap();
        let third = world.images.get("app:3").unwrap();
        assert_eq!((third.layers, third.ancestors), (made.layers, vec![made.id, base.id]));
    }

    #[tokio::test]
    async fn a_layer_above_the_limit_is_refused_while_it_is_written() {
        let world = world().await;
        let sample = Sample::new("run", &[&[("a", "")]]);
        world.images.load(upload(sample.docker_archive(&["app:1"]))).await.unwrap();
        let endless: LayerWriter = Box::new(|out| Ok(io::copy(&mut io::repeat(0), out).map(drop)?));
        let mut out = LimitedWriter { inner: Vec::new(), left: 10, limit: 10 };
        let error = endless(&mut out).unwrap_err();
        assert!(matches!(error, ArchiveError::TooLarge { limit: 10 }), "{error}");
        let broken: LayerWriter = Box::new(|_| Err(ArchiveError::TooLarge { limit: 1 }));
        let commit = NewCommit { base: sample.id(), ..NewCommit::default() };
        assert!(matches!(world.images.commit(commit, broken).await, Err(ImageError::Archive { .. })));
    }
}
