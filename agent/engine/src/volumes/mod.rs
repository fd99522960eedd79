//! Volumes of one node: named directories that are kept until they are removed explicitly.
//!
//! ```text
//! volumes/<name>/_data          the content
//! volumes/<name>/volume.json    labels, options, creation time
//! volumes/<name>/plugin.json    the same of a volume whose content a plugin has
//! volumes/<name>/mounted        where the plugin has mounted it, and since which boot
//! volumes/<name>/sealed         the epoch of a move, while no container may use the volume
//! volumes/<name>/leased         exists if containers may write to the volume only under a lease
//! volumes/.replicas/<name>/     a copy that is being received, or has moved away
//! volumes/.snapshots/<name>/<snapshot>/   like a volume's directory, with snapshot.json
//! volumes/.standbys/<name>/     standby copies of a group of volumes, by its first name
//! volumes/.mirrors/<name>/      the consistent copy that backups read
//! volumes/.trees/<key>/         sent files that read-only copies share (`sent_files/trees.rs`)
//! volumes/.reserve-<number>     space for handing volumes over from a full disk
//! volumes/.tmp-<random>         being created or removed; deleted at open
//! ```
//! rename(2) creates and removes a volume atomically, so a volume under its name is complete.

mod copies;
mod failed;
mod lease;
mod missed_write;
mod mount;
mod moves;
mod options;
mod pauses;
mod plugged;
mod plugin;
#[cfg(test)]
mod plugin_tests;
mod reserve;
mod snapshots;
#[cfg(test)]
mod tests;
mod unreadable;

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use skep_io::thread::blocking;
use skep_proto::model::engine::Volume;
use skep_proto::model::transfer::MoveProgress;
use skep_proto::model::{Labels, Timestamp};
use tokio::sync::{Notify, watch};

use skep_archive::remove::remove_tree;
pub use skep_proto::model::container::ANONYMOUS_VOLUME as ANONYMOUS;

pub use self::copies::Shelf;
pub use self::failed::DiskError;
pub use self::lease::Leases;
pub use self::missed_write::MissedWrite;
pub use self::mount::mount_of;
pub use self::pauses::LongPause;
pub use self::snapshots::Draft;
pub use crate::images::Clock;

const DRIVER: &str = "local";
const TMP_PREFIX: &str = ".tmp-";
const METADATA: &str = "volume.json";
/// The description of a plugin's volume.
const PLUGGED: &str = "plugin.json";
const CONTENT: &str = "_data";

/// Errors of volumes. Texts are Docker's where clients match them.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("get {0}: no such volume")]
    NotFound(String),
    #[error("{0}")]
    InvalidName(String),
    /// The options describe no valid mount.
    #[error("{0}")]
    InvalidOption(String),
    #[error(
        "error looking up volume plugin {0}: plugin {0:?} not found: start it, so that it has a socket in {directory}; the driver local mounts nfs and cifs itself (--opt type=nfs)",
        directory = plugin::DIRECTORY
    )]
    NoSuchDriver(String),
    #[error("volume name must be unique: {name} exists with the driver {driver}")]
    OtherDriver { name: String, driver: String },
    /// A plugin refused a call, or did not answer.
    #[error("{call} of the volume plugin {name}: {reason}")]
    Plugin { name: String, call: &'static str, reason: String },
    #[error("remove {name}: volume is in use - [{}]", containers.join(", "))]
    InUse {
        name: String,
        /// Ids of the containers that use it.
        containers: Vec<String>,
    },
    #[error(
        "the volume {0} is sealed for a move to or from another node; if `skep volume ls --cluster` shows none, `skep volume use {0} NODE` opens it, and `docker volume rm --force {0}` removes it"
    )]
    Sealed(String),
    #[error("the volume {0} has no lease: this node reaches neither the managers nor the volume's standbys")]
    NoLease(String),
    #[error("the volume {volume} has no snapshot {name} on this node")]
    NoSnapshot { volume: String, name: String },
    #[error("the volume {volume} has a snapshot {name} already: choose another name")]
    SnapshotExists { volume: String, name: String },
    #[error("the volume {name} cannot be moved or copied: {why}")]
    Immovable { name: String, why: &'static str },
    /// The mount that the volume's options describe failed.
    #[error("error while mounting volume '{}': failed to mount local volume: mount {device}:{}{hint}", target.display(), target.display())]
    Mount {
        name: String,
        target: PathBuf,
        device: String,
        /// What may be missing on the node, in brackets; empty if nothing is known.
        hint: &'static str,
        source: io::Error,
    },
    /// Reading or writing the node's own files failed.
    #[error("{context}")]
    Storage {
        /// What was being done, like `write PATH`.
        context: String,
        source: io::Error,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewVolume {
    /// Empty to generate one.
    pub name: String,
    /// Empty for `local`.
    pub driver: String,
    /// `type`, `device` and `o`.
    pub options: BTreeMap<String, String>,
    pub labels: Labels,
}

/// The volumes of this node. Cheap to clone.
#[derive(Clone)]
pub struct Volumes(Arc<Inner>);

struct Inner {
    root: PathBuf,
    clock: Clock,
    /// Volumes by name. Locked while directories change, so that memory and disk agree.
    volumes: Mutex<BTreeMap<String, Volume>>,
    /// Volumes that are being mounted or unmounted. A server that does not answer delays only its own volume.
    mounting: Mutex<HashMap<String, Weak<Mutex<()>>>>,
    plugins: plugin::Places,
    /// The epochs of sealed volumes. Locked after `volumes`.
    seals: Mutex<BTreeMap<String, u64>>,
    leases: Leases,
    /// See [`Volumes::changed`].
    changed: Notify,
    /// Of moves to this node, backups and restores.
    progress: watch::Sender<BTreeMap<String, MoveProgress>>,
    /// The moments whose data the standby copies have.
    standbys: watch::Sender<BTreeMap<String, Timestamp>>,
    /// Locked before `volumes`.
    pauses: Mutex<BTreeMap<String, LongPause>>,
    /// A name for each [`failed::FailedDisk`].
    failed: Mutex<Vec<String>>,
    /// The latest one for each group of volumes, by its first name.
    disk_errors: Mutex<BTreeMap<String, DiskError>>,
}

/// The content of `volume.json` and `plugin.json`.
#[derive(Debug, Serialize, Deserialize)]
struct Metadata {
    /// Format of the file, for later releases.
    format: u32,
    created_at: Timestamp,
    labels: Labels,
    options: BTreeMap<String, String>,
    /// Name of the plugin; empty in `volume.json`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    driver: String,
}

impl Volumes {
    /// Opens the volumes in `root`, the daemon's `volumes/` directory, which is created if it is missing.
    ///
    /// # Errors
    /// [`VolumeError::Storage`].
    pub async fn open(root: PathBuf, clock: Clock) -> Result<Self, VolumeError> {
        blocking(move || {
            create_dir(&root)?;
            let volumes = read_all(&root)?;
            let plugins = plugin::Places::default();
            let leases = Leases::read(&root, volumes.keys());
            let seals = Mutex::new(moves::read_seals(&root, volumes.keys()));
            let volumes = Mutex::new(volumes);
            Ok(Self(Arc::new(Inner {
                root,
                clock,
                volumes,
                mounting: Default::default(),
                plugins,
                seals,
                leases,
                changed: Default::default(),
                progress: Default::default(),
                standbys: Default::default(),
                failed: Default::default(),
                disk_errors: Mutex::default(),
                pauses: Default::default(),
            })))
        })
        .await
    }

    /// Looks for plugins in another directory.
    #[cfg(test)]
    fn with_plugins(self, plugins: PathBuf) -> Self {
        let inner = Arc::into_inner(self.0).expect("nothing uses the volumes yet");
        let plugins = plugin::Places { descriptions: vec![plugins.join("etc")], sockets: plugins };
        Self(Arc::new(Inner { plugins, ..inner }))
    }

    /// Names of the volume plugins that are running.
    pub fn plugins(&self) -> Vec<String> {
        plugin::names(&self.0.plugins)
    }

    /// Where read-only copies of sent files have what they share.
    pub fn trees(&self) -> crate::sent_files::Trees {
        crate::sent_files::Trees(self.0.root.join(".trees"))
    }

    /// All volumes, by name, from memory.
    pub fn list(&self) -> Vec<Volume> {
        self.0.volumes().values().cloned().collect()
    }

    pub fn get(&self, name: &str) -> Result<Volume, VolumeError> {
        self.0.volumes().get(name).cloned().ok_or_else(|| VolumeError::NotFound(name.to_owned()))
    }

    /// Bytes on disk of a volume's content.
    ///
    /// # Errors
    /// [`VolumeError::NotFound`].
    pub async fn size(&self, name: &str) -> Result<u64, VolumeError> {
        let volume = self.get(name)?;
        if volume.driver != DRIVER {
            // It may be on another machine.
            return Ok(0);
        }
        let content = volume.mountpoint;
        Ok(skep_io::task::spawn_blocking(move || crate::disk::used(&content)).await.unwrap_or_default())
    }

    /// Creates a volume, or returns the existing one of that name, whatever its options. An empty name is replaced with
    /// a generated one.
    ///
    /// # Errors
    /// [`VolumeError::InvalidName`], [`VolumeError::InvalidOption`], [`VolumeError::NoSuchDriver`], and
    /// [`VolumeError::OtherDriver`] when the existing volume does not have the requested driver.
    pub async fn create(&self, mut new: NewVolume) -> Result<Volume, VolumeError> {
        if let Ok(known) = self.get(&new.name)
            && !new.driver.is_empty()
            && known.driver != new.driver
        {
            return Err(VolumeError::OtherDriver { name: known.name, driver: known.driver });
        }
        let is_any = new.driver.is_empty() && !new.name.is_empty();
        if new.driver == DRIVER {
            new.driver.clear();
        }
        if new.name.is_empty() {
            new.name = hex::encode(rand::random::<[u8; 32]>());
            new.labels.entry(ANONYMOUS.to_owned()).or_default();
        }
        options::check_name(&new.name)?;
        if new.driver.is_empty() {
            options::parse(&new.name, &new.options)?;
        }
        let inner = self.0.clone();
        blocking(move || match new.driver.as_str() {
            "" if is_any => inner.create_named(new),
            "" => inner.create(new),
            _ => inner.create_plugged(new),
        })
        .await
    }

    /// Resolves when a local volume has been created, moved or restored since the last call. For one caller.
    pub async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// Removes a volume and its content. `containers` are the ids of the containers that use it. With `force`, a
    /// missing volume is no error, and a sealed one is removed too.
    ///
    /// # Errors
    /// [`VolumeError::NotFound`], [`VolumeError::InUse`], [`VolumeError::Sealed`].
    pub async fn remove(&self, name: &str, force: bool, containers: &[String]) -> Result<(), VolumeError> {
        if !containers.is_empty() {
            return Err(VolumeError::InUse { name: name.to_owned(), containers: containers.to_vec() });
        }
        // It may be about to become the current copy, of which a prune knows nothing yet.
        if !force && self.sealed_at(name).is_some() {
            return Err(VolumeError::Sealed(name.to_owned()));
        }
        let inner = self.0.clone();
        let name = name.to_owned();
        blocking(move || match inner.remove(&name, force) {
            Err(VolumeError::NotFound(_)) if force => Ok(()),
            result => result,
        })
        .await
    }

    /// Prepares the volume for a container: mounts the device in its options, unless it is mounted already. Returns the
    /// directory to bind into the container.
    ///
    /// # Errors
    /// [`VolumeError::NotFound`], [`VolumeError::Sealed`], [`VolumeError::Mount`].
    pub async fn mount(&self, name: &str) -> Result<PathBuf, VolumeError> {
        let volume = self.get(name)?;
        if self.sealed_at(name).is_some() {
            return Err(VolumeError::Sealed(volume.name));
        }
        if volume.driver != DRIVER {
            let inner = self.0.clone();
            return blocking(move || inner.mount_plugged(&volume)).await;
        }
        let Some(spec) = options::parse(name, &volume.options)? else { return Ok(volume.mountpoint) };
        let inner = self.0.clone();
        blocking(move || {
            // Two containers must not both mount it.
            let mounting = inner.mounting(&volume.name);
            let _one = mounting.lock();
            if !inner.volumes().contains_key(&volume.name) {
                return Err(VolumeError::NotFound(volume.name));
            }
            mount::attach(&volume.name, &spec, &volume.mountpoint)?;
            Ok(volume.mountpoint)
        })
        .await
    }

    /// Undoes `mount`. Call it when the last container that uses the volume has ended; it does nothing for volumes
    /// without options.
    ///
    /// # Errors
    /// [`VolumeError::Storage`].
    pub async fn unmount(&self, name: &str) -> Result<(), VolumeError> {
        let volume = match self.get(name) {
            Ok(volume) if volume.driver != DRIVER => {
                let inner = self.0.clone();
                return blocking(move || inner.unmount_plugged(&volume)).await;
            }
            Ok(volume) if !volume.options.is_empty() => volume,
            Ok(_) | Err(_) => return Ok(()),
        };
        let inner = self.0.clone();
        blocking(move || {
            let mounting = inner.mounting(&volume.name);
            let _one = mounting.lock();
            mount::detach(&volume.mountpoint).map_err(|e| storage("unmount", &volume.mountpoint, e))
        })
        .await
    }
}

impl std::fmt::Debug for Volumes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Volumes").field("root", &self.0.root).finish_non_exhaustive()
    }
}

impl Inner {
    fn volumes(&self) -> MutexGuard<'_, BTreeMap<String, Volume>> {
        // Changed only by single inserts and removals, so a panic leaves it consistent.
        self.volumes.lock()
    }

    /// The lock under which the volume is mounted and unmounted.
    fn mounting(&self, name: &str) -> Arc<Mutex<()>> {
        // Changed by single inserts and removals.
        let mut all = self.mounting.lock();
        if let Some(lock) = all.get(name).and_then(Weak::upgrade) {
            return lock;
        }
        all.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::default();
        all.insert(name.to_owned(), Arc::downgrade(&lock));
        lock
    }

    fn create(&self, new: NewVolume) -> Result<Volume, VolumeError> {
        let mut volumes = self.volumes();
        if let Some(volume) = volumes.get(&new.name) {
            return Ok(volume.clone());
        }
        let tmp = self.tmp();
        let content = tmp.join(CONTENT);
        create_dir(&tmp)?;
        fs::create_dir(&content).map_err(|e| storage("create directory", &content, e))?;
        // Independent of the daemon's umask, because processes of any user must be able to read the volume.
        fs::set_permissions(&content, fs::Permissions::from_mode(0o755))
            .map_err(|e| storage("create directory", &content, e))?;
        self.save(&mut volumes, &tmp, new).inspect(|_| self.changed.notify_one())
    }

    /// Writes a volume's description into its temporary directory, and puts that in place.
    fn save(&self, volumes: &mut BTreeMap<String, Volume>, tmp: &Path, new: NewVolume) -> Result<Volume, VolumeError> {
        let NewVolume { name, driver, options, labels } = new;
        let path = tmp.join(if driver.is_empty() { METADATA } else { PLUGGED });
        let metadata = Metadata { format: 1, created_at: (self.clock)(), labels, options, driver };
        let text = serde_json::to_vec(&metadata).expect("maps of text are JSON");
        fs::write(&path, text).map_err(|e| storage("write", &path, e))?;
        // A replica may have been a leased volume.
        lease::remove_mark(tmp)?;
        for flushed in [&*path, tmp] {
            sync(flushed)?;
        }
        let path = self.root.join(&name);
        fs::rename(tmp, &path).map_err(|e| storage("create", &path, e))?;
        sync(&self.root)?;
        let volume = volume_of(&self.root, &name, metadata);
        volumes.insert(name, volume.clone());
        Ok(volume)
    }

    /// With `force` also without its plugin.
    fn remove(&self, name: &str, force: bool) -> Result<(), VolumeError> {
        let known = self.volumes().get(name).cloned();
        if known.is_none()
            && let Some(offered) = self.offered(name)
        {
            return self.remove_plugged(&offered);
        }
        if let Some(volume) = known.filter(|volume| volume.driver != DRIVER) {
            match self.remove_plugged(&volume) {
                Err(VolumeError::NoSuchDriver(_)) if force => {}
                result => result?,
            }
        }
        let tmp = self.tmp();
        {
            let mut volumes = self.volumes();
            let volume = volumes.get(name).ok_or_else(|| VolumeError::NotFound(name.to_owned()))?;
            if volume.driver == DRIVER {
                // Otherwise the removal would delete files of the mounted file system.
                mount::detach(&volume.mountpoint).map_err(|e| storage("unmount", &volume.mountpoint, e))?;
            }
            let path = self.root.join(name);
            match fs::rename(&path, &tmp) {
                // Somebody has deleted its directory.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.forget(&mut volumes, name);
                    return Ok(());
                }
                moved => moved.map_err(|e| storage("remove", &path, e))?,
            }
            self.forget(&mut volumes, name);
        }
        sync(&self.root)?;
        remove_tree(&tmp).map_err(|e| storage("remove", &tmp, e))
    }

    fn forget(&self, volumes: &mut BTreeMap<String, Volume>, name: &str) {
        volumes.remove(name);
        self.seals().remove(name);
        self.leases.forget(name);
    }

    fn tmp(&self) -> PathBuf {
        self.root.join(format!("{TMP_PREFIX}{:032x}", rand::random::<u128>()))
    }
}

/// Reads the existing volumes, and deletes directories that a crash left incomplete.
fn read_all(root: &Path) -> Result<BTreeMap<String, Volume>, VolumeError> {
    let mut volumes = BTreeMap::new();
    for entry in fs::read_dir(root).map_err(|e| storage("read directory", root, e))? {
        let entry = entry.map_err(|e| storage("read directory", root, e))?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        if name.starts_with(TMP_PREFIX) {
            remove_tree(&entry.path()).map_err(|e| storage("remove", &entry.path(), e))?;
            continue;
        }
        if name.starts_with('.') {
            continue;
        }
        let plugged = entry.path().join(PLUGGED);
        let path = if plugged.exists() { plugged } else { entry.path().join(METADATA) };
        let metadata = fs::read(&path).and_then(|text| serde_json::from_slice(&text).map_err(io::Error::from));
        match metadata {
            Ok(metadata) => {
                volumes.insert(name.clone(), volume_of(root, &name, metadata));
            }
            // Kept, because it may contain data. One unreadable volume must not prevent the node's start.
            Err(error) => tracing::error!(path = %path.display(), %error, "a volume's description cannot be read"),
        }
    }
    Ok(volumes)
}

fn volume_of(root: &Path, name: &str, metadata: Metadata) -> Volume {
    Volume {
        name: name.to_owned(),
        mountpoint: if metadata.driver.is_empty() { root.join(name).join(CONTENT) } else { PathBuf::new() },
        driver: if metadata.driver.is_empty() { DRIVER.to_owned() } else { metadata.driver },
        labels: metadata.labels,
        options: metadata.options,
        created_at: metadata.created_at,
        is_global: false,
    }
}

/// Other users may traverse the directory, to reach a bind-mounted volume, but not list it.
fn create_dir(path: &Path) -> Result<(), VolumeError> {
    fs::DirBuilder::new().recursive(true).mode(0o701).create(path).map_err(|e| storage("create directory", path, e))
}

fn sync(path: &Path) -> Result<(), VolumeError> {
    fs::File::open(path).and_then(|f| f.sync_all()).map_err(|e| storage("flush", path, e))
}

fn storage(verb: &str, path: &Path, source: io::Error) -> VolumeError {
    VolumeError::Storage { context: format!("{verb} {}", path.display()), source }
}

impl From<tokio::task::JoinError> for VolumeError {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::Storage { context: "work on a volume was interrupted".into(), source: error.into() }
    }
}
