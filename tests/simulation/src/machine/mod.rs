//! One simulated machine. The daemon's own [`NodeSwarm`] runs on it, with its manager and its agent.

pub mod clock;
pub mod containers;
pub mod disk;
mod host;
mod net;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use rand::Rng;
use rand::rngs::StdRng;
use skep_backend::Swarm;
use skep_daemon::config::CLUSTER_PORT;
use skep_daemon::swarm::NodeSwarm;
use skep_daemon::swarm::host::Settings;
use skep_manager::Manager;
use skep_proto::model::NodeId;
use skep_proto::model::view::NetworkView;
use tokio::runtime::Handle;

use clock::WallClock;
use containers::Runtime;
use disk::MachineDisk;

pub struct Machine {
    pub name: String,
    pub address: IpAddr,
    pub clock: Arc<Mutex<WallClock>>,
    pub disk: Mutex<MachineDisk>,
    pub containers: Arc<Runtime>,
    /// The view that its kernel was last configured with.
    pub view: Arc<Mutex<Arc<NetworkView>>>,
    /// How long its disk takes to flush.
    flush: Duration,
    daemon: Mutex<Option<Daemon>>,
    /// Random for each run of the daemon.
    instance: AtomicU64,
}

#[derive(Clone)]
struct Daemon {
    swarm: Arc<NodeSwarm>,
    runtime: Handle,
    /// Each open request has a clone.
    requests: Arc<()>,
}

/// No lock is ever contended, and a panic ends the run.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Machine {
    /// Its files are in a folder of its name, below the current one.
    pub fn new(name: String, address: IpAddr, rng: &mut StdRng) -> std::io::Result<Self> {
        let slowest_flush = if rng.random_ratio(1, 10) { 150 } else { 8 };
        Ok(Self {
            clock: Arc::new(Mutex::new(WallClock::TRUE)),
            disk: Mutex::new(MachineDisk::create(Path::new(&name))?),
            containers: Arc::new(Runtime::new(Duration::from_millis(rng.random_range(2..200)), address)),
            view: Arc::default(),
            flush: Duration::from_millis(rng.random_range(1..slowest_flush)),
            daemon: Mutex::default(),
            instance: AtomicU64::default(),
            name,
            address,
        })
    }

    /// The daemon, from its start until it is killed.
    pub async fn run_daemon(self: Arc<Self>) -> turmoil::Result {
        let settings = Settings {
            root: self.name.clone().into(),
            listen: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), CLUSTER_PORT),
            advertise: Some(self.address),
            data_path: None,
            wireguard_port: 51820,
        };
        self.instance.store(rand::random(), Ordering::Relaxed);
        let swarm = Arc::new(NodeSwarm::new(settings, self.clone(), Arc::default()));
        swarm.resume().await;
        *lock(&self.daemon) =
            Some(Daemon { swarm: Arc::clone(&swarm), runtime: Handle::current(), requests: Arc::default() });
        std::future::pending().await
    }

    /// Call it before the daemon is killed.
    pub fn forget_daemon(&self) {
        *lock(&self.daemon) = None;
    }

    /// `None` while no daemon serves.
    pub fn swarm(&self) -> Option<Arc<NodeSwarm>> {
        lock(&self.daemon).as_ref().map(|daemon| Arc::clone(&daemon.swarm))
    }

    pub fn manager(&self) -> Option<Arc<Manager>> {
        self.swarm()?.manager()
    }

    /// `None` without a daemon or a cluster.
    pub fn node(&self) -> Option<NodeId> {
        self.swarm()?.status().node
    }

    /// Runs a request in the daemon, if there is one. It ends with the daemon.
    pub fn serve<F: Future<Output = ()> + Send + 'static>(&self, request: impl FnOnce(Arc<NodeSwarm>) -> F) {
        let daemon = lock(&self.daemon).clone();
        if let Some(Daemon { swarm, runtime, requests }) = daemon {
            runtime.spawn(request(swarm).map(move |()| drop(requests)));
        }
    }

    /// Whether its daemon runs and has answered all requests.
    pub fn is_idle(&self) -> bool {
        lock(&self.daemon).as_ref().is_some_and(|daemon| Arc::strong_count(&daemon.requests) == 1)
    }
}
