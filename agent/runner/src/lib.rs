//! The one way to run a container on this node.
//!
//! ```text
//!  skep-agent       containers of tasks ───────┐            ┌─ images, containers, volumes (skep-engine)
//!  skep-containers  Docker's API on this node ─┼─> Runner ──┤
//!  skep-builder     steps of image builds ─────┘            └─ NetworkLayer: sandboxes (an adapter in the daemon)
//! ```
//!
//! A caller describes a container and its connection; [`Runner`] does the rest, in this order:
//! `create` -> `connect` -> `start` -> `stop` -> `release` -> `forget`. Each call can be repeated.
//!
//! Invariants: the image of a container is held as long as the container exists. One operation at a time changes the
//! sandbox and the containers of an [`Owner`]. A volume is not unmounted while a container that uses it is being
//! started.

mod connection;
mod create;
mod defaults;
pub mod engine_error;
mod error;
pub mod etc;
mod freeze;
pub mod links;
mod locks;
mod mounts;
pub mod network;
mod owner;
pub mod page;
mod release;
pub mod sandbox_socket;
mod start;
mod volume_lease;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use skep_engine::containers::Containers;
use skep_engine::images::{ImageRef, Images};
use skep_engine::volumes::Volumes;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::ContainerStatus;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard};

pub use skep_engine::containers::boot_time;

pub use self::connection::Connection;
pub use self::defaults::ContainerDefaults;
pub use self::error::RunError;
pub use self::freeze::Frozen;
pub use self::locks::KeyLocks;
pub use self::network::NetworkLayer;
pub use self::owner::Owner;
pub use self::release::volumes_of;
pub use self::start::Start;

/// The parts of a node that the runner puts together.
pub struct RunnerParts {
    pub images: Images,
    pub containers: Containers,
    pub volumes: Volumes,
    pub network: Arc<dyn NetworkLayer>,
}

/// Runs the containers of this node. Cheap to clone; all clones share their locks.
#[derive(Clone)]
pub struct Runner {
    pub images: Images,
    pub containers: Containers,
    pub volumes: Volumes,
    pub network: Arc<dyn NetworkLayer>,
    owners: Arc<KeyLocks<Owner>>,
    /// By name. Shared while a container that uses the volume is created or started; locked to unmount or remove the
    /// volume.
    volume_locks: Arc<KeyLocks<String>>,
    /// By volume. Locked while it is changed whether the volume requires a lease.
    lease_locks: Arc<KeyLocks<String>>,
    leases: Arc<Mutex<BTreeMap<ContainerId, Lease>>>,
    defaults: Arc<ContainerDefaults>,
}

/// What is released after the removal of a container, when its record no longer exists.
#[derive(Default)]
struct Lease {
    /// Keeps the layers of the image; `None` when the image was lost.
    _image: Option<ImageRef>,
    /// Keeps the layers of a lost image.
    _layers: Option<skep_engine::images::Hold>,
    /// All its volumes, to be unmounted when no other container uses them.
    used: BTreeSet<String>,
    /// Anonymous volumes that are removed with the container.
    volumes: Vec<String>,
}

impl Runner {
    /// Holds the images of all containers that exist. Unused images may be removed only after this.
    pub fn new(parts: RunnerParts) -> Self {
        let RunnerParts { images, containers, volumes, network } = parts;
        containers.enforce_leases(volumes.leases().clone());
        let leases =
            containers.list(true).iter().map(|found| (found.config.id, release::lease_of(&images, found))).collect();
        Self {
            images,
            containers,
            volumes,
            network,
            owners: Arc::default(),
            volume_locks: Arc::default(),
            lease_locks: Arc::default(),
            leases: Arc::new(Mutex::new(leases)),
            defaults: Arc::default(),
        }
    }

    /// Applies the operator's defaults to containers that are created from now on.
    #[must_use]
    pub fn with_defaults(self, defaults: ContainerDefaults) -> Self {
        Self { defaults: Arc::new(defaults), ..self }
    }

    /// Waits until no other operation changes the sandbox and the containers of the owner.
    pub async fn lock(&self, owner: Owner) -> OwnedRwLockWriteGuard<()> {
        self.owners.lock(owner).await
    }

    /// Keeps volumes mounted while containers that use them are created or started.
    pub async fn share_volumes(&self, names: BTreeSet<String>) -> Vec<OwnedRwLockReadGuard<()>> {
        let mut guards = Vec::with_capacity(names.len());
        // One after the other in the order of their names, so that two callers cannot wait for each other.
        for name in names {
            guards.push(self.volume_locks.share(name).await);
        }
        guards
    }

    /// Waits until no container that uses the volume is being created or started.
    pub async fn lock_volume(&self, name: &str) -> OwnedRwLockWriteGuard<()> {
        self.volume_locks.lock(name.to_owned()).await
    }

    fn leases(&self) -> MutexGuard<'_, BTreeMap<ContainerId, Lease>> {
        // Changed by single inserts and removals.
        self.leases.lock()
    }
}

/// Whether a container runs, or waits to be restarted by its policy: then it still needs its sandbox and its volumes.
pub fn is_live(status: ContainerStatus) -> bool {
    match status {
        ContainerStatus::Running | ContainerStatus::Paused | ContainerStatus::Restarting => true,
        ContainerStatus::Created | ContainerStatus::Removing | ContainerStatus::Exited | ContainerStatus::Dead => false,
    }
}
