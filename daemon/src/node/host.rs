//! The real machine, as the node's membership uses it.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use rustix::net::sockopt;
use skep_agent::executor::files::Files;
use skep_agent::gateway::Gateway;
use skep_backend::repositories::Repositories;
use skep_control::stacks::PinImages;
use skep_identity::{Dialer, TcpDialer};
use skep_io::task::erase;
use skep_io::thread::Workers;
use skep_manager::Duties;
use skep_manager::raft::config::Config as RaftConfig;
use skep_manager::raft::disk::{Disk, Folder};
use skep_manager::rpc::tunnel::Tunnel;
use skep_manager::rpc::{Listener, TcpAcceptor};
use skep_network::config::INFRA;
use skep_proto::model::{Clock, NodeDescription, NodeId};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{NodeServices, announce, now};
use crate::swarm::addresses::{self, Local};
use crate::swarm::host::{AgentParts, Host, Membership, Ranges};
use crate::{encryption, peers};

#[async_trait]
impl Host for NodeServices {
    fn clock(&self) -> Clock {
        Arc::new(now)
    }

    fn addresses(&self) -> (Vec<Local>, Option<IpAddr>) {
        addresses::of_this_host()
    }

    fn dialer(&self) -> Arc<dyn Dialer> {
        Arc::new(TcpDialer)
    }

    fn tunnel(&self) -> Arc<dyn Tunnel> {
        Arc::new(peers::WireGuardLink(Arc::clone(&self.network)))
    }

    async fn listen(&self, address: SocketAddr, may_be_missing: bool) -> io::Result<Box<dyn Listener>> {
        let listener = if may_be_missing { listen_freebind(address) } else { TcpListener::bind(address).await };
        Ok(Box::new(TcpAcceptor(listener?)))
    }

    fn open_raft(&self, dir: &Path, _: &mut RaftConfig) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(Folder::open(dir)?))
    }

    fn image_pins(&self) -> Arc<dyn PinImages> {
        self.image_pins.clone()
    }

    fn duties(&self) -> Arc<dyn Duties> {
        self.duties.clone()
    }

    fn repositories(&self) -> Arc<dyn Repositories> {
        Arc::new(self.copies.workers.clone())
    }

    fn acme(&self) -> Arc<dyn skep_backend::authority::Authority> {
        Arc::new(skep_gateway::acme::Acme)
    }

    fn free_ranges(&self) -> anyhow::Result<Ranges> {
        let layer = self.network.layer();
        Ok(Ranges { pool: layer.free_pool()?, infra: Some(layer.infra()).filter(|range| *range != INFRA.into()) })
    }

    async fn enter_cluster(&self, node: NodeId, data_path: IpAddr) -> anyhow::Result<NodeDescription> {
        self.network.enter_cluster(node, data_path).await?;
        let wireguard = encryption::announced(self.network.layer());
        Ok(NodeDescription { wireguard, ..self.description(self.network.announced(data_path).await) })
    }

    async fn leave_cluster(&self) -> anyhow::Result<()> {
        self.network.leave_cluster().await
    }

    async fn stop_tasks(&self) {
        self.containers.stop_tasks(self.config.shutdown_timeout).await;
        let mut gateway = crate::gateway::NodeGateway::new(&self.config, self.network.clone());
        if let Err(error) = gateway.apply(&Default::default(), &Default::default()).await {
            tracing::warn!(%error, "cannot stop the gateway");
        }
    }

    fn agent_parts(&self, node: NodeId, description: NodeDescription, files: Files) -> AgentParts {
        let gateway = crate::gateway::NodeGateway::new(&self.config, self.network.clone());
        AgentParts {
            executor: self.executor(node, description, files),
            network: self.network.clone(),
            gateway: Box::new(gateway.counting_in(self.containers.history().ok(), node)),
            streams: self.streams(),
            volumes: Arc::new(self.copies.volumes.clone()),
            copies: Arc::new(self.copies.clone()),
            instance: self.instance,
            commits: Workers::Threads,
        }
    }

    fn accompany(self: Arc<Self>, membership: Membership, parts: &mut JoinSet<()>) {
        let Membership { live, session, describe, data_path, inlet, stop } = membership;
        parts.spawn(erase(encryption::run(Arc::clone(&self), live.clone(), session, describe.clone(), stop.clone())));
        parts.spawn(erase(peers::serve(Arc::clone(&self), live.clone(), inlet, stop.clone())));
        let (found, paths) = watch::channel(Vec::new());
        parts.spawn(erase(self.network.layer().clone().probe_paths(found, stop.clone())));
        parts.spawn(erase(announce::health(Arc::clone(&self), paths, live, describe.clone(), stop.clone())));
        parts.spawn(erase(announce::volumes(Arc::clone(&self), describe.clone(), stop.clone())));
        parts.spawn(erase(announce::listeners(Arc::clone(&self), describe.clone(), stop.clone())));
        parts.spawn(erase(announce::addresses(self, data_path, describe, stop)));
    }
}

/// Listens on an address that this host need not have yet, as of a network card without a cable or a VPN that is down.
fn listen_freebind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        let socket = TcpSocket::new_v4()?;
        sockopt::set_ip_freebind(&socket, true)?;
        socket
    } else {
        let socket = TcpSocket::new_v6()?;
        sockopt::set_ipv6_freebind(&socket, true)?;
        socket
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(1024)
}
