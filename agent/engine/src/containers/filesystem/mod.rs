//! Reads and changes the files of containers from outside: `docker cp`, `export`, `diff`, and layers for `commit`.

mod changed;
mod view;

use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FileType, StatVfsMountFlags, fstatvfs};
use skep_archive::{
    self as archive, ArchiveError, Download, Extract, FileOwner, Limits, Node, Place, Upload, UploadReader, extract,
    feed,
};
use skep_proto::model::ContainerId;
use skep_proto::model::files::{Extraction, PathStat};

use super::entry::Entry;
use super::lifecycle::finish_cleanup;
use super::{ContainerError, Containers, blocking};
use crate::runtime::users::Accounts;

pub use changed::Changed;
pub use view::{View, Views};

impl Containers {
    /// What is at a path in a container. A link at its end is not followed.
    ///
    /// # Errors
    /// [`ContainerError::NoSuchFile`].
    pub async fn path_stat(&self, id: ContainerId, path: &str) -> Result<PathStat, ContainerError> {
        let view = self.view(&self.entry(id)?, true).await?;
        let path = path.to_owned();
        blocking(move || find(&view, &path).map(|(_, stat)| stat)).await
    }

    /// A file or directory of a container as a tar archive, whose first entry has the last part of `path` as its name.
    ///
    /// # Errors
    /// [`ContainerError::NoSuchFile`].
    pub async fn read_files(&self, id: ContainerId, path: &str) -> Result<(PathStat, Download), ContainerError> {
        let view = self.view(&self.entry(id)?, true).await?;
        let path = path.to_owned();
        let opened = view.clone();
        let (node, stat) = blocking(move || find(&opened, &path)).await?;
        let name = stat.name.clone();
        let content = archive::produce(move |out| {
            // Dropped here, because closing it may unmount file systems, which blocks.
            archive::pack_tree(&node, Some(name.as_bytes()), out, &|| view.check())
        });
        Ok((stat, content))
    }

    /// Unpacks an archive into a directory of a container.
    ///
    /// # Errors
    /// [`ContainerError::NoSuchFile`], [`ContainerError::ReadOnly`], [`ContainerError::Invalid`] for a broken archive.
    /// What came before the error is unpacked.
    pub async fn write_files(
        &self,
        id: ContainerId,
        path: &str,
        archive: Upload,
        options: Extraction,
    ) -> Result<(), ContainerError> {
        let entry = self.entry(id)?;
        let view = self.view(&entry, true).await?;
        let path = path.to_owned();
        let user = Some(entry.record().process.user).filter(|user| options.to_user && !user.is_empty());
        let unpack = move |reader: UploadReader| {
            let target = writable_directory(&view, &path)?;
            let owner = user.map(|user| owner(&view, &user)).transpose()?;
            let options = Extract { target, owner, keep_kinds: options.keep_kinds, ..Extract::default() };
            let root = view.root.as_fd().try_clone_to_owned();
            let root = root.map_err(|e| ContainerError::internal("opening the container's files", e))?;
            extract(reader, root, &options, &Limits::default(), &|| view.check()).map_err(archive_error)
        };
        feed(archive, |reader| blocking(move || unpack(reader))).await
    }

    /// The whole root file system as a tar archive, without volumes and other mounts.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`].
    pub async fn export(&self, id: ContainerId) -> Result<Download, ContainerError> {
        let view = self.view(&self.entry(id)?, false).await?;
        Ok(archive::produce(move |out| archive::pack_tree(&view.bare, None, out, &|| view.check())))
    }

    /// Opens the container's file system. Drop the result where blocking is allowed.
    async fn view(&self, entry: &Arc<Entry>, with_mounts: bool) -> Result<Arc<View>, ContainerError> {
        let mut run_state = entry.run_state.lock().await;
        if run_state.removed {
            return Err(entry.not_found());
        }
        let pid = entry.state().pid;
        if let Some(view) = entry.views.find(pid, with_mounts) {
            return Ok(view);
        }
        if pid == 0
            && let Err(error) = finish_cleanup(&mut run_state).await
        {
            tracing::warn!(container.id = %entry.id, %error, "cleaning up after the last run");
        }
        entry.views.close().await;
        let entry = entry.clone();
        let api = self.inner.config.overlay;
        blocking(move || {
            if pid == 0 {
                let opened = entry.views.open_stopped(api, &entry.record(), &entry.paths, with_mounts);
                return opened.map_err(|e| ContainerError::internal("mounting the container's files", e));
            }
            let opened = entry.root().map(|root| entry.views.open_running(pid, &root));
            match opened.unwrap_or_else(|| Err(io::ErrorKind::NotFound.into())) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    Err(ContainerError::Conflict(format!("Container {} has just ended", entry.id)))
                }
                opened => opened.map_err(|e| ContainerError::internal("opening the container's files", e)),
            }
        })
        .await
    }
}

fn find(view: &View, path: &str) -> Result<(Node, PathStat), ContainerError> {
    let Place { path: found, node } =
        archive::resolve_parent(&view.root, path.as_bytes()).map_err(|error| path_error(path, error))?;
    let node = node.ok_or_else(|| ContainerError::NoSuchFile(path.to_owned()))?;
    let mut link_target = String::new();
    if node.kind() == FileType::Symlink {
        // A link that leads nowhere, or in a circle, can still be copied.
        let end = archive::resolve(&view.root, &found).map(|place| place.path).unwrap_or_default();
        link_target = format!("/{}", String::from_utf8_lossy(&end));
    }
    let stat = node.stat();
    let stat = PathStat {
        name: base(path).to_owned(),
        size: u64::try_from(stat.st_size).unwrap_or_default(),
        mode: stat.st_mode,
        mtime: (stat.st_mtime, u32::try_from(stat.st_mtime_nsec).unwrap_or_default()),
        link_target,
    };
    Ok((node, stat))
}

/// The last part of a path, as Go's `filepath.Base` finds it in the cleaned absolute path.
fn base(path: &str) -> &str {
    if path.trim_end_matches('/').rsplit('/').next() == Some(".") {
        return ".";
    }
    let mut depth = 0;
    for part in path.rsplit('/').filter(|part| !matches!(*part, "" | ".")) {
        match part {
            ".." => depth += 1,
            part if depth == 0 => return part,
            _ => depth -= 1,
        }
    }
    "/"
}

/// Finds the directory into which files are copied, in the order of dockerd's checks.
fn writable_directory(view: &View, path: &str) -> Result<Vec<u8>, ContainerError> {
    let place = archive::resolve(&view.root, path.as_bytes()).map_err(|error| path_error(path, error))?;
    let node = place.node.ok_or_else(|| ContainerError::NoSuchFile(path.to_owned()))?;
    if !node.is_dir() {
        return Err(ContainerError::Invalid("extraction point is not a directory".to_owned()));
    }
    let mount = fstatvfs(&node).map_err(|e| ContainerError::internal("reading the flags of a mount", e.into()))?;
    if mount.f_flag.contains(StatVfsMountFlags::RDONLY) {
        let is_own = node.stat().st_dev == view.bare.stat().st_dev;
        return Err(ContainerError::ReadOnly(if is_own {
            "container rootfs is marked read-only"
        } else {
            "mounted volume is marked read-only"
        }));
    }
    Ok(place.path)
}

fn owner(view: &View, user: &str) -> Result<FileOwner, ContainerError> {
    let accounts = Accounts::read(Path::new(&view.root.path()))
        .map_err(|e| ContainerError::internal("reading the container's users", e))?;
    let user = accounts.resolve(user, &[]).map_err(|error| ContainerError::Invalid(error.to_string()))?;
    Ok(FileOwner { uid: user.uid, gid: user.gid })
}

fn path_error(path: &str, error: io::Error) -> ContainerError {
    match error.kind() {
        io::ErrorKind::NotFound => ContainerError::NoSuchFile(path.to_owned()),
        _ => ContainerError::Invalid(format!("{path}: {error}")),
    }
}

fn archive_error(error: ArchiveError) -> ContainerError {
    match error {
        ArchiveError::Io(error) => ContainerError::internal("unpacking an archive into the container", error),
        error => ContainerError::Invalid(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::base;

    #[test]
    fn the_name_of_a_path_is_its_last_part() {
        for (path, name) in [
            ("/etc/hosts", "hosts"),
            ("etc/", "etc"),
            ("/etc/.", "."),
            ("/", "/"),
            ("", "/"),
            ("/a/b/..", "a"),
            ("/a/./b//", "b"),
            ("/../..", "/"),
        ] {
            assert_eq!(base(path), name, "{path}");
        }
    }
}
