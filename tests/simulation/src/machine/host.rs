//! What the daemon gets from a simulated machine.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use skep_agent::executor::files::Files;
use skep_agent::network::{Network, NetworkError};
use skep_agent::session::streams::StreamService;
use skep_agent::state::Placement;
use skep_backend::BoxDuplex;
use skep_backend::control::Resolve;
use skep_backend::stacks::PinImages;
use skep_daemon::swarm::addresses::Local;
use skep_daemon::swarm::host::{AgentParts, Host, Membership, Ranges};
use skep_identity::Dialer;
use skep_manager::raft::config::Config as RaftConfig;
use skep_manager::raft::disk::Disk;
use skep_manager::raft::log::{SegmentSizes, Workers};
use skep_manager::rpc::Listener;
use skep_manager::store::CLUSTER_VERSION;
use skep_proto::model::node::WireGuard;
use skep_proto::model::task::Platform;
use skep_proto::model::view::NetworkView;
use skep_proto::model::{Clock, NodeDescription, NodeId, ServiceId, ServiceSpec};
use tokio::task::JoinSet;

use super::{Machine, lock, net};

/// As in the daemon.
const VOLUMES_INTERVAL: Duration = Duration::from_secs(1);

#[async_trait]
impl Host for Machine {
    fn clock(&self) -> Clock {
        let clock = Arc::clone(&self.clock);
        Arc::new(move || lock(&clock).now())
    }

    fn addresses(&self) -> (Vec<Local>, Option<IpAddr>) {
        (vec![("eth0".into(), self.address)], Some(self.address))
    }

    fn dialer(&self) -> Arc<dyn Dialer> {
        Arc::new(net::Tcp)
    }

    async fn listen(&self, address: SocketAddr, _: bool) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(net::Port::open(address.port()).await?))
    }

    /// With small sizes, so that a minute has many segments, snapshots and purges.
    fn open_raft(&self, dir: &Path, settings: &mut RaftConfig) -> io::Result<Arc<dyn Disk>> {
        settings.workers = Workers::Local { flush: self.flush };
        settings.segments = SegmentSizes { first: 16 << 10, largest: 16 << 10 };
        settings.snapshot_after_bytes = 8 << 10;
        settings.keep_log_bytes = 4 << 10;
        settings.keep_log_entries = 10;
        lock(&self.disk).open_raft(dir)
    }

    fn image_pins(&self) -> Arc<dyn PinImages> {
        Arc::new(Absent)
    }

    fn free_ranges(&self) -> anyhow::Result<Ranges> {
        Ok(Ranges { pool: "10.0.0.0/20".parse()?, infra: None })
    }

    async fn enter_cluster(&self, node: NodeId, data_path: IpAddr) -> anyhow::Result<NodeDescription> {
        let plugins = [("Network", "overlay"), ("Network", "bridge"), ("Volume", "local"), ("Log", "json-file")];
        let mut key = [0; 32];
        key[..16].copy_from_slice(&node.0.to_be_bytes());
        Ok(NodeDescription {
            hostname: self.name.clone(),
            platform: Platform { architecture: "x86_64".into(), os: "linux".into() },
            nano_cpus: 4_000_000_000,
            memory: 8 << 30,
            plugins: plugins.map(|(kind, name)| (kind.to_owned(), name.to_owned())).into(),
            data_path: vec![data_path],
            wireguard: Some(WireGuard { port: 51820, key, next: None }),
            ipv4_only: true,
            local_volumes: self.containers.volumes(),
            cluster_version: CLUSTER_VERSION,
            ..NodeDescription::default()
        })
    }

    async fn leave_cluster(&self) -> anyhow::Result<()> {
        *lock(&self.view) = Arc::default();
        Ok(())
    }

    fn agent_parts(&self, _: NodeId, _: NodeDescription, files: Files) -> AgentParts {
        self.containers.set_files(files);
        AgentParts {
            executor: self.containers.clone(),
            network: Arc::new(Kernel(Arc::clone(&self.view))),
            streams: Arc::new(Absent),
            instance: self.instance.load(Ordering::Relaxed),
            commits: Placement::Inline,
        }
    }

    fn accompany(self: Arc<Self>, membership: Membership, parts: &mut JoinSet<()>) {
        let Membership { describe, stop, .. } = membership;
        let announce = async move {
            loop {
                tokio::time::sleep(VOLUMES_INTERVAL).await;
                let volumes = self.containers.volumes();
                describe
                    .send_if_modified(|known| std::mem::replace(&mut known.local_volumes, volumes.clone()) != volumes);
            }
        };
        parts.spawn(async move { stop.run_until_cancelled(announce).await.unwrap_or_default() });
    }
}

struct Kernel(Arc<Mutex<Arc<NetworkView>>>);

#[async_trait]
impl Network for Kernel {
    async fn apply(&self, view: Arc<NetworkView>) -> Result<(), NetworkError> {
        *lock(&self.0) = view;
        Ok(())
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
