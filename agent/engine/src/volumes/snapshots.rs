//! Snapshots on disk. They outlive their volume, and only an operator removes one.
//!
//! These functions block.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};
use skep_proto::model::protection::is_name;
use skep_proto::model::recovery::Snapshot;
use skep_proto::model::{Labels, Timestamp};

use super::copies::{read_metadata, write_json};
use super::{CONTENT, Shelf, VolumeError, Volumes, storage, sync};

const DESCRIPTION: &str = "snapshot.json";

#[derive(Default, Serialize, Deserialize)]
struct Description {
    format: u32,
    at: Timestamp,
    size: u64,
}

/// A directory for a copy of a volume. It is deleted unless it becomes a snapshot, also after a crash.
pub struct Draft {
    volumes: Volumes,
    pub dir: PathBuf,
}

impl Drop for Draft {
    fn drop(&mut self) {
        // What remains is deleted at the next start.
        drop(self.volumes.0.discard(&self.dir));
    }
}

impl Volumes {
    /// # Errors
    /// [`VolumeError::InvalidName`], [`VolumeError::SnapshotExists`].
    pub fn draft_snapshot(&self, volume: &str, name: &str) -> Result<Draft, VolumeError> {
        if self.snapshot_dir(volume, name)?.exists() {
            return Err(VolumeError::SnapshotExists { volume: volume.to_owned(), name: name.to_owned() });
        }
        Ok(self.draft())
    }

    /// A new path on the file system of the volumes.
    pub fn draft(&self) -> Draft {
        Draft { volumes: self.clone(), dir: self.0.tmp() }
    }

    /// The draft's `_data` must be complete and durable.
    ///
    /// # Errors
    /// [`VolumeError::NotFound`], [`VolumeError::Storage`].
    pub fn save_snapshot(&self, draft: &Draft, volume: &str, name: &str) -> Result<Snapshot, VolumeError> {
        self.0.describe(&draft.dir, self.get(volume)?.labels)?;
        self.keep_as_snapshot(&draft.dir, volume, name)?;
        Ok(read(&self.snapshot_dir(volume, name)?, volume, name))
    }

    /// Turns a volume into a snapshot, if it exists. No container may run with it.
    ///
    /// # Errors
    /// [`VolumeError::Storage`].
    pub fn set_aside(&self, volume: &str, name: &str) -> Result<(), VolumeError> {
        if self.get(volume).is_err() {
            return Ok(());
        }
        let dir = self.0.root.join(volume);
        if dir.exists() {
            self.keep_as_snapshot(&dir, volume, name)?;
        }
        self.0.forget(&mut self.0.volumes(), volume);
        self.0.changed.notify_one();
        Ok(())
    }

    /// Takes a directory that looks like that of a volume.
    pub(super) fn keep_as_snapshot(&self, dir: &Path, volume: &str, name: &str) -> Result<(), VolumeError> {
        let description = Description { format: 1, at: (self.0.clock)(), size: crate::disk::used(&dir.join(CONTENT)) };
        write_json(&dir.join(DESCRIPTION), &description)?;
        sync(dir)?;
        let parent = self.use_copy(Shelf::Snapshots, volume)?;
        let path = self.snapshot_dir(volume, name)?;
        renameat_with(CWD, dir, CWD, &path, RenameFlags::NOREPLACE).map_err(|e| storage("create", &path, e.into()))?;
        [&*parent, dir.parent().unwrap_or(&parent)].into_iter().try_for_each(sync)
    }

    /// Of all volumes, by volume and time.
    ///
    /// # Errors
    /// [`VolumeError::Storage`].
    pub fn snapshots(&self) -> Result<Vec<Snapshot>, VolumeError> {
        let mut all = Vec::new();
        for (volume, _) in self.copies(Shelf::Snapshots)? {
            let dir = self.copy_dir(Shelf::Snapshots, &volume)?;
            let entries = fs::read_dir(&dir).map_err(|e| storage("read directory", &dir, e))?.flatten();
            let names = entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| is_name(name));
            all.extend(names.map(|name| read(&dir.join(&name), &volume, &name)));
        }
        all.sort();
        Ok(all)
    }

    /// The content of a snapshot, and the labels of its volume.
    ///
    /// # Errors
    /// [`VolumeError::NoSnapshot`], [`VolumeError::Storage`].
    pub fn open_snapshot(&self, volume: &str, name: &str) -> Result<(PathBuf, Labels), VolumeError> {
        let dir = self.existing_snapshot(volume, name)?;
        Ok((dir.join(CONTENT), read_metadata(&dir)?.labels))
    }

    /// # Errors
    /// [`VolumeError::NoSnapshot`], [`VolumeError::Storage`].
    pub fn remove_snapshot(&self, volume: &str, name: &str) -> Result<Snapshot, VolumeError> {
        let dir = self.existing_snapshot(volume, name)?;
        let removed = read(&dir, volume, name);
        self.0.discard(&dir).map(|()| removed)
    }

    fn existing_snapshot(&self, volume: &str, name: &str) -> Result<PathBuf, VolumeError> {
        let missing = || VolumeError::NoSnapshot { volume: volume.to_owned(), name: name.to_owned() };
        Some(self.snapshot_dir(volume, name)?).filter(|dir| dir.exists()).ok_or_else(missing)
    }

    fn snapshot_dir(&self, volume: &str, name: &str) -> Result<PathBuf, VolumeError> {
        if !is_name(name) {
            return Err(VolumeError::InvalidName(format!(
                "a snapshot's name has letters, digits and _.- only, not {name:?}"
            )));
        }
        Ok(self.copy_dir(Shelf::Snapshots, volume)?.join(name))
    }
}

/// One whose description is damaged is listed too, so that it can be restored or removed.
fn read(dir: &Path, volume: &str, name: &str) -> Snapshot {
    let description = fs::read(dir.join(DESCRIPTION)).ok().and_then(|text| serde_json::from_slice(&text).ok());
    let Description { at, size, .. } = description.unwrap_or_default();
    Snapshot { volume: volume.to_owned(), at, name: name.to_owned(), node: String::new(), size }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::NewVolume;
    use super::*;

    async fn open(root: &Path) -> Volumes {
        Volumes::open(root.into(), Arc::new(|| Timestamp(5))).await.unwrap()
    }

    /// A volume `data` with the text "old", and a complete copy for epoch 7 with "new".
    async fn with_copy(root: &Path) -> (Volumes, PathBuf) {
        let volumes = open(root).await;
        let made = volumes.create(NewVolume { name: "data".into(), ..NewVolume::default() }).await.unwrap();
        fs::write(made.mountpoint.join("file"), "old").unwrap();
        let dir = volumes.use_copy(Shelf::Replicas, "data").unwrap();
        fs::create_dir(dir.join(CONTENT)).unwrap();
        fs::write(dir.join("_data/file"), "new").unwrap();
        volumes.complete_copy(&dir, 7, [("k".into(), "v".into())].into()).unwrap();
        (volumes, dir)
    }

    fn texts(volumes: &Volumes) -> [String; 2] {
        [volumes.get("data").unwrap().mountpoint, volumes.open_snapshot("data", "replaced-7").unwrap().0]
            .map(|dir| fs::read_to_string(dir.join("file")).unwrap())
    }

    #[tokio::test]
    async fn replaced_data_becomes_a_snapshot_however_often_the_step_is_repeated() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, dir) = with_copy(root.path()).await;
        volumes.replace_with(&dir, "data", 7).unwrap();
        let volumes = open(root.path()).await;
        volumes.replace_with(&dir, "data", 7).unwrap();
        assert_eq!((texts(&volumes), volumes.sealed_at("data")), (["new".into(), "old".into()], Some(7)));
        assert_eq!((&*volumes.get("data").unwrap().labels["k"], volumes.snapshots().unwrap().len()), ("v", 1));
    }

    #[tokio::test]
    async fn a_crash_after_the_exchange_loses_neither_copy() {
        let root = tempfile::tempdir().unwrap();
        let (_, dir) = with_copy(root.path()).await;
        renameat_with(CWD, &dir, CWD, root.path().join("data"), RenameFlags::EXCHANGE).unwrap();
        let volumes = open(root.path()).await;
        volumes.replace_with(&dir, "data", 7).unwrap();
        assert_eq!(texts(&volumes), ["new", "old"]);
    }

    #[tokio::test]
    async fn a_volume_that_is_set_aside_is_a_snapshot_and_no_volume() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, _) = with_copy(root.path()).await;
        (0..2).for_each(|_| volumes.set_aside("data", "diverged-9").unwrap());
        let volumes = open(root.path()).await;
        assert_eq!((volumes.list(), &*volumes.snapshots().unwrap()[0].name), (vec![], "diverged-9"));
        for name in ["..", "../data", "", "a/b"] {
            assert!(matches!(volumes.remove_snapshot("data", name), Err(VolumeError::InvalidName(_))), "{name}");
        }
        volumes.remove_snapshot("data", "diverged-9").unwrap();
        assert_eq!(volumes.snapshots().unwrap(), []);
    }
}
