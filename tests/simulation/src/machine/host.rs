//! What the daemon gets from a simulated machine.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use skep_agent::executor::files::Files;
use skep_agent::session::streams::StreamService;
use skep_backend::BoxDuplex;
use skep_backend::repositories::Repositories;
use skep_control::stacks::PinImages;
use skep_core::stacks::Resolve;
use skep_daemon::swarm::addresses::Local;
use skep_daemon::swarm::host::{AgentParts, Host, Membership, Ranges};
use skep_identity::Dialer;
use skep_manager::dispatcher::Timing;
use skep_manager::raft::config::Config as RaftConfig;
use skep_manager::raft::disk::Disk;
use skep_manager::raft::log::SegmentSizes;
use skep_manager::rpc::Listener;
use skep_manager::rpc::tunnel::Tunnel;
use skep_manager::{Duties, DutyDriver, Manager};
use skep_proto::model::node::NodeHealth;
use skep_proto::model::node::WireGuard;
use skep_proto::model::task::Platform;
use skep_proto::model::{Clock, NodeDescription, NodeId, ServiceId, ServiceSpec};
use skep_stack::Stacks;
use skep_stack::protection::{EmptyStarts, Keeper, Schedules};
use tokio::task::JoinSet;

use super::bucket::Bucket;
use super::copies::Copies;
use super::{Machine, disk, tunnel};

/// As in the daemon.
const VOLUMES_INTERVAL: Duration = Duration::from_secs(1);

/// A machine as one run of its daemon sees it.
struct Boot {
    machine: Arc<Machine>,
    version: u32,
    instance: u64,
    copies: Arc<Copies>,
}

pub fn of(machine: &Arc<Machine>) -> Arc<dyn Host> {
    let version = machine.version.load(Ordering::Relaxed);
    let copies = Arc::new(Copies::new(machine.containers.disk.clone(), machine.tcp.lock().clone()));
    Arc::new(Boot { machine: Arc::clone(machine), version, instance: rand::random(), copies })
}

#[async_trait]
impl Host for Boot {
    fn clock(&self) -> Clock {
        let clock = Arc::clone(&self.machine.clock);
        Arc::new(move || clock.lock().now())
    }

    fn addresses(&self) -> (Vec<Local>, Option<IpAddr>) {
        (vec![("eth0".into(), self.machine.address)], Some(self.machine.address))
    }

    fn dialer(&self) -> Arc<dyn Dialer> {
        Arc::new(self.machine.tcp.lock().clone())
    }

    fn tunnel(&self) -> Arc<dyn Tunnel> {
        Arc::new(tunnel::Link { tcp: self.machine.tcp.lock().clone(), routes: Arc::clone(&self.machine.routes) })
    }

    async fn listen(&self, address: SocketAddr, _: bool) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(self.machine.tcp.lock().listen(address.port())))
    }

    /// With small sizes, so that a minute has many segments, snapshots and purges.
    fn open_raft(&self, dir: &Path, settings: &mut RaftConfig) -> io::Result<Arc<dyn Disk>> {
        settings.workers = disk::WORKERS;
        settings.segments = SegmentSizes { first: 16 << 10, largest: 16 << 10 };
        if !self.machine.keeps_log {
            settings.snapshot_after_bytes = 8 << 10;
            settings.keep_log_bytes = 4 << 10;
            settings.keep_log_entries = 10;
        }
        self.machine.disk.lock().open_raft(dir)
    }

    fn dispatcher_timing(&self) -> Timing {
        // A short memory of lost sessions, so that a cluster converges soon after its faults.
        Timing { unshared_nodes: self.machine.unshared_nodes, flapping: Duration::from_secs(20), ..Timing::default() }
    }

    fn manager_started(&self, manager: &Arc<Manager>) {
        *self.machine.started_manager.lock() = Arc::downgrade(manager);
    }

    fn image_pins(&self) -> Arc<dyn PinImages> {
        Arc::new(Absent)
    }

    fn duties(&self) -> Arc<dyn Duties> {
        Arc::new(WithoutEngine)
    }

    fn repositories(&self) -> Arc<dyn Repositories> {
        Arc::new(Bucket)
    }

    fn free_ranges(&self) -> anyhow::Result<Ranges> {
        Ok(Ranges { pool: "10.0.0.0/20".parse()?, infra: None })
    }

    async fn enter_cluster(&self, node: NodeId, data_path: IpAddr) -> anyhow::Result<NodeDescription> {
        let plugins = [("Network", "overlay"), ("Network", "bridge"), ("Volume", "local"), ("Log", "json-file")];
        let mut key = [0; 32];
        key[..16].copy_from_slice(&node.0.to_be_bytes());
        Ok(NodeDescription {
            hostname: self.machine.name.clone(),
            platform: Platform { architecture: "x86_64".into(), os: "linux".into() },
            nano_cpus: 4_000_000_000,
            memory: 8 << 30,
            plugins: plugins.map(|(kind, name)| (kind.to_owned(), name.to_owned())).into(),
            data_path: vec![data_path],
            wireguard: Some(WireGuard { port: 51820, key, next: None }),
            ipv4_only: true,
            local_volumes: self.machine.containers.volumes(),
            cluster_version: self.version,
            ..NodeDescription::default()
        })
    }

    async fn leave_cluster(&self) -> anyhow::Result<()> {
        self.machine.routes.clear();
        Ok(())
    }

    async fn stop_tasks(&self) {
        for task in self.machine.containers.present() {
            self.machine.containers.kill(task);
        }
    }

    fn acme(&self) -> Arc<dyn skep_backend::authority::Authority> {
        Arc::new(super::gateway::Acme)
    }

    fn agent_parts(&self, _: NodeId, _: NodeDescription, files: Files) -> AgentParts {
        self.machine.containers.set_files(files);
        AgentParts {
            executor: self.machine.containers.clone(),
            network: self.machine.routes.clone(),
            gateway: Box::<super::gateway::Proxy>::default(),
            streams: Arc::new(Absent),
            volumes: Arc::new(self.machine.containers.disk.clone()),
            copies: self.copies.clone(),
            instance: self.instance,
            commits: disk::WORKERS,
        }
    }

    fn accompany(self: Arc<Self>, membership: Membership, parts: &mut JoinSet<()>) {
        let Membership { live, describe, inlet, stop, .. } = membership;
        let knocks = tunnel::serve(self.machine.tcp.lock().clone(), inlet);
        let knocked = stop.clone();
        parts.spawn(async move { knocked.run_until_cancelled(knocks).await.unwrap_or_default() });
        let serve = Arc::clone(&self.copies).serve_peers(live.identity().node, self.machine.address);
        let served = stop.clone();
        parts.spawn(async move { served.run_until_cancelled(serve).await.unwrap_or_default() });
        let announce = async move {
            loop {
                _ = tokio::time::timeout(VOLUMES_INTERVAL, self.machine.containers.disk.created()).await;
                let volumes = self.machine.containers.volumes();
                describe
                    .send_if_modified(|known| std::mem::replace(&mut known.local_volumes, volumes.clone()) != volumes);
                let disk_full = self.machine.has_full_disk.load(Ordering::Relaxed);
                let certificate_expires = live.current().validity.not_after;
                let health = disk_full.then(|| NodeHealth { disk_full, certificate_expires, ..NodeHealth::default() });
                describe.send_if_modified(|known| std::mem::replace(&mut known.health, health.clone()) != health);
            }
        };
        parts.spawn(async move { stop.run_until_cancelled(announce).await.unwrap_or_default() });
    }
}

/// The duties that need neither an engine nor a git host.
struct WithoutEngine;

#[async_trait]
impl Duties for WithoutEngine {
    async fn run(&self, driver: DutyDriver) {
        let schedules = driver.drive(Arc::new(Schedules { documents: driver.control.clone(), objects: None }));
        let stacks = Stacks::without_images(Arc::clone(&driver.control), Some(driver.node), disk::WORKERS);
        let points = driver.drive(Arc::new(Keeper::new(Arc::clone(&driver.points), stacks)));
        let empty_starts = driver.drive(Arc::new(EmptyStarts::new(Arc::clone(&driver.control))));
        tokio::join!(schedules, points, empty_starts);
    }
}

/// There are no registries, and no engine's API.
struct Absent;

#[async_trait]
impl PinImages for Absent {
    async fn pin(&self, _: &mut ServiceSpec, _: Option<ServiceId>, _: Resolve) {}
}

impl StreamService for Absent {
    fn serve(&self, _: BoxDuplex) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}
