//! Volumes whose content a plugin has. Their directory here contains only their description.
//!
//! A plugin counts mounts, so it is asked for one when the first container needs the volume, and for its end after the last
//! one. What is mounted is remembered over restarts of the daemon, during which containers continue.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_proto::model::engine::Volume;

use super::plugin::Plugin;
use super::{Inner, NewVolume, VolumeError, Volumes, blocking, create_dir, options, storage};

const MOUNTED: &str = "mounted";

#[derive(Debug, Serialize, Deserialize)]
struct Mounted {
    /// After another boot nothing is mounted.
    boot: String,
    path: PathBuf,
    /// Distinguishes this mount from those of other nodes.
    #[serde(default = "unrecorded_id")]
    id: String,
}

/// The id of mounts whose record has none.
fn unrecorded_id() -> String {
    "skep".to_owned()
}

impl Volumes {
    /// [`Self::list`], with the volumes that only their plugins know: those that another node or program has made.
    ///
    /// # Errors
    /// [`VolumeError::Storage`].
    pub async fn list_all(&self) -> Result<Vec<Volume>, VolumeError> {
        let inner = self.0.clone();
        blocking(move || {
            let offered = Plugin::ask_all(&inner.plugins, |plugin| {
                let is_global = plugin.is_global();
                Ok(plugin.list()?.iter().filter_map(|one| described(&plugin, one, is_global)).collect::<Vec<_>>())
            });
            let mut all = inner.volumes().clone();
            for volume in offered.into_iter().flatten() {
                let known = all.entry(volume.name.clone()).or_insert_with(|| volume.clone());
                if known.driver == volume.driver {
                    known.is_global = volume.is_global;
                    known.mountpoint = volume.mountpoint;
                }
            }
            Ok(all.into_values().collect())
        })
        .await
    }

    /// [`Self::get`], also of volumes that only their plugins know.
    ///
    /// # Errors
    /// [`VolumeError::NotFound`].
    pub async fn look_up(&self, name: &str) -> Result<Volume, VolumeError> {
        let known = match self.get(name) {
            Ok(volume) if volume.driver == super::DRIVER => return Ok(volume),
            known => known,
        };
        let inner = self.0.clone();
        let name = name.to_owned();
        blocking(move || match (known, inner.offered(&name)) {
            (Ok(known), Some(told)) if told.driver == known.driver => {
                Ok(Volume { is_global: told.is_global, mountpoint: told.mountpoint, ..known })
            }
            (Err(_), Some(told)) => Ok(told),
            (known, _) => known,
        })
        .await
    }
}

/// A volume as a plugin describes it.
fn described(plugin: &Plugin, volume: &Value, is_global: bool) -> Option<Volume> {
    let name = volume["Name"].as_str().filter(|name| options::check_name(name).is_ok())?.to_owned();
    let mountpoint = volume["Mountpoint"].as_str().unwrap_or_default().into();
    Some(Volume { name, driver: plugin.name.clone(), mountpoint, is_global, ..Volume::default() })
}

fn boot() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

impl Inner {
    /// The volume of this name that a plugin has.
    pub(super) fn offered(&self, name: &str) -> Option<Volume> {
        let ask = |plugin: Plugin| Ok(described(&plugin, &plugin.get(name)?, plugin.is_global()));
        Plugin::ask_all(&self.plugins, ask).into_iter().flatten().next()
    }

    /// Without a driver and options, a name stands for the volume that a plugin has under it, as with Docker.
    pub(super) fn create_named(&self, new: NewVolume) -> Result<Volume, VolumeError> {
        let is_open = new.options.is_empty() && !self.volumes().contains_key(&new.name);
        let offered = if is_open { self.offered(&new.name) } else { None };
        match offered {
            Some(offered) => self.remember(NewVolume { driver: offered.driver, ..new }),
            None => self.create(new),
        }
    }

    pub(super) fn create_plugged(&self, new: NewVolume) -> Result<Volume, VolumeError> {
        if let Some(volume) = self.volumes().get(&new.name) {
            return Ok(volume.clone());
        }
        // Without the lock on all volumes, because the plugin may take long. It answers a second request like the first.
        Plugin::find(&self.plugins, &new.driver)?.create(&new.name, &new.options)?;
        self.remember(new)
    }

    fn remember(&self, new: NewVolume) -> Result<Volume, VolumeError> {
        let mut volumes = self.volumes();
        if let Some(volume) = volumes.get(&new.name) {
            return Ok(volume.clone());
        }
        let tmp = self.tmp();
        create_dir(&tmp)?;
        self.save(&mut volumes, &tmp, new)
    }

    pub(super) fn mount_plugged(&self, volume: &Volume) -> Result<PathBuf, VolumeError> {
        let mounting = self.mounting(&volume.name);
        let _one = mounting.lock();
        let record = self.record(&volume.name);
        if let Some(mounted) = mounted(&record) {
            return Ok(mounted.path);
        }
        let plugin = Plugin::find(&self.plugins, &volume.driver)?;
        let id = hex::encode(rand::random::<[u8; 32]>());
        let mounted = Mounted { boot: boot(), path: plugin.mount(&volume.name, &id)?, id };
        let text = serde_json::to_vec(&mounted).expect("a path and texts are JSON");
        if let Err(error) = std::fs::write(&record, text) {
            // Without the record nothing would end the mount.
            plugin.unmount(&volume.name, &mounted.id)?;
            return Err(storage("write", &record, error));
        }
        Ok(mounted.path)
    }

    pub(super) fn unmount_plugged(&self, volume: &Volume) -> Result<(), VolumeError> {
        let mounting = self.mounting(&volume.name);
        let _one = mounting.lock();
        let record = self.record(&volume.name);
        let Some(mounted) = mounted(&record) else { return Ok(()) };
        Plugin::find(&self.plugins, &volume.driver)?.unmount(&volume.name, &mounted.id)?;
        std::fs::remove_file(&record).map_err(|error| storage("remove", &record, error))
    }

    pub(super) fn remove_plugged(&self, volume: &Volume) -> Result<(), VolumeError> {
        self.unmount_plugged(volume)?;
        Plugin::find(&self.plugins, &volume.driver)?.remove(&volume.name)
    }

    fn record(&self, name: &str) -> PathBuf {
        self.root.join(name).join(MOUNTED)
    }
}

fn mounted(record: &Path) -> Option<Mounted> {
    let mounted: Mounted = serde_json::from_slice(&std::fs::read(record).ok()?).ok()?;
    (mounted.boot == boot()).then_some(mounted)
}
