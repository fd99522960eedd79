//! The node's engine for Docker's API: containers, images, volumes and networks of this node.
//!
//! [`NodeEngine`] implements [`skep_backend::Engine`]. Containers that belong to no task ("plain" ones) are run
//! here, by the [`Runner`]: each gets its sandbox at the start and loses it at its end, before the end is reported to a
//! waiting client, so that its ports and addresses are free by then. Containers of tasks can be inspected, read,
//! entered, stopped and removed here, but only the agent starts them.

mod builds;
pub mod capture;
mod doctor;
mod engine;
mod events;
mod files;
mod history;
pub mod host;
mod image_transfer;
mod images;
mod info;
mod lifecycle;
mod links;
mod listening;
pub mod networks;
mod originals;
mod recovery;
mod resources;
mod root_binds;
mod sent_files;
mod shared_binds;
mod snapshots;
mod storage;
mod storage_files;
mod streams;
mod survey;
mod taken_over;
mod top;
mod volumes;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, MutexGuard};
use skep_backend::EngineError;
use skep_backend::events::EventLog;
use skep_builder::Builds;
use skep_engine::images::{Clock, ImagePeers};
use skep_proto::model::{ContainerId, Labels};
use skep_runner::{Runner, engine_error as errors};
use tokio::sync::{RwLock, mpsc, oneshot};

use self::networks::Networks;
use self::networks::attachments::Cluster;

/// What the engine works with.
pub struct EngineParts {
    pub runner: Runner,
    /// The managers, for attachments to networks of the cluster.
    pub cluster: Cluster,
    /// Other nodes, from which an operator has images brought here.
    pub peers: Arc<dyn ImagePeers>,
    pub facts: NodeFacts,
    pub clock: Clock,
}

/// The daemon's description of its node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeFacts {
    /// Host name; also that of containers on the node's own network.
    pub name: String,
    /// The daemon's root directory.
    pub root: PathBuf,
    /// Labels of the daemon.
    pub labels: Labels,
    /// Registries that may be used without TLS.
    pub insecure_registries: Vec<String>,
    /// Addresses of the mirrors of Docker Hub.
    pub registry_mirrors: Vec<String>,
    /// Log driver of containers that ask for none.
    pub logging_driver: String,
    /// OCI runtimes beside the built-in one: name and program.
    pub runtimes: Vec<(String, String)>,
    /// Runtime of containers that ask for none; empty for the built-in one.
    pub default_runtime: String,
    /// Logical CPUs.
    pub cpus: u64,
    /// Memory in bytes.
    pub memory: u64,
    /// Containers may ask for every capability and device.
    pub allow_privileged: bool,
    /// Bridges of networks are named `br-ID`, as Docker's.
    pub docker_link_names: bool,
    /// Warnings for the operator: missing protections, missing kernel features.
    pub warnings: Vec<String>,
}

/// The engine of this node. Cheap to clone; all clones share their state.
#[derive(Clone)]
pub struct NodeEngine {
    runner: Runner,
    inner: Arc<Inner>,
}

struct Inner {
    cluster: Cluster,
    peers: Arc<dyn ImagePeers>,
    /// Unique for each installation.
    id: String,
    facts: NodeFacts,
    clock: Clock,
    networks: Networks,
    builds: Builds,
    disk_users: host::DiskUsers,
    events: EventLog,
    /// Takes requests to report when all earlier events are in `events`; `None` before they are recorded.
    recorder: Mutex<Option<mpsc::Sender<oneshot::Sender<()>>>>,
    /// Containers that could not be started after the daemon's start, because their networks were not known yet.
    pending_starts: Mutex<BTreeSet<ContainerId>>,
    /// Containers that may have attachments to networks of the cluster.
    attached: Mutex<BTreeSet<ContainerId>>,
    /// Shared while one attachment changes; exclusive while the managers are sent all of them.
    attaching: RwLock<()>,
    /// The managers may have attachments that no longer exist.
    attachments_stale: AtomicBool,
}

impl NodeEngine {
    /// Puts the engine together. Call [`Self::recover`] before anything else.
    ///
    /// # Errors
    /// When the record of networks, `network/local.json` in the root, cannot be opened or written.
    pub async fn open(parts: EngineParts) -> Result<Self, EngineError> {
        let EngineParts { runner, cluster, peers, facts, clock } = parts;
        let path = facts.root.join(networks::RECORD);
        let now = clock();
        let networks = skep_io::task::spawn_blocking(move || Networks::open(path, now))
            .await
            .unwrap_or_else(|e| Err(std::io::Error::other(e)))
            .map_err(|e| errors::internal("reading the record of networks", e))?;
        let root = facts.root.join("build");
        let images = runner.images.clone();
        let at = clock.clone();
        let builds = skep_io::task::spawn_blocking(move || Builds::open(root, images, at))
            .await
            .unwrap_or_else(|e| Err(std::io::Error::other(e)))
            .map_err(|e| errors::internal("opening the build cache", e))?;
        let id = info::engine_id(&facts.root).await.map_err(|e| errors::internal("reading the engine's id", e))?;
        let inner = Inner {
            cluster,
            peers,
            id,
            facts,
            clock,
            networks,
            builds,
            disk_users: host::DiskUsers::default(),
            events: EventLog::default(),
            recorder: Mutex::default(),
            pending_starts: Mutex::default(),
            attached: Mutex::default(),
            attaching: RwLock::default(),
            // An earlier daemon may have ended before it detached its containers.
            attachments_stale: AtomicBool::new(true),
        };
        Ok(Self { runner, inner: Arc::new(inner) })
    }

    fn pending_starts(&self) -> MutexGuard<'_, BTreeSet<ContainerId>> {
        // Changed by single inserts and removals.
        self.inner.pending_starts.lock()
    }

    fn attached(&self) -> MutexGuard<'_, BTreeSet<ContainerId>> {
        // As above.
        self.inner.attached.lock()
    }
}
