//! What a move does on the disk: it seals volumes, and turns them into replicas and back.
//!
//! These functions block. The caller runs one at a time for a name, and lets no container start during a call.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::MutexGuard;
use skep_proto::model::Labels;
use skep_proto::model::engine::Volume;
use skep_proto::model::transfer::MoveProgress;

use super::{CONTENT, DRIVER, Inner, NewVolume, Shelf, VolumeError, Volumes, create_dir, storage, sync};

const SEAL: &str = "sealed";
/// The last seal that was opened.
const OPENED: &str = "opened";

impl Volumes {
    /// The epoch at which the volume was sealed.
    pub fn sealed_at(&self, name: &str) -> Option<u64> {
        self.0.seals().get(name).copied()
    }

    /// For each volume that was sealed and opened again, the epoch of that seal. No other node had it open then.
    pub fn epochs(&self) -> BTreeMap<String, u64> {
        let names: Vec<_> = self.0.volumes().keys().cloned().collect();
        let open = names.into_iter().filter(|name| self.sealed_at(name).is_none());
        open.filter_map(|name| Some((read_epoch(&self.0.root.join(&name).join(OPENED))?, name)))
            .map(|(epoch, name)| (name, epoch))
            .collect()
    }

    /// How far moves to this node, backups and restores are, by name.
    pub fn progress(&self) -> BTreeMap<String, MoveProgress> {
        self.0.progress.borrow().clone()
    }

    pub fn show_progress(&self, name: &str, progress: Option<MoveProgress>) {
        self.0.progress.send_modify(|all| {
            all.remove(name);
            all.extend(progress.map(|progress| (name.to_owned(), progress)));
        });
    }

    /// The volume, if its content is an ordinary directory of this node.
    ///
    /// # Errors
    /// [`VolumeError::NotFound`], [`VolumeError::Immovable`].
    pub fn movable(&self, name: &str) -> Result<Volume, VolumeError> {
        let volume = self.get(name)?;
        let refuse = |why| Err(VolumeError::Immovable { name: name.to_owned(), why });
        if volume.driver != DRIVER || !volume.options.is_empty() {
            return refuse("it has options or is of a plugin, so its data is not kept by this node");
        }
        let device = fs::metadata(&self.0.root).map_err(|e| storage("read", &self.0.root, e))?.dev();
        for path in [&self.0.root.join(name), &volume.mountpoint] {
            let found = fs::symlink_metadata(path).map_err(|e| storage("read", path, e))?;
            if !found.is_dir() || found.dev() != device {
                return refuse("its directory is a link or a mount point");
            }
        }
        Ok(volume)
    }

    /// From now on [`Self::mount`] fails, also after a restart.
    ///
    /// # Errors
    /// [`VolumeError::NotFound`], [`VolumeError::Storage`].
    pub fn seal(&self, name: &str, epoch: u64) -> Result<(), VolumeError> {
        self.get(name)?;
        self.make_room();
        write_seal(&self.0.root.join(name), epoch)?;
        self.0.seals().insert(name.to_owned(), epoch);
        Ok(())
    }

    /// Removes a seal of an epoch before this one.
    ///
    /// # Errors
    /// [`VolumeError::Storage`].
    pub fn unseal(&self, name: &str, epoch: u64) -> Result<(), VolumeError> {
        if self.sealed_at(name).is_none_or(|sealed| sealed >= epoch) {
            return Ok(());
        }
        let dir = self.0.root.join(name);
        unless_missing(fs::rename(dir.join(SEAL), dir.join(OPENED)))
            .map_err(|e| storage("rename", &dir.join(SEAL), e))?;
        sync(&dir)?;
        self.0.seals().remove(name);
        Ok(())
    }

    /// Returns where the content of a replica is to be written. The replica counts as new from now on.
    ///
    /// # Errors
    /// [`VolumeError::InvalidName`], [`VolumeError::Immovable`] if the node has such a volume, [`VolumeError::Storage`].
    pub fn prepare_replica(&self, name: &str) -> Result<PathBuf, VolumeError> {
        let dir = self.copy_dir(Shelf::Replicas, name)?;
        check_free(&self.0.volumes(), name)?;
        create_dir(&dir)?;
        self.0.touch(&dir)?;
        Ok(dir.join(CONTENT))
    }

    /// Makes a replica a sealed volume. Its content must be complete and durable.
    ///
    /// # Errors
    /// As [`Self::prepare_replica`].
    pub fn install_replica(&self, name: &str, epoch: u64, labels: Labels) -> Result<(), VolumeError> {
        let dir = self.copy_dir(Shelf::Replicas, name)?;
        write_seal(&dir, epoch)?;
        let mut volumes = self.0.volumes();
        check_free(&volumes, name)?;
        self.0.save(&mut volumes, &dir, NewVolume { name: name.to_owned(), labels, ..NewVolume::default() })?;
        self.0.seals().insert(name.to_owned(), epoch);
        self.0.changed.notify_one();
        Ok(())
    }

    /// Makes the volume a replica, if it is sealed at `epoch`. Containers that have ended may still name it.
    ///
    /// # Errors
    /// [`VolumeError::Storage`].
    pub fn retire(&self, name: &str, epoch: u64) -> Result<(), VolumeError> {
        if self.sealed_at(name) != Some(epoch) {
            return Ok(());
        }
        self.remove_copy(Shelf::Replicas, name)?;
        self.make_room();
        let dir = self.0.root.join(name);
        let replica = self.copy_dir(Shelf::Replicas, name)?;
        create_dir(&self.0.shelf(Shelf::Replicas))?;
        self.0.touch(&dir)?;
        let mut volumes = self.0.volumes();
        fs::rename(&dir, &replica).map_err(|e| storage("rename", &dir, e))?;
        self.0.forget(&mut volumes, name);
        drop(volumes);
        self.0.changed.notify_one();
        sync(&self.0.root)
    }
}

impl Inner {
    pub(super) fn seals(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        // Changed by single inserts and removals.
        self.seals.lock()
    }
}

/// A seal that cannot be read gets the epoch 0, which any owner opens: a crash has interrupted its writing.
pub(super) fn read_seals<'a>(root: &Path, names: impl Iterator<Item = &'a String>) -> BTreeMap<String, u64> {
    names.filter_map(|name| Some((name.clone(), read_seal(&root.join(name))?))).collect()
}

pub(super) fn read_seal(dir: &Path) -> Option<u64> {
    read_epoch(&dir.join(SEAL))
}

fn read_epoch(path: &Path) -> Option<u64> {
    let text = unless_missing(fs::read_to_string(path)).transpose()?;
    Some(text.ok().and_then(|text| text.strip_suffix('\n')?.parse().ok()).unwrap_or_default())
}

pub(super) fn write_seal(dir: &Path, epoch: u64) -> Result<(), VolumeError> {
    let path = dir.join(SEAL);
    // In place: a daemon that has restarted writes the same seal again, which must not be missing in between.
    let file = fs::File::options().write(true).create(true).truncate(false).open(&path);
    let written = file.and_then(|mut file| {
        let text = format!("{epoch}\n");
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)?;
        file.sync_all()
    });
    written.map_err(|e| storage("write", &path, e))?;
    sync(dir)
}

fn check_free(volumes: &BTreeMap<String, Volume>, name: &str) -> Result<(), VolumeError> {
    let why = "the target has a volume of that name";
    if volumes.contains_key(name) { Err(VolumeError::Immovable { name: name.to_owned(), why }) } else { Ok(()) }
}

pub(super) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use skep_proto::model::Timestamp;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    async fn open(root: &Path, hours: u32) -> Volumes {
        Volumes::open(root.into(), Arc::new(move || Timestamp(0).after(HOUR * hours))).await.unwrap()
    }

    async fn with_data(root: &Path) -> Volumes {
        let volumes = open(root, 1).await;
        let made = volumes.create(NewVolume { name: "data".into(), ..NewVolume::default() }).await.unwrap();
        fs::write(made.mountpoint.join("file"), "kept").unwrap();
        volumes
    }

    #[tokio::test]
    async fn a_seal_outlasts_a_restart_and_only_a_later_epoch_removes_it() {
        let root = tempfile::tempdir().unwrap();
        with_data(root.path()).await.seal("data", 7).unwrap();
        let volumes = open(root.path(), 1).await;
        volumes.unseal("data", 7).unwrap();
        assert!(matches!(volumes.mount("data").await, Err(VolumeError::Sealed(_))));
        assert!(matches!(volumes.remove("data", false, &[]).await, Err(VolumeError::Sealed(_))));
        assert_eq!(volumes.epochs(), [].into());
        volumes.unseal("data", 8).unwrap();
        assert_eq!(open(root.path(), 1).await.epochs(), [("data".into(), 7)].into());
        assert!(volumes.mount("data").await.is_ok());
        assert!(open(root.path(), 1).await.mount("data").await.is_ok());
    }

    #[tokio::test]
    async fn a_torn_seal_holds_but_is_of_no_move() {
        let root = tempfile::tempdir().unwrap();
        drop(with_data(root.path()).await);
        fs::write(root.path().join("data/sealed"), "17").unwrap();
        assert_eq!(open(root.path(), 1).await.sealed_at("data"), Some(0));
    }

    #[tokio::test]
    async fn only_the_copy_of_that_move_is_retired_and_it_can_come_back() {
        let root = tempfile::tempdir().unwrap();
        let volumes = with_data(root.path()).await;
        volumes.retire("data", 7).unwrap();
        volumes.seal("data", 7).unwrap();
        volumes.retire("data", 6).unwrap();
        assert!(matches!(volumes.prepare_replica("data"), Err(VolumeError::Immovable { .. })));
        volumes.retire("data", 7).unwrap();

        let volumes = open(root.path(), 3).await;
        assert_eq!(
            (volumes.list(), volumes.copies(Shelf::Replicas).unwrap()),
            (vec![], vec![("data".into(), 2 * HOUR)])
        );
        assert_eq!(fs::read(volumes.prepare_replica("data").unwrap().join("file")).unwrap(), b"kept");
        volumes.install_replica("data", 9, [("k".into(), "v".into())].into()).unwrap();
        let volumes = open(root.path(), 3).await;
        assert_eq!((volumes.sealed_at("data"), volumes.copies(Shelf::Replicas).unwrap()), (Some(9), vec![]));
        assert_eq!(volumes.get("data").unwrap().labels["k"], "v");
    }

    #[tokio::test]
    async fn names_from_the_network_stay_within_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let volumes = with_data(root.path()).await;
        for name in ["../data", "..", "", "a/b"] {
            assert!(matches!(volumes.remove_copy(Shelf::Replicas, name), Err(VolumeError::InvalidName(_))), "{name}");
        }
    }

    #[tokio::test]
    async fn content_that_is_a_link_does_not_move() {
        let root = tempfile::tempdir().unwrap();
        let volumes = with_data(root.path()).await;
        assert!(volumes.movable("data").is_ok());
        fs::rename(root.path().join("data/_data"), root.path().join("data/real")).unwrap();
        std::os::unix::fs::symlink("real", root.path().join("data/_data")).unwrap();
        assert!(matches!(volumes.movable("data"), Err(VolumeError::Immovable { .. })));
    }
}
