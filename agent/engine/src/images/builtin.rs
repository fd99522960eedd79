//! The image `skep/whoami`, built on each node from the shim, so that a cluster without a registry has an image to run.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skep_io::task::boxed;
use skep_proto::digest::{Digest, Hasher};
use skep_proto::model::engine::ImageConfig;
use skep_proto::model::service::Protocol;
use skep_proto::reference::Reference;

use super::catalog::{ImageRecord, StoredImage};
use super::document::{Descriptor, NewHistory, NewImage, NewRootfs, OCI_LAYER, RawConfig};
use super::error::{ImageError, blocking};
use super::install::{PendingImage, WrittenManifest};
use super::platform::Platform;
use super::{Images, lease::Lease};

const WHOAMI: &str = "skep/whoami:latest";
/// Fixed, so that the same program results in the same image on every node and at every start.
const CREATED: &str = "1970-01-01T00:00:00Z";

/// The local name of a built-in image. The reference's digest is ignored, because each release has another one.
pub fn local_name(reference: &Reference) -> String {
    let tag = reference.tag().unwrap_or("latest");
    reference.with_tag(tag).to_string()
}

impl Images {
    /// Builds the image again if it was removed, because no registry has it.
    #[boxed]
    pub(super) async fn restore_builtin(&self, reference: &Reference) -> Result<(), ImageError> {
        match &self.0.whoami {
            Some(program) if local_name(reference) == local_name(&WHOAMI.parse()?) => {
                let is_here = self.0.catalog.state().find(WHOAMI).is_ok();
                if is_here { Ok(()) } else { self.ensure_builtin(program.clone()).await }
            }
            _ => Ok(()),
        }
    }

    /// Builds the image, unless the existing one contains the same program. A missing program is only logged: the node
    /// works without the image.
    pub(super) async fn ensure_builtin(&self, program: PathBuf) -> Result<(), ImageError> {
        let layer = {
            let program = program.clone();
            blocking(move || {
                let mut hasher = Hasher::default();
                write_layer(&program, &mut hasher).map_err(|e| ImageError::io("read", &program, e))?;
                Ok::<_, ImageError>(hasher.finish())
            })
            .await
        };
        let diff_id = match layer {
            Ok(diff_id) => diff_id,
            Err(error) => {
                tracing::warn!(
                    program = %program.display(), %error, "cannot build the image {WHOAMI}: its program cannot be read"
                );
                return Ok(());
            }
        };
        let state = self.0.catalog.state();
        let before = state.find(WHOAMI).ok().map(|stored| (stored.record.id, stored.document.layers == [diff_id]));
        if let Some((_, true)) = before {
            return Ok(());
        }
        let lease = Arc::new(self.0.pins.lease());
        let images = self.clone();
        let layer_lease = lease.clone();
        let name = WHOAMI.parse()?;
        let pending = blocking(move || images.write_builtin(&program, diff_id, &layer_lease)).await?;
        self.install(&lease, pending, vec![name]).await?;
        let Some((before, _)) = before else { return Ok(()) };
        let images = self.clone();
        // The image of an earlier release is collected once no container uses it, unless it has another name.
        blocking(move || {
            images.0.catalog.update(|state| {
                let is_named = state.names_of(before).next().is_some();
                if let Some(stored) = state.images.get(&before)
                    && !is_named
                {
                    let record = ImageRecord { removed: true, ..stored.record.clone() };
                    state.images.insert(before, Arc::new(StoredImage::new(record)?));
                }
                Ok(())
            })
        })
        .await
    }

    fn write_builtin(&self, program: &Path, diff_id: Digest, lease: &Lease) -> Result<PendingImage, ImageError> {
        let mut spool = self.0.content.spool()?;
        write_layer(program, &mut spool).map_err(|e| ImageError::io("copy", program, e))?;
        let (blob, size) = spool.commit(lease)?;
        let config = ImageConfig {
            entrypoint: vec!["/whoami".into(), "whoami".into()],
            exposed: vec![(Protocol::Tcp, 80)],
            ..ImageConfig::default()
        };
        let platform = Platform::host();
        let document = NewImage {
            created: CREATED,
            architecture: &platform.architecture,
            os: &platform.os,
            variant: "",
            config: RawConfig::from(&config),
            rootfs: NewRootfs { r#type: "layers", diff_ids: &[diff_id] },
            history: [NewHistory { created: CREATED, comment: "built into skep" }],
        };
        let document = serde_json::to_string(&document).expect("a configuration is JSON");
        let layers = vec![Descriptor::new(OCI_LAYER, blob, size)];
        let WrittenManifest { id, manifest } = self.write_manifest(lease, document.as_bytes(), layers)?;
        Ok(PendingImage { id, manifest, index: None, blobs: vec![blob], document })
    }
}

/// Writes the layer: the program, and the mount points that a read-only root file system needs.
fn write_layer(program: &Path, target: impl Write) -> io::Result<()> {
    let file = File::open(program)?;
    let mut archive = tar::Builder::new(io::BufWriter::with_capacity(128 * 1024, target));
    for dir in ["bin/", "dev/", "etc/", "proc/", "sys/", "tmp/"] {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_mode(if dir == "tmp/" { 0o1777 } else { 0o755 });
        header.set_size(0);
        set_owner(&mut header);
        archive.append_data(&mut header, dir, io::empty())?;
    }
    let mut header = tar::Header::new_ustar();
    header.set_mode(0o755);
    header.set_size(file.metadata()?.len());
    set_owner(&mut header);
    archive.append_data(&mut header, "whoami", file)?;
    // Health checks in shell form run `/bin/sh`; the program itself stands in for it.
    let mut header = tar::Header::new_ustar();
    header.set_entry_type(tar::EntryType::Symlink);
    header.set_mode(0o777);
    header.set_size(0);
    set_owner(&mut header);
    archive.append_link(&mut header, "bin/sh", "/whoami")?;
    archive.into_inner()?.into_inner().map_err(io::IntoInnerError::into_error)?.flush()
}

/// Owned by root, with the modification time 0.
fn set_owner(header: &mut tar::Header) {
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
}
