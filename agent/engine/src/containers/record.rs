//! A container's record on disk: `containers/<id>/container.json`, always replaced as a whole.
//!
//! The kernel and the shim have the true state of a running container; the record has its configuration and last known
//! state. It changes often, and is not flushed. A container that must survive a power cut therefore has a
//! [flushed copy](super::flushed_copy) of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use skep_io::file::{self, Kind};
use skep_proto::model::engine::{
    ContainerConfig, ContainerState, ContainerStatus, NetworkMode, ResolvedMount, ResolvedProcess,
};
use skep_proto::model::{HealthStatus, Timestamp};

/// Format of the file. Raised when older daemons could not read it.
const FORMAT: u32 = 1;
const FILE: &str = "container.json";
const FLUSHED: &str = "container.flushed.json";
/// An empty file, which shows that the container was not lasting, even when its record is lost.
const DISPOSABLE: &str = "disposable";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    format: u32,
    pub config: ContainerConfig,
    pub created_at: Timestamp,
    /// Digest of the image's configuration.
    pub image_id: String,
    /// Unpacked layers, lowest first.
    pub layers: Vec<PathBuf>,
    /// Configuration and image combined.
    pub process: ResolvedProcess,
    /// Ports that the image or the client declared.
    pub exposed: Vec<(skep_proto::model::service::Protocol, u16)>,
    mounts: Vec<MountRecord>,
    /// The last known state.
    pub state: ContainerState,
    /// Restarts by the policy since the last manual start.
    pub restart_count: u32,
    /// Stopped by a user: the policy does not restart it.
    pub stopped_by_hand: bool,
    /// The last run did not end by itself, but through a client, its owner, or the end of the machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_stopped: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub intent: Option<super::Intent>,
    /// The network of the last start, for restarts by the policy.
    pub network: NetworkMode,
    /// Variables that its links gave it at the last start.
    #[serde(default)]
    pub linked_env: Vec<String>,
    /// The boot in which it last ran; after a reboot none of its processes exist.
    pub boot: String,
    /// The last health status; `None` without a health check and before the first start.
    #[serde(default)]
    pub health: Option<HealthStatus>,
    /// Processes of this run that were killed for lack of memory, and reported.
    #[serde(default)]
    pub oom_kills: u64,
}

/// Why a directory has no usable record.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The container's creation did not finish.
    #[error("there is no record")]
    Missing,
    /// Nothing that matters is lost with it.
    #[error("the record of a disposable container is damaged")]
    Disposable,
    #[error(transparent)]
    Unreadable(io::Error),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct MountRecord {
    kind: String,
    name: String,
    source: PathBuf,
    target: String,
    writable: bool,
    propagation: String,
}

impl Record {
    pub fn new(
        config: ContainerConfig,
        process: ResolvedProcess,
        image: &super::ImageRef,
        mounts: &[ResolvedMount],
        now: Timestamp,
    ) -> Self {
        Self {
            format: FORMAT,
            // A task is started with the network of its configuration, so its start need not rewrite the record.
            network: config.network.clone(),
            config,
            created_at: now,
            image_id: image.id.clone(),
            layers: image.layers.clone(),
            process,
            exposed: image.config.exposed.clone(),
            mounts: mounts.iter().map(MountRecord::from).collect(),
            state: ContainerState {
                status: ContainerStatus::Created,
                pid: 0,
                exit_code: 0,
                error: String::new(),
                oom_killed: false,
                started_at: None,
                finished_at: None,
            },
            restart_count: 0,
            stopped_by_hand: false,
            was_stopped: false,
            intent: None,
            linked_env: Vec::new(),
            boot: String::new(),
            health: None,
            oom_kills: 0,
        }
    }

    pub fn mounts(&self) -> Vec<ResolvedMount> {
        self.mounts.iter().map(ResolvedMount::from).collect()
    }

    /// `sources` are by target.
    pub fn set_mount_sources(&mut self, sources: &BTreeMap<String, PathBuf>) {
        for mount in &mut self.mounts {
            if let Some(source) = sources.get(&mount.target) {
                mount.source.clone_from(source);
            }
        }
    }

    pub fn has_volume(&self, name: &str) -> bool {
        self.mounts.iter().any(|mount| mount.kind == "volume" && mount.name == name)
    }

    /// Names of the volumes that are mounted for writing.
    pub fn written_volumes(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter(|mount| mount.kind == "volume" && mount.writable).map(|mount| mount.name.as_str())
    }

    /// `source` is the name of a volume, or an absolute path.
    pub fn writes_to(&self, source: &str) -> bool {
        self.written_volumes().any(|name| name == source)
            || self.mounts.iter().any(|mount| {
                mount.kind == "bind" && mount.writable && std::path::Path::new(&mount.source).starts_with(source)
            })
    }

    /// Whether the container must survive a power cut. The others are removed when they end, or their task is replaced
    /// after a boot.
    pub fn is_lasting(&self) -> bool {
        match self.config.task {
            Some(_) => self.intent.is_some() && self.state.started_at.is_some(),
            None => !self.config.auto_remove,
        }
    }

    /// Whether both say the same about what the container is, and whether it runs after a boot.
    pub fn boots_like(&self, other: &Self) -> bool {
        self.config == other.config
            && self.mounts == other.mounts
            && self.intent == other.intent
            && self.stopped_by_hand == other.stopped_by_hand
            && (self.state.pid == 0) == (other.state.pid == 0)
    }

    /// Reads the record in `dir`, or its flushed copy if a power cut has damaged it.
    ///
    /// # Errors
    /// When neither can be read, or the record is that of a later release.
    pub fn load(dir: &Path) -> Result<Self, LoadError> {
        let error = match Self::read(&dir.join(FILE)) {
            Ok(record) => return Ok(record),
            Err(error) => error,
        };
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::InvalidData if dir.join(FLUSHED).exists() => {
                let record = Self::read(&dir.join(FLUSHED)).map_err(LoadError::Unreadable)?;
                if let Err(error) = record.save(dir) {
                    tracing::warn!(path = %dir.display(), %error, "cannot replace the damaged record of a container");
                }
                Ok(record)
            }
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Err(LoadError::Missing),
            io::ErrorKind::InvalidData if dir.join(DISPOSABLE).exists() => Err(LoadError::Disposable),
            _ => Err(LoadError::Unreadable(error)),
        }
    }

    /// Fails with `InvalidData` for a damaged file, and with `Unsupported` for one that a later release may have
    /// written.
    fn read(path: &Path) -> io::Result<Self> {
        let record: Self = serde_json::from_slice(&fs::read(path)?).map_err(|error| {
            let kind = if error.is_data() { io::ErrorKind::Unsupported } else { io::ErrorKind::InvalidData };
            io::Error::new(kind, error)
        })?;
        if record.format != FORMAT {
            let text = format!("{FILE} has format {}, this daemon reads format {FORMAT}", record.format);
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
        Ok(record)
    }

    /// Writes the first record of a container. From then on, the next start can deal with a damaged one.
    ///
    /// # Errors
    /// As [`Self::save_flushed`].
    pub fn save_new(&self, dir: &Path) -> io::Result<()> {
        if self.is_lasting() {
            self.save_flushed(dir)?;
            file::flush_name(dir)?;
        } else {
            fs::File::create(dir.join(DISPOSABLE))?;
        }
        self.save(dir)
    }

    /// Adds what [`Self::save_new`] writes to the directory of an earlier release, and renews a flushed copy that is
    /// outdated or damaged.
    ///
    /// # Errors
    /// As [`Self::save_flushed`].
    pub fn complete_files(&self, dir: &Path) -> io::Result<()> {
        if !self.is_lasting() && !dir.join(FLUSHED).exists() {
            return fs::File::create(dir.join(DISPOSABLE)).map(drop);
        }
        let is_current = Self::read(&dir.join(FLUSHED)).is_ok_and(|copy| copy.boots_like(self));
        if is_current { Ok(()) } else { self.save_flushed(dir) }
    }

    /// Replaces the record in `dir` atomically.
    ///
    /// # Errors
    /// As write(2) and rename(2).
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        file::replace(&dir.join(FILE), &serde_json::to_vec(self)?, Kind::Volatile)
    }

    /// Replaces the flushed copy in `dir`. That also flushes the name of the record, so after a power cut the record is
    /// either damaged or at least as new as the copy.
    ///
    /// # Errors
    /// As write(2), fsync(2) and rename(2).
    pub fn save_flushed(&self, dir: &Path) -> io::Result<()> {
        file::replace(&dir.join(FLUSHED), &serde_json::to_vec(self)?, Kind::Durable)
    }
}

impl From<&ResolvedMount> for MountRecord {
    fn from(m: &ResolvedMount) -> Self {
        Self {
            kind: m.kind.to_owned(),
            name: m.name.clone(),
            source: m.source.clone(),
            target: m.target.clone(),
            writable: m.writable,
            propagation: m.propagation.clone(),
        }
    }
}

impl From<&MountRecord> for ResolvedMount {
    fn from(m: &MountRecord) -> Self {
        Self {
            kind: match m.kind.as_str() {
                "volume" => "volume",
                "tmpfs" => "tmpfs",
                _ => "bind",
            },
            name: m.name.clone(),
            source: m.source.clone(),
            target: m.target.clone(),
            writable: m.writable,
            propagation: m.propagation.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fixture::config;

    const DAMAGED: [&[u8]; 3] = [b"", br#"{"format":1,"conf"#, &[0; 64]];

    fn plain(auto_remove: bool) -> Record {
        let config = ContainerConfig { task: None, auto_remove, ..config() };
        Record::new(config, ResolvedProcess::default(), &super::super::ImageRef::default(), &[], Timestamp(7))
    }

    #[test]
    fn the_flushed_copy_stands_in_for_a_damaged_record() {
        let dir = tempfile::tempdir().unwrap();
        plain(false).save_new(dir.path()).unwrap();
        for damaged in DAMAGED {
            fs::write(dir.path().join(FILE), damaged).unwrap();
            assert_eq!(Record::load(dir.path()).unwrap(), plain(false));
        }
        fs::write(dir.path().join(FILE), "").unwrap();
        fs::write(dir.path().join(FLUSHED), "").unwrap();
        assert!(matches!(Record::load(dir.path()), Err(LoadError::Unreadable(_))));
    }

    #[test]
    fn only_a_disposable_container_is_given_up_with_its_record() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(Record::load(dir.path()), Err(LoadError::Missing)));
        fs::write(dir.path().join(FILE), "").unwrap();
        assert!(matches!(Record::load(dir.path()), Err(LoadError::Unreadable(_))));
        plain(true).save_new(dir.path()).unwrap();
        for damaged in DAMAGED {
            fs::write(dir.path().join(FILE), damaged).unwrap();
            assert!(matches!(Record::load(dir.path()), Err(LoadError::Disposable)));
        }
    }

    #[test]
    fn the_record_of_a_later_release_is_neither_replaced_nor_given_up() {
        for auto_remove in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            plain(auto_remove).save_new(dir.path()).unwrap();
            fs::write(dir.path().join(FILE), r#"{"format":2}"#).unwrap();
            assert!(matches!(Record::load(dir.path()), Err(LoadError::Unreadable(_))));
        }
    }

    #[test]
    fn the_container_of_an_earlier_release_gets_a_flushed_copy() {
        let dir = tempfile::tempdir().unwrap();
        plain(false).save(dir.path()).unwrap();
        plain(false).complete_files(dir.path()).unwrap();
        fs::write(dir.path().join(FILE), "").unwrap();
        assert_eq!(Record::load(dir.path()).unwrap(), plain(false));
    }

    #[test]
    fn a_record_without_the_settings_of_later_releases_is_readable() {
        let dir = tempfile::tempdir().unwrap();
        let image = super::super::ImageRef::default();
        let record = Record::new(config(), ResolvedProcess::default(), &image, &[], Timestamp(7));
        let mut old = serde_json::to_value(&record).unwrap();
        old["config"]["cgroup"] = serde_json::json!({"cpu_shares": 512, "memory_swap": -1});
        old["config"]["isolation"] = serde_json::json!({"host_pid": true, "system_paths_unconfined": true});
        fs::write(dir.path().join(FILE), old.to_string()).unwrap();
        let read = Record::load(dir.path()).unwrap().config;
        assert_eq!((read.cgroup.cpu_shares, read.cgroup.memory_swap, read.cgroup.swappiness), (512, -1, None));
        assert!(read.isolation.host_pid && read.isolation.system_paths_unconfined && !read.isolation.shareable_ipc);
    }
}
