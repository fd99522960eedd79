//! One simulated machine. The daemon's own [`NodeSwarm`] runs on it, with its manager and its agent.

pub mod bucket;
pub mod clock;
pub mod containers;
pub mod copies;
pub mod disk;
mod gateway;
mod host;
mod net;
pub mod process;
pub mod routes;
mod tunnel;
pub mod volumes;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use clock::WallClock;
use containers::Runtime;
use disk::{Condition, MachineDisk};
use futures_util::FutureExt;
use net::Tcp;
use parking_lot::Mutex;
use process::{Pace, Process};
use rand::RngExt;
use rand::rngs::StdRng;
use routes::Routes;
use skep_control::Swarm;
use skep_daemon::swarm::NodeSwarm;
use skep_daemon::swarm::host::Settings;
use skep_manager::Manager;
use skep_proto::model::NodeId;
use skep_proto::model::node::{CLUSTER_PORT, Departure};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use turmoil::Sim;

use crate::scenario::Scenario;
use crate::trace;

pub struct Machine {
    pub name: String,
    pub address: IpAddr,
    pub clock: Arc<Mutex<WallClock>>,
    pub disk: Mutex<MachineDisk>,
    pub condition: Mutex<Condition>,
    /// What the daemon knows of `condition`, which is locked while it runs.
    has_full_disk: AtomicBool,
    pub containers: Arc<Runtime>,
    pub routes: Arc<Routes>,
    /// The cluster version that its next daemon supports.
    pub version: AtomicU32,
    keeps_log: bool,
    unshared_nodes: usize,
    tcp: Mutex<Tcp>,
    process: Mutex<Option<Process>>,
    daemon: Mutex<Option<Daemon>>,
    /// The manager that its process has started last.
    started_manager: Mutex<Weak<Manager>>,
    /// Its daemon has stopped by itself, and is to be started again.
    has_stopped: AtomicBool,
    /// It loses power when its daemon has stopped.
    shuts_down: AtomicBool,
}

#[derive(Clone)]
struct Daemon {
    swarm: Arc<NodeSwarm>,
    runtime: Handle,
    /// Each open request has a clone.
    requests: Arc<()>,
    stop: CancellationToken,
}

impl Machine {
    /// Connects a machine without power. Its files are in a folder of its name, below the current one.
    pub fn new(name: String, scenario: &Scenario, sim: &mut Sim<'_>, rng: &mut StdRng) -> io::Result<Arc<Self>> {
        let address = sim.lookup(&*name);
        let slowest_flush = if rng.random_ratio(1, 10) { 150 } else { 8 };
        let mut up_to = |ms| Duration::from_millis(rng.random_range(2..ms));
        let routes = Arc::new(Routes::new(up_to(100)));
        let machine = Arc::new(Self {
            clock: Arc::new(Mutex::new(WallClock::TRUE)),
            disk: Mutex::new(MachineDisk::create(Path::new(&name))?),
            condition: Mutex::new(Condition::sound(up_to(slowest_flush))),
            has_full_disk: AtomicBool::new(false),
            containers: Arc::new(Runtime::new(up_to(200), address, Arc::clone(&routes))),
            routes,
            version: scenario.version.into(),
            keeps_log: scenario.keeps_log,
            unshared_nodes: scenario.unshared_nodes,
            tcp: Mutex::new(Tcp::new().0),
            process: Mutex::default(),
            daemon: Mutex::default(),
            started_manager: Mutex::default(),
            has_stopped: AtomicBool::default(),
            shuts_down: AtomicBool::default(),
            name,
            address,
        });
        let booted = Arc::clone(&machine);
        sim.host(address, move || {
            let (tcp, calls) = Tcp::new();
            *booted.tcp.lock() = tcp;
            net::serve(calls)
        });
        sim.crash(address);
        Ok(machine)
    }

    /// Starts the machine and its daemon, as far as they do not run.
    pub fn start(self: &Arc<Self>, sim: &mut Sim<'_>) -> io::Result<()> {
        self.start_after(sim, async {})
    }

    /// The same, with a command that runs before the daemon.
    pub fn start_after(
        self: &Arc<Self>,
        sim: &mut Sim<'_>,
        command: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        if !sim.is_host_running(self.address) {
            sim.bounce(self.address);
        }
        if !self.has_process() {
            trace::detail(format_args!("{} starts", self.name));
            let daemon = Arc::clone(self).run_daemon();
            *self.process.lock() = Some(Process::start(command.then(|()| daemon))?);
        }
        Ok(())
    }

    async fn run_daemon(self: Arc<Self>) {
        let settings = Settings {
            root: self.name.clone().into(),
            listen: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), CLUSTER_PORT),
            advertise: Some(self.address),
            data_path: None,
            wireguard_port: 51820,
        };
        let swarm = Arc::new(NodeSwarm::new(settings, host::of(&self), Arc::default()));
        swarm.resume().await;
        let stop = CancellationToken::new();
        let daemon = Daemon {
            swarm: Arc::clone(&swarm),
            runtime: Handle::current(),
            requests: Arc::default(),
            stop: stop.clone(),
        };
        *self.daemon.lock() = Some(daemon);
        let watched = Arc::clone(&swarm);
        let removal_stop = stop.clone();
        tokio::spawn(async move { watched.watch_removal(removal_stop).await });
        swarm.keep_resuming(stop).await;
    }

    /// Lets its daemon and its disk work for `time`.
    pub fn run(&self, time: Duration) {
        if let Some(process) = &mut *self.process.lock() {
            trace::set_host(&self.name);
            let mut condition = self.condition.lock();
            self.has_full_disk.store(condition.is_full(), Ordering::Relaxed);
            condition.apply(|| process.run(time));
        }
    }

    pub fn has_process(&self) -> bool {
        self.process.lock().is_some()
    }

    /// For the present process.
    pub fn set_pace(&self, pace: Pace) {
        if let Some(process) = &mut *self.process.lock() {
            process.pace = pace;
        }
    }

    /// `SIGTERM`. When the daemon has ended, [`Self::has_stopped`] says so.
    pub fn terminate(self: &Arc<Self>, departure: Departure) {
        self.shuts_down.fetch_or(departure == Departure::Shutdown && self.has_process(), Ordering::Relaxed);
        if self.has_process() && self.swarm().is_none() {
            // It is still starting.
            self.has_stopped.store(true, Ordering::Relaxed);
        }
        let machine = Arc::clone(self);
        if let Some(daemon) = &*self.daemon.lock() {
            daemon.stop.cancel();
        }
        self.serve(|swarm| async move {
            swarm.announce(departure).await;
            swarm.stop().await;
            machine.has_stopped.store(true, Ordering::Relaxed);
        });
    }

    pub fn shuts_down(&self) -> bool {
        self.shuts_down.load(Ordering::Relaxed)
    }

    pub fn has_stopped(&self) -> bool {
        self.has_stopped.load(Ordering::Relaxed)
    }

    /// `kill -9`. Its containers continue.
    pub fn kill(&self) {
        self.has_stopped.store(false, Ordering::Relaxed);
        self.shuts_down.store(false, Ordering::Relaxed);
        let daemon = self.daemon.lock().take();
        let process = self.process.lock().take();
        *self.started_manager.lock() = Weak::new();
        trace::set_host(&self.name);
        // Values are dropped here, but a killed process closes no database.
        disk::without_writes(|| drop((daemon, process)));
    }

    /// The caller cuts its links, so that no peer learns of it. `seed` decides which unflushed writes survive.
    pub fn power_off(&self, sim: &mut Sim<'_>, seed: u64) -> io::Result<()> {
        self.kill();
        sim.crash(self.address);
        self.containers.power_off();
        self.routes.clear();
        self.condition.lock().forget_power_failure();
        self.disk.lock().lose_power(seed)
    }

    pub fn reset_connections(&self) {
        self.tcp.lock().reset();
    }

    pub fn close_port(&self, port: Option<u16>) {
        self.tcp.lock().close_port(port);
    }

    /// `None` while no daemon serves.
    pub fn swarm(&self) -> Option<Arc<NodeSwarm>> {
        self.daemon.lock().as_ref().map(|daemon| Arc::clone(&daemon.swarm))
    }

    pub fn manager(&self) -> Option<Arc<Manager>> {
        self.daemon.lock().as_ref()?.swarm.manager()
    }

    /// As [`Self::manager`], but also one that leads while its daemon is still starting. Nodes already obey it.
    pub fn acting_manager(&self) -> Option<Arc<Manager>> {
        let started = self.started_manager.lock().upgrade();
        let leading = started.filter(|manager| manager.raft().term_led().is_some());
        self.manager().or(leading)
    }

    /// `None` without a daemon or a cluster.
    pub fn node(&self) -> Option<NodeId> {
        self.swarm()?.status().node
    }

    /// Runs a request in the daemon, if there is one. It ends with the daemon.
    pub fn serve<F: Future<Output = ()> + Send + 'static>(&self, request: impl FnOnce(Arc<NodeSwarm>) -> F) {
        let daemon = self.daemon.lock().clone();
        if let Some(Daemon { swarm, runtime, requests, .. }) = daemon {
            runtime.spawn(request(swarm).map(move |()| drop(requests)));
        }
    }

    /// Whether its daemon runs and has answered all requests. One that has stopped seems to be in no cluster.
    pub fn is_idle(&self) -> bool {
        !self.has_stopped()
            && self.daemon.lock().as_ref().is_some_and(|daemon| Arc::strong_count(&daemon.requests) == 1)
    }
}
