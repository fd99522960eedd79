//! The files in a stack's storage on this node, in step with starts of containers and moves of volumes.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use skep_archive::ArchiveError;
use skep_backend::EngineError;
use skep_backend::engine::FileAnswer;
use skep_backend::image_transfer::Archive;
use skep_engine::sent_files;
use skep_engine::storage_files::{StoragePath, Upload};
use skep_engine::volumes::VolumeError;
use skep_io::thread::blocking;
use skep_proto::model::engine::{Container, ResolvedMount};
use skep_proto::model::files::PathStat;
use skep_proto::model::mount_source::is_system_path;
use skep_proto::model::sent_files::CONTENT;
use skep_proto::model::stack::files::{FileCall, FileOperation, FileRoot};
use skep_proto::path::clean_relative;
use skep_runner::is_live;

use super::NodeEngine;

/// In the daemon's root: the markers of uploads in progress.
const UPLOADS: &str = "uploads";
/// How long the daemon's start waits for the removal of staged files, whose file system may hang.
const REMOVAL_WAIT: Duration = Duration::from_secs(5);

impl NodeEngine {
    pub(super) async fn remove_abandoned_uploads(&self) {
        let markers = self.inner.facts.root.join(UPLOADS);
        let removal = skep_io::task::spawn_blocking(move || Upload::remove_abandoned(&markers));
        // After that it continues in the background.
        let _ = tokio::time::timeout(REMOVAL_WAIT, removal).await;
    }

    pub(super) async fn storage_files(&self, call: FileCall, archive: Archive) -> Result<FileAnswer, EngineError> {
        match call.operation {
            FileOperation::List => self.at_target(&call, |target| target.list()).await.map(FileAnswer::Entries),
            FileOperation::Read => {
                let containers = self.runner.containers.clone();
                self.at_target(&call, move |target| {
                    let (stat, archive) = target.read()?;
                    let is_in_use =
                        can_be_torn(&stat) && containers.list(true).iter().any(|one| writes_to(one, &target));
                    Ok(FileAnswer::Archive(stat, archive, is_in_use))
                })
                .await
            }
            FileOperation::Write { keeps_owners } => {
                let markers = self.inner.facts.root.join(UPLOADS);
                // Without the lock, so that a slow client delays no start.
                let receive = |reader| self.at_target(&call, move |target| Upload::receive(&target, reader, &markers));
                let upload = skep_archive::feed(archive, receive).await?;
                self.change_files(&call, move |target| upload.commit(&target, keeps_owners)).await
            }
            FileOperation::SetOwner { uid, gid, is_recursive } => {
                self.change_files(&call, move |target| target.set_owner(uid, gid, is_recursive)).await
            }
            FileOperation::Reset { stays_empty } => self.reset_files(&call, stays_empty).await,
        }
    }

    async fn reset_files(&self, call: &FileCall, stays_empty: bool) -> Result<FileAnswer, EngineError> {
        let containers = self.runner.containers.clone();
        let (root, path) = self.locate_files(call).await?;
        let has_sent_files = matches!(call.root, FileRoot::Folder(_));
        let keeps_file = stays_empty || (!has_sent_files && path.is_empty());
        self.change_files(call, move |target| {
            let all = containers.list(true);
            if let Some(user) = all.iter().find(|one| writes_to(one, &target)) {
                let text =
                    format!("the container {} writes to it: stop that first (`docker compose stop`)", user.config.name);
                return Err(io::Error::other(text).into());
            }
            target.clear(keeps_file)?;
            if has_sent_files {
                sent_files::forget(&root, &path, stays_empty)?;
            }
            Ok(())
        })
        .await
    }

    /// No container starts on the volume during `change`, and no move seals it.
    async fn change_files(
        &self,
        call: &FileCall,
        change: impl FnOnce(StoragePath) -> Result<(), ArchiveError> + Send + 'static,
    ) -> Result<FileAnswer, EngineError> {
        let lock = match &call.root {
            FileRoot::Volume(name) | FileRoot::Folder(name) => Some(self.runner.lock_volume(name).await),
            FileRoot::NodePath(_) => None,
        };
        self.at_target(call, move |target| {
            let _lock = lock;
            change(target).map(|()| FileAnswer::Done)
        })
        .await
    }

    async fn at_target<T: Send + 'static>(
        &self,
        call: &FileCall,
        work: impl FnOnce(StoragePath) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, EngineError> {
        let (root, path) = self.locate_files(call).await?;
        let done = blocking(move || work(StoragePath::new(&root, &path)?).map_err(io::Error::other)).await;
        done.map_err(|error| refused(&error))
    }

    /// The root on this node, and the path below it.
    async fn locate_files(&self, call: &FileCall) -> Result<(PathBuf, String), EngineError> {
        let path = clean_relative(&call.path);
        let (volume, path) = match &call.root {
            FileRoot::NodePath(root) => return Ok((root.into(), path)),
            FileRoot::Volume(volume) => (volume, path),
            FileRoot::Folder(volume) => (volume, clean_relative(&format!("{CONTENT}/{path}"))),
        };
        if call.operation.is_change() && self.runner.volumes.leases().is_lacking(volume) {
            return Err(refused(&VolumeError::NoLease(volume.clone())));
        }
        Ok((self.runner.volumes.mount(volume).await.map_err(|error| refused(&error))?, path))
    }
}

fn writes_to(container: &Container, target: &StoragePath) -> bool {
    // A monitor that has `/` mounted does not count.
    let writes = |mount: &ResolvedMount| {
        mount.writable && !is_system_path(&mount.source.to_string_lossy(), true) && target.overlaps(&mount.source)
    };
    is_live(container.state.status) && container.mounts.iter().any(writes)
}

/// Whether a copy can have parts from different moments: of a folder, or of a file that takes several reads.
fn can_be_torn(stat: &PathStat) -> bool {
    const PAGE: u64 = 4096;
    stat.name == "." || stat.size > PAGE
}

fn refused(error: &(dyn std::error::Error + 'static)) -> EngineError {
    EngineError::Conflict(skep_proto::chain(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_file_is_copied_at_one_moment() {
        let is_torn =
            |(name, size): (&str, u64)| can_be_torn(&PathStat { name: name.into(), size, ..PathStat::default() });
        assert_eq!([(".", 0), ("app.db", 8192), ("app.ini", 300)].map(is_torn), [true, true, false]);
    }
}
