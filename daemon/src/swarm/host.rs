//! The border between a node's membership and its machine: clock, network, disk and containers.
//!
//! The daemon implements it with the kernel (`node/host.rs`), the simulation in memory.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use ipnet::IpNet;
use skep_agent::executor::Executor;
use skep_agent::executor::files::Files;
use skep_agent::network::Network;
use skep_agent::session::SessionStatus;
use skep_agent::session::streams::StreamService;
use skep_backend::repositories::Repositories;
use skep_control::stacks::PinImages;
use skep_identity::{Dialer, LiveIdentity};
use skep_io::thread::Workers;
use skep_manager::dispatcher::Timing;
use skep_manager::raft::config::Config as RaftConfig;
use skep_manager::raft::disk::Disk;
use skep_manager::rpc::Listener;
use skep_manager::rpc::inlet::Inlet;
use skep_manager::rpc::tunnel::Tunnel;
use skep_manager::{Duties, Manager};
use skep_proto::model::{Clock, NodeDescription, NodeId};
use skep_volumes::moves::store::VolumeStore;
use skep_volumes::protection::store::CopyStore;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::addresses::Local;

#[async_trait]
pub trait Host: Send + Sync + 'static {
    fn clock(&self) -> Clock;

    /// The addresses of its interfaces, and the source address for other hosts.
    fn addresses(&self) -> (Vec<Local>, Option<IpAddr>);

    fn dialer(&self) -> Arc<dyn Dialer>;

    fn tunnel(&self) -> Arc<dyn Tunnel>;

    /// With `may_be_missing`, also on an address that the host does not have yet.
    async fn listen(&self, address: SocketAddr, may_be_missing: bool) -> io::Result<Box<dyn Listener>>;

    /// Opens or creates a manager's folder. The host may adapt `settings` to its disk.
    fn open_raft(&self, dir: &Path, settings: &mut RaftConfig) -> io::Result<Arc<dyn Disk>>;

    fn dispatcher_timing(&self) -> Timing {
        Timing::default()
    }

    /// Is called when a manager has started. It may lead before the node serves any client.
    fn manager_started(&self, _: &Arc<Manager>) {}

    fn image_pins(&self) -> Arc<dyn PinImages>;

    fn duties(&self) -> Arc<dyn Duties>;

    fn repositories(&self) -> Arc<dyn Repositories>;

    fn acme(&self) -> Arc<dyn skep_backend::authority::Authority>;

    /// Default address ranges of a new cluster.
    fn free_ranges(&self) -> anyhow::Result<Ranges>;

    /// Prepares the network for a cluster, and describes the node.
    async fn enter_cluster(&self, node: NodeId, data_path: IpAddr) -> anyhow::Result<NodeDescription>;

    async fn leave_cluster(&self) -> anyhow::Result<()>;

    /// Stops the containers of all tasks and the gateway, while no agent runs. Nothing is removed.
    async fn stop_tasks(&self);

    fn agent_parts(&self, node: NodeId, description: NodeDescription, files: Files) -> AgentParts;

    /// Starts what else runs while the node is in a cluster, such as the checks that keep its description current.
    fn accompany(self: Arc<Self>, membership: Membership, parts: &mut JoinSet<()>);
}

/// The part of the daemon's configuration that concerns the membership.
#[derive(Debug, Clone)]
pub struct Settings {
    pub root: PathBuf,
    pub listen: SocketAddr,
    pub advertise: Option<IpAddr>,
    pub data_path: Option<IpAddr>,
    pub wireguard_port: u16,
}

/// Address ranges that are free on the first node of a cluster.
pub struct Ranges {
    /// For the subnets of networks.
    pub pool: IpNet,
    /// For skep's own addresses, where the default range is not free.
    pub infra: Option<IpNet>,
}

/// What the agent needs from the host: see [`skep_agent::AgentDeps`].
pub struct AgentParts {
    pub executor: Arc<dyn Executor>,
    pub network: Arc<dyn Network>,
    pub gateway: Box<dyn skep_agent::gateway::Gateway>,
    pub streams: Arc<dyn StreamService>,
    pub volumes: Arc<dyn VolumeStore>,
    pub copies: Arc<dyn CopyStore>,
    pub instance: u64,
    /// Where the agent's state is committed.
    pub commits: Workers,
}

/// A running membership, for [`Host::accompany`].
pub struct Membership {
    pub live: LiveIdentity,
    pub session: watch::Receiver<SessionStatus>,
    /// The agent sends changes to the managers.
    pub describe: watch::Sender<NodeDescription>,
    pub data_path: IpAddr,
    /// For the connections that [knock](skep_manager::rpc::tunnel) on the WireGuard link.
    pub inlet: Inlet,
    pub stop: CancellationToken,
}
