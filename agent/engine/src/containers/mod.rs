//! The node's containers: life cycle, streams, exec, health checks, restart policies.
//!
//! Each container has a directory with a record, and, while it runs, a shim process that is its parent. The daemon has
//! one connection to each shim. After a restart it connects to them again; the containers are not interrupted.
//! Operations on one container are serialized; operations on different containers run in parallel.
//!
//! The caller resolves images, volumes and networks: this module pulls nothing, and creates no network except an empty
//! one.

mod adopt;
mod attach;
pub mod budget;
mod copy_up;
mod entry;
mod etc;
mod exec;
mod files;
mod filesystem;
mod first_content;
mod flushed_copy;
mod freeze;
mod health;
mod history;
mod identity;
mod intent;
mod joined;
mod lease;
mod lifecycle;
mod load;
mod log;
mod memory;
mod network;
mod rebind;
mod record;
mod restart;
mod run;
mod shim;
mod shm;
mod shutdown;
mod spawn;
mod start;
mod stats;
mod stop;
mod streams;
mod top;
mod update;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use skep_io::thread::blocking;
use skep_proto::model::container::Driver;
use skep_proto::model::engine::{Container, ContainerConfig, ImageConfig, NetworkMode, ResolvedMount};
use skep_proto::model::{ContainerId, Health, Timestamp};
use tokio::sync::{Semaphore, broadcast, watch};

use self::entry::Entry;
use self::record::Record;
use self::spawn::Shims;
use crate::runtime::cdi;
use crate::runtime::cgroups::Cgroups;
use crate::runtime::programs::Runtimes;
use crate::runtime::rootfs::OverlayApi;
use crate::runtime::warmup::Warmup;
use crate::volumes::Leases;

pub use skep_shim::clock::boot_time;

pub use self::adopt::boot_id;
pub use self::filesystem::Changed;
pub use self::freeze::Frozen;
pub use self::intent::Intent;
pub use self::stats::Reading;
pub use self::streams::{Attached, StreamSelection};

/// Events that a subscriber may lag behind.
const EVENTS: usize = 1024;

/// Containers that are created or cleaned up in parallel: each uses a thread, and all share the disk.
const MAX_PARALLEL: usize = 16;

#[derive(Debug, Clone)]
pub struct Config {
    /// Directory of all containers, on a file system that overlays support.
    pub root: PathBuf,
    /// The executable `skep-shim`.
    pub shim: PathBuf,
    /// Absolute path of the containers' parent cgroup (`/skep/n1`).
    pub cgroup_parent: String,
    pub overlay: OverlayApi,
    /// Log driver of containers that ask for none; `None` for json-file without options.
    pub log: Option<Driver>,
    /// OCI runtimes beside the built-in one.
    pub runtimes: Runtimes,
    pub parse_cdi: cdi::Parser,
    pub clock: fn() -> Timestamp,
}

/// An image whose layers are unpacked.
#[derive(Debug, Clone, Default)]
pub struct ImageRef {
    /// Digest of its configuration, `sha256:…`.
    pub id: String,
    /// Unpacked layers in overlay form, lowest first.
    pub layers: Vec<PathBuf>,
    /// Defaults for containers.
    pub config: ImageConfig,
}

#[derive(Debug, Clone)]
pub struct NewContainer {
    pub config: ContainerConfig,
    pub image: ImageRef,
    /// Resolved mounts, with volumes as paths. The caller has created missing bind sources.
    pub mounts: Vec<ResolvedMount>,
}

/// Settings that are known only at the start.
#[derive(Debug, Clone, Default)]
pub struct StartOptions {
    /// `Sandbox`, `Host`, `None` or `Container`. The caller has turned bridges and named networks into a sandbox.
    pub network: NetworkMode,
    /// `None` keeps the existing files.
    pub etc: Option<EtcContents>,
    /// Secrets and configs, kept in memory only while the container runs. A restart by the policy does not have them,
    /// so they are only for containers that their owner restarts.
    pub files: Vec<ContainerFile>,
    /// A restart by its owner, which is counted. As in a pod of Kubernetes, it empties the writable layer, unless the
    /// container has an [`Intent`].
    pub again: bool,
    /// A container whose IPC namespace is shared if it still runs. Otherwise there is a new one.
    pub ipc_of: Option<ContainerId>,
    /// Variables that describe linked containers. Those of the container and its image take precedence.
    pub linked_env: Vec<String>,
}

/// A read-only file in a container. Its `Debug` does not show the content.
#[derive(Clone, PartialEq, Eq)]
pub struct ContainerFile {
    /// Absolute path in the container.
    pub target: String,
    pub uid: u32,
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
    pub data: bytes::Bytes,
}

impl ContainerFile {
    /// Begins the target of a variable. No path does.
    const VARIABLE: &str = "env:";

    /// A variable of the first process that is in no record and no configuration: the shim reads it from memory.
    pub fn variable(name: &str, data: bytes::Bytes) -> Self {
        Self { target: format!("{}{name}", Self::VARIABLE), uid: 0, gid: 0, mode: 0o400, data }
    }
}

impl std::fmt::Debug for ContainerFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ContainerFile({}, {} bytes)", self.target, self.data.len())
    }
}

/// Content of the container's files in `/etc`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcContents {
    pub hostname: String,
    pub hosts: String,
    pub resolv_conf: String,
}

/// The condition that [`Containers::wait`] waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WaitCondition {
    #[default]
    NotRunning,
    /// The end of the current or next run.
    NextExit,
    Removed,
}

/// A change of a container. Read the current state from [`Containers::inspect`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub id: ContainerId,
    pub kind: EventKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    Create,
    Start,
    /// The kernel killed a process because memory ran out.
    Oom,
    Die {
        exit_code: i32,
    },
    Destroy,
    Kill {
        signal: i32,
    },
    /// The container was stopped on request.
    Stop,
    Pause,
    Unpause,
    Rename {
        old: String,
    },
    /// A client did something with the container that the engine only passes on, such as `attach`.
    Used {
        action: String,
        attributes: BTreeMap<String, String>,
    },
    ExecCreate(ExecEvent),
    ExecStart(ExecEvent),
    ExecDie {
        exec: ExecEvent,
        exit_code: i32,
    },
}

/// The exec session of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecEvent {
    pub id: String,
    /// The command line, joined by blanks.
    pub command: String,
}

/// Errors of containers. Texts are Docker's where clients match them.
#[derive(Debug, thiserror::Error)]
pub enum ContainerError {
    #[error("No such container: {0}")]
    NotFound(String),
    #[error("No such exec instance: {0}")]
    NoSuchExec(String),
    /// The container has no file with this path.
    #[error("Could not find the file {0}")]
    NoSuchFile(String),
    /// The container or a mount in it may only be read.
    #[error("{0}")]
    ReadOnly(&'static str),
    /// A name is taken, or the container's state does not allow the operation.
    #[error("{0}")]
    Conflict(String),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The container's process could not be started.
    #[error("{0}")]
    StartFailed(String),
    #[error("{context}")]
    Internal {
        /// What was being done, like `mounting the root file system`.
        context: &'static str,
        source: io::Error,
    },
}

impl ContainerError {
    pub(crate) fn internal(context: &'static str, source: io::Error) -> Self {
        Self::Internal { context, source }
    }
}

/// The containers of a node. Cheap to clone.
#[derive(Clone)]
pub struct Containers {
    inner: Arc<Inner>,
}

struct Inner {
    config: Config,
    cgroups: Cgroups,
    shims: Shims,
    warmup: Warmup,
    /// A permit for each of [`MAX_PARALLEL`].
    permits: Semaphore,
    index: RwLock<Index>,
    execs: Mutex<HashMap<String, Arc<exec::Session>>>,
    watched: stats::Watched,
    loads: load::Loads,
    budget: budget::Budget,
    leases: OnceLock<Leases>,
    history: OnceLock<Arc<crate::history::History>>,
    removed_logs: history::RemovedLogs,
    /// The node's memory in bytes.
    memory: u64,
    /// Counts removals, for unique directory names.
    removals: AtomicU64,
    events: broadcast::Sender<Event>,
}

#[derive(Default)]
struct Index {
    by_id: HashMap<ContainerId, Arc<Entry>>,
    by_name: HashMap<String, ContainerId>,
    /// The directories of containers whose record could not be read.
    unreadable: Vec<PathBuf>,
    /// The containers that have just removed themselves, oldest first.
    departed: std::collections::VecDeque<Departed>,
}

struct Departed {
    id: ContainerId,
    at: std::time::Instant,
    exit_code: i32,
}

impl Containers {
    /// Those of these CDI devices that the node has.
    pub async fn described_devices(&self, mut names: BTreeSet<String>) -> BTreeSet<String> {
        if !names.is_empty() {
            let parse = self.inner.config.parse_cdi;
            let described = skep_io::task::spawn_blocking(move || cdi::described(parse)).await.unwrap_or_default();
            names.retain(|name| described.contains(name));
        }
        names
    }

    /// Opens the containers in `config.root`: connects to running ones, and handles earlier exits.
    ///
    /// # Errors
    /// When the directory cannot be used or there are no cgroups. An unreadable record affects only its own container.
    pub async fn open(config: Config) -> Result<Self, ContainerError> {
        let failed = |context| move |e| ContainerError::internal(context, e);
        std::fs::create_dir_all(&config.root).map_err(failed("creating the containers' directory"))?;
        let cgroups = Cgroups::detect(&config.cgroup_parent).map_err(failed("finding cgroups"))?;
        let inner = Inner {
            shims: Shims::new(&config, &cgroups),
            config,
            cgroups,
            warmup: Warmup::default(),
            permits: Semaphore::new(MAX_PARALLEL),
            index: RwLock::default(),
            execs: Mutex::default(),
            watched: stats::Watched::default(),
            loads: load::Loads::default(),
            budget: budget::Budget::default(),
            leases: OnceLock::new(),
            history: OnceLock::new(),
            removed_logs: history::RemovedLogs::default(),
            memory: node_memory(),
            removals: AtomicU64::default(),
            events: broadcast::channel(EVENTS).0,
        };
        let containers = Self { inner: Arc::new(inner) };
        containers.adopt_all().await?;
        Ok(containers)
    }

    /// Subscribes to events. A subscriber that lags must read [`Containers::list`] again.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.inner.events.subscribe()
    }

    /// All containers, newest first; only running ones unless `all`.
    pub fn list(&self, all: bool) -> Vec<Container> {
        self.views(|record| all || record.state.pid != 0)
    }

    /// The containers with a configuration that is wanted, newest first. To take them from [`Self::list`] for each of
    /// hundreds of containers would copy all of them each time.
    pub fn select(&self, is_wanted: impl Fn(&ContainerConfig) -> bool) -> Vec<Container> {
        self.views(|record| is_wanted(&record.config))
    }

    /// The containers that have the volume, newest first.
    pub fn with_volume(&self, name: &str) -> Vec<Container> {
        self.views(|record| record.has_volume(name))
    }

    /// `source` is the name of a volume, or an absolute path.
    pub fn writing_to(&self, source: &str) -> Vec<Container> {
        self.views(|record| record.writes_to(source))
    }

    fn views(&self, is_wanted: impl Fn(&Record) -> bool) -> Vec<Container> {
        let mut wanted = self.entries();
        wanted.retain(|entry| entry.read(&is_wanted));
        let mut views: Vec<Container> = wanted.iter().map(|entry| self.view_with_lease(entry)).collect();
        views.sort_by_key(|c| (std::cmp::Reverse(c.created_at), c.config.id));
        views
    }

    /// Reads from the configurations of all containers without copying them.
    pub fn gather<T>(&self, read: impl Fn(&ContainerConfig) -> Vec<T>) -> Vec<T> {
        self.entries().iter().flat_map(|entry| entry.read(|record| read(&record.config))).collect()
    }

    pub fn inspect(&self, id: ContainerId) -> Result<Container, ContainerError> {
        self.entry(id).map(|entry| self.view_with_lease(&entry))
    }

    pub fn exists(&self, id: ContainerId) -> bool {
        self.inner.index.read().by_id.contains_key(&id)
    }

    /// Finds a container by id, name, the name of its identity, or unique id prefix, in Docker's order.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`], and [`ContainerError::Invalid`] for an ambiguous prefix.
    pub fn find(&self, reference: &str) -> Result<ContainerId, ContainerError> {
        let reference = reference.trim_prefix('/');
        if let Ok(id) = reference.parse::<ContainerId>() {
            return self.entry(id).map(|e| e.id);
        }
        let index = self.inner.index.read();
        if let Some(id) = index.by_name.get(reference) {
            return Ok(*id);
        }
        drop(index);
        if let Some(id) = self.with_identity(reference).last() {
            return Ok(*id);
        }
        let index = self.inner.index.read();
        let prefix = reference.to_ascii_lowercase();
        let mut found = index.by_id.keys().filter(|id| !prefix.is_empty() && id.to_string().starts_with(&prefix));
        match (found.next(), found.next()) {
            (Some(id), None) => Ok(*id),
            (Some(_), Some(_)) => {
                Err(ContainerError::Invalid(format!("multiple IDs found with provided prefix: {reference}")))
            }
            _ => Err(ContainerError::NotFound(reference.to_owned())),
        }
    }

    /// Subscribes to a container's health; `None` without a health check and before the first start.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`].
    pub fn health(&self, id: ContainerId) -> Result<watch::Receiver<Option<Health>>, ContainerError> {
        Ok(self.entry(id)?.health.subscribe())
    }

    fn entries(&self) -> Vec<Arc<Entry>> {
        let index = self.inner.index.read();
        index.by_id.values().cloned().collect()
    }

    fn entry(&self, id: ContainerId) -> Result<Arc<Entry>, ContainerError> {
        let index = self.inner.index.read();
        index.by_id.get(&id).cloned().ok_or_else(|| ContainerError::NotFound(id.to_string()))
    }

    /// The cgroup hierarchies with the container's parent cgroup.
    fn cgroups_of(&self, entry: &Entry) -> Cgroups {
        entry.read(|record| self.inner.cgroups.below(&record.config.cgroup.parent))
    }

    /// Publishes what a client did with a container, after the events before it.
    pub fn note_use(&self, id: ContainerId, action: &str, attributes: BTreeMap<String, String>) {
        self.publish(id, EventKind::Used { action: action.to_owned(), attributes });
    }

    fn publish(&self, id: ContainerId, kind: EventKind) {
        // Fails only without subscribers.
        let _ = self.inner.events.send(Event { id, kind });
    }
}

fn node_memory() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram * u64::from(info.mem_unit)
}

impl From<tokio::task::JoinError> for ContainerError {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::internal("running blocking work", io::Error::other(error))
    }
}
