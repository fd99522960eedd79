//! Copies of volumes that no container sees, and how one takes the place of its volume.
//!
//! These functions block. The caller runs one at a time for a name.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use skep_archive::remove::remove_tree;
use skep_proto::model::recovery::replaced_name;
use skep_proto::model::{Labels, Timestamp};

use super::moves::{read_seal, unless_missing, write_seal};
use super::{
    CONTENT, Inner, METADATA, Metadata, NewVolume, VolumeError, Volumes, create_dir, options, storage, sync, volume_of,
};

/// A kind of copies. Each has a directory within `volumes/`, so that a rename works where that is a file system of its
/// own. No volume's name begins with a dot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shelf {
    Replicas,
    Standbys,
    Mirrors,
    Snapshots,
}

impl Volumes {
    /// Creates a volume with the content of another, to which nothing may write. It exists whole or not at all. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::NotFound`], [`VolumeError::Immovable`], [`VolumeError::Storage`].
    pub fn create_from(&self, source: &str, new: NewVolume) -> Result<(), VolumeError> {
        options::check_name(&new.name)?;
        let source = self.movable(source)?.mountpoint;
        let tmp = self.0.tmp();
        create_dir(&tmp)?;
        let copy = || {
            crate::sent_files::copy_tree(&source, &skep_archive::open_folder(&tmp)?, CONTENT.as_bytes())?;
            Ok(rustix::fs::syncfs(std::fs::File::open(&tmp)?)?)
        };
        let saved = copy()
            .map_err(|error| storage("copy", &source, error))
            .and_then(|()| self.0.save(&mut self.0.volumes(), &tmp, new));
        // The next start of the daemon removes it otherwise.
        saved.map(drop).inspect_err(|_| drop(remove_tree(&tmp)))
    }

    /// The directory of a copy. It need not exist.
    ///
    /// # Errors
    /// [`VolumeError::InvalidName`].
    pub fn copy_dir(&self, shelf: Shelf, name: &str) -> Result<PathBuf, VolumeError> {
        options::check_name(name)?;
        Ok(self.0.shelf(shelf).join(name))
    }

    /// Creates that directory, which only root can enter. The copy counts as new from now on.
    ///
    /// # Errors
    /// [`VolumeError::InvalidName`], [`VolumeError::Storage`].
    pub fn use_copy(&self, shelf: Shelf, name: &str) -> Result<PathBuf, VolumeError> {
        let dir = self.copy_dir(shelf, name)?;
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        created.map_err(|e| storage("create directory", &dir, e))?;
        let device = |path: &Path| fs::metadata(path).ok().map(|found| std::os::unix::fs::MetadataExt::dev(&found));
        // It would be found out in a failover, when the copy cannot be renamed.
        if matches!(shelf, Shelf::Standbys) && device(&dir) != device(&self.0.root) {
            return Err(storage(
                "keep a standby on another file system, in",
                &dir,
                std::io::ErrorKind::CrossesDevices.into(),
            ));
        }
        self.0.touch(&dir)?;
        [&self.0.shelf(shelf), &self.0.root].into_iter().try_for_each(|parent| sync(parent))?;
        Ok(dir)
    }

    /// # Errors
    /// [`VolumeError::InvalidName`], [`VolumeError::Storage`].
    pub fn remove_copy(&self, shelf: Shelf, name: &str) -> Result<(), VolumeError> {
        self.0.discard(&self.copy_dir(shelf, name)?)
    }

    /// The names of the copies, with the time since each was last used.
    ///
    /// # Errors
    /// [`VolumeError::Storage`].
    pub fn copies(&self, shelf: Shelf) -> Result<Vec<(String, Duration)>, VolumeError> {
        let dir = self.0.shelf(shelf);
        let now = (self.0.clock)();
        let entries = unless_missing(fs::read_dir(&dir)).map_err(|e| storage("read directory", &dir, e))?;
        let copy = |entry: fs::DirEntry| {
            let seconds = u64::try_from(entry.metadata().ok()?.mtime()).unwrap_or_default();
            let name = entry.file_name().into_string().ok().filter(|name| options::check_name(name).is_ok())?;
            Some((name, now.since(Timestamp(seconds.saturating_mul(1000)))))
        };
        Ok(entries.into_iter().flatten().flatten().filter_map(copy).collect())
    }

    /// Renames a copy, if it exists.
    ///
    /// # Errors
    /// [`VolumeError::InvalidName`], [`VolumeError::Storage`].
    pub fn rename_copy(&self, shelf: Shelf, from: &str, to: &str) -> Result<(), VolumeError> {
        let from = self.copy_dir(shelf, from)?;
        unless_missing(fs::rename(&from, self.copy_dir(shelf, to)?)).map_err(|e| storage("rename", &from, e))?;
        sync(&self.0.shelf(shelf))
    }

    /// Marks a directory, whose `_data` is complete and durable, as the new data of an attempt.
    ///
    /// # Errors
    /// [`VolumeError::Storage`].
    pub fn complete_copy(&self, dir: &Path, epoch: u64, labels: Labels) -> Result<(), VolumeError> {
        self.0.describe(dir, labels)?;
        write_seal(dir, epoch)
    }

    pub fn is_complete_copy(&self, dir: &Path, epoch: u64) -> bool {
        read_seal(dir) == Some(epoch)
    }

    /// Makes such a directory the volume, sealed at `epoch`. A volume of that name becomes a snapshot, and is never
    /// missing in between. No container may run with it. Can be repeated after a crash.
    ///
    /// # Errors
    /// [`VolumeError::InvalidName`], [`VolumeError::Immovable`], [`VolumeError::Storage`].
    pub fn replace_with(&self, dir: &Path, name: &str, epoch: u64) -> Result<(), VolumeError> {
        options::check_name(name)?;
        if self.sealed_at(name) != Some(epoch) {
            let path = self.0.root.join(name);
            let exists = path.exists();
            if exists {
                self.movable(name)?;
            }
            let metadata = read_metadata(dir)?;
            // As a volume's directory: other users may traverse it.
            fs::set_permissions(dir, fs::Permissions::from_mode(0o701)).map_err(|e| storage("change", dir, e))?;
            let mut volumes = self.0.volumes();
            let flags = if exists { RenameFlags::EXCHANGE } else { RenameFlags::NOREPLACE };
            renameat_with(CWD, dir, CWD, &path, flags).map_err(|e| storage("replace", &path, e.into()))?;
            self.0.forget(&mut volumes, name);
            volumes.insert(name.to_owned(), volume_of(&self.0.root, name, metadata));
            self.0.seals().insert(name.to_owned(), epoch);
            self.0.changed.notify_one();
        }
        sync(&self.0.root)?;
        if dir.exists() { self.keep_as_snapshot(dir, name, &replaced_name(epoch)) } else { Ok(()) }
    }

    /// How old the standby copies on this node are, by volume.
    pub fn standby_ages(&self) -> BTreeMap<String, Duration> {
        let now = (self.0.clock)();
        self.0.standbys.borrow().iter().map(|(name, at)| (name.clone(), now.since(*at))).collect()
    }

    pub fn show_standby(&self, name: &str, at: Option<Timestamp>) {
        self.0.standbys.send_modify(|all| {
            all.remove(name);
            all.extend(at.map(|at| (name.to_owned(), at)));
        });
    }
}

impl Inner {
    pub(super) fn shelf(&self, shelf: Shelf) -> PathBuf {
        self.root.join(match shelf {
            Shelf::Replicas => ".replicas",
            Shelf::Standbys => ".standbys",
            Shelf::Mirrors => ".mirrors",
            Shelf::Snapshots => ".snapshots",
        })
    }

    pub(super) fn touch(&self, dir: &Path) -> Result<(), VolumeError> {
        let now = UNIX_EPOCH + Duration::from_millis((self.clock)().0);
        fs::File::open(dir).and_then(|dir| dir.set_modified(now)).map_err(|e| storage("set the time of", dir, e))
    }

    /// Deletes a directory, if it exists. A crash leaves all of it or nothing under its name.
    pub(super) fn discard(&self, dir: &Path) -> Result<(), VolumeError> {
        let tmp = self.tmp();
        match unless_missing(fs::rename(dir, &tmp)) {
            Ok(None) => Ok(()),
            Ok(Some(())) => {
                sync(&self.root)?;
                remove_tree(&tmp).map_err(|e| storage("remove", &tmp, e))
            }
            // A rename can need space.
            Err(_) => remove_tree(dir).map_err(|e| storage("remove", dir, e)),
        }
    }

    /// Writes the `volume.json` of a copy.
    pub(super) fn describe(&self, dir: &Path, labels: Labels) -> Result<(), VolumeError> {
        write_json(
            &dir.join(METADATA),
            &Metadata {
                format: 1,
                created_at: (self.clock)(),
                labels,
                options: Default::default(),
                driver: Default::default(),
            },
        )
    }
}

pub(super) fn read_metadata(dir: &Path) -> Result<Metadata, VolumeError> {
    let path = dir.join(METADATA);
    fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?)).map_err(|e| storage("read", &path, e))
}

pub(super) fn write_json(path: &Path, value: &impl serde::Serialize) -> Result<(), VolumeError> {
    let written = fs::File::create(path).and_then(|mut file| {
        file.write_all(&serde_json::to_vec(value)?)?;
        file.sync_all()
    });
    written.map_err(|e| storage("write", path, e))
}
