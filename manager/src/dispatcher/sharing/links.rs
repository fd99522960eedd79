//! Calls to the dispatchers of other managers.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_identity::{Connector, Expect};
use skep_proto::model::{NodeId, NodeRole};
use skep_rpc::dispatch::relay_client::RelayClient;
use skep_wire::dispatch as wire;
use tonic::transport::Channel;

use super::facts::Report;
use crate::rpc::tunnel::{self, Reach, Tunnel};

const MAX_ANSWER: usize = 64 << 20;

/// The other managers.
#[async_trait]
pub trait Managers: Send + Sync + 'static {
    /// The node of this one.
    fn own(&self) -> NodeId;

    /// See [`crate::dispatcher::Dispatcher::report`]. `None` if the manager does not answer, or serves no sessions.
    async fn report(&self, manager: SocketAddr, last: u64, leads: bool) -> Option<Report>;

    /// See [`crate::dispatcher::Dispatcher::delivered_here`].
    async fn delivered(&self, manager: SocketAddr, index: u64);

    /// Probes the node with that index from that manager, or from this one.
    async fn probe(&self, manager: Option<SocketAddr>, index: u16) -> Reach;
}

/// One connection to each manager that is called.
pub struct Links {
    connector: Connector,
    tunnel: Arc<dyn Tunnel>,
    channels: Mutex<HashMap<SocketAddr, Channel>>,
}

impl Links {
    pub fn new(connector: Connector, tunnel: Arc<dyn Tunnel>) -> Self {
        Self { connector, tunnel, channels: Mutex::default() }
    }

    pub(in crate::dispatcher) fn client(&self, manager: SocketAddr) -> RelayClient<Channel> {
        let connect = || self.connector.channel(manager, Expect::Role(NodeRole::Manager));
        let channel = self.channels.lock().entry(manager).or_insert_with(connect).clone();
        RelayClient::new(channel).max_decoding_message_size(MAX_ANSWER)
    }
}

#[async_trait]
impl Managers for Links {
    fn own(&self) -> NodeId {
        self.connector.live().identity().node
    }

    async fn report(&self, manager: SocketAddr, last: u64, leads: bool) -> Option<Report> {
        let answer = self.client(manager).report(wire::ReportRequest { last, leads }).await;
        let answer = answer.inspect_err(|status| tracing::debug!(%manager, "no report: {}", status.message()));
        Some(answer.ok()?.into_inner().into())
    }

    async fn delivered(&self, manager: SocketAddr, index: u64) {
        if let Err(status) = self.client(manager).delivered(wire::DeliveredRequest { index }).await {
            tracing::debug!(%manager, "not waiting for the gateways of a manager: {}", status.message());
        }
    }

    async fn probe(&self, manager: Option<SocketAddr>, index: u16) -> Reach {
        let Some(manager) = manager else { return tunnel::probe(&*self.tunnel, index).await };
        match self.client(manager).probe(wire::ProbeRequest { index: index.into() }).await.map(|r| r.into_inner()) {
            Ok(wire::ProbeResponse { daemon_answers: true, .. }) => Reach::Daemon,
            Ok(wire::ProbeResponse { host_answers: true, .. }) => Reach::Host,
            Ok(_) | Err(_) => Reach::Nothing,
        }
    }
}
