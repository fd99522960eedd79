//! A container's record on disk: `containers/<id>/container.json`, always replaced as a whole.
//!
//! The kernel and the shim have the true state of a running container; the record has its configuration and last known
//! state.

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

    /// Reads the record in `dir`.
    ///
    /// # Errors
    /// When the record is missing, damaged, or has an unknown format.
    pub fn load(dir: &Path) -> io::Result<Self> {
        let record: Self = serde_json::from_slice(&fs::read(dir.join(FILE))?)?;
        if record.format != FORMAT {
            let text = format!("{FILE} has format {}, this daemon reads format {FORMAT}", record.format);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(record)
    }

    /// Replaces the record in `dir` atomically.
    ///
    /// # Errors
    /// As write(2) and rename(2).
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        file::replace(&dir.join(FILE), &serde_json::to_vec(self)?, Kind::Volatile)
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
