//! What a container changed in the files of its image.

use std::io::{self, Write};

use rustix::fs::FileType;
use skep_archive::{self as archive, ArchiveError, Limits, Node};
use skep_proto::model::ContainerId;
use skep_proto::model::files::FileChange;

use crate::containers::{ContainerError, Containers, blocking};
use crate::runtime::merged::Merged;
use crate::runtime::rootfs;

/// The changes of a container, to be listed or written as a layer of an image. All calls block.
#[derive(Debug)]
pub struct Changed {
    upper: Node,
    lower: Merged,
}

impl Containers {
    /// Opens the changes of a container. Drop the result where blocking is allowed.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`].
    pub async fn changed(&self, id: ContainerId) -> Result<Changed, ContainerError> {
        let entry = self.entry(id)?;
        let api = self.inner.config.overlay;
        blocking(move || {
            let opened = || {
                let upper = Node::new(rootfs::hold(&entry.paths.upper())?)?;
                Ok(Changed { upper, lower: Merged::open(&entry.record().layers, &entry.paths.rootfs(), api)? })
            };
            opened().map_err(|e| ContainerError::internal("opening the layers of the container", e))
        })
        .await
    }

    /// The differences between a container's files and those of its image, parents first.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`]; [`ContainerError::Invalid`] when there are too many.
    pub async fn changes(&self, id: ContainerId) -> Result<Vec<FileChange>, ContainerError> {
        let changed = self.changed(id).await?;
        blocking(move || changed.list().map_err(super::archive_error)).await
    }
}

impl Changed {
    fn list(&self) -> Result<Vec<FileChange>, ArchiveError> {
        archive::changes(&self.upper, &self.lower.root, &Limits::default())
    }

    /// Removes what was made only to mount something there: empty files and directories at `targets`, absolute paths, and
    /// above them, that the image does not have.
    pub fn remove_mount_points(&self, targets: &[String]) -> io::Result<()> {
        use rustix::fs::{AtFlags, unlinkat};
        use rustix::io::Errno;
        for target in targets {
            let mut path = archive::resolve(&self.lower.root, target.as_bytes())?.path;
            while !path.is_empty() && matches!(Node::open(&self.lower.root, &path), Err(Errno::NOENT | Errno::NOTDIR)) {
                let at = path.iter().rposition(|byte| *byte == b'/');
                let above = Node::open(&self.upper, &path[..at.unwrap_or(0)]);
                let (Ok(above), Ok(node)) = (above, Node::open(&self.upper, &path)) else { break };
                let is_empty = node.is_dir() || (node.kind() == FileType::RegularFile && node.stat().st_size == 0);
                let flags = if node.is_dir() { AtFlags::REMOVEDIR } else { AtFlags::empty() };
                let name = &path[at.map_or(0, |at| at + 1)..];
                match is_empty.then(|| unlinkat(&above, name, flags)) {
                    Some(Ok(())) => path.truncate(at.unwrap_or(0)),
                    None | Some(Err(Errno::NOTEMPTY | Errno::NOENT)) => break,
                    Some(Err(error)) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Writes the layer, uncompressed. Times after `latest`, in seconds since the Unix epoch, are replaced by it.
    pub fn write(&self, out: &mut dyn Write, latest: Option<i64>) -> Result<(), ArchiveError> {
        archive::write_changes(&self.upper, &self.lower.root, out, latest)
    }
}
