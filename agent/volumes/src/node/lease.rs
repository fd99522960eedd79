//! Asks the leader for the leases of volumes.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use async_trait::async_trait;
use futures_util::future::select_ok;
use parking_lot::Mutex;
use skep_agent::session::SessionStatus;
use skep_identity::{Connector, Expect};
use skep_proto::model::NodeRole;
use skep_rpc::volumes::volumes_client::VolumesClient;
use skep_wire::volumes::Names;
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::protection::store::Leader;

pub struct LeaseClient {
    connector: Connector,
    session: watch::Receiver<SessionStatus>,
    /// Kept, because a lease is renewed every few seconds.
    channels: Mutex<BTreeMap<SocketAddr, Channel>>,
}

impl LeaseClient {
    pub fn new(connector: Connector, session: watch::Receiver<SessionStatus>) -> Self {
        Self { connector, session, channels: Mutex::default() }
    }

    fn managers(&self) -> Vec<Channel> {
        let session = self.session.borrow();
        let addresses = session.managers.iter().map(|manager| manager.address).chain(session.manager);
        let mut channels = self.channels.lock();
        let channel = |address| {
            let known = channels.get(&address).cloned();
            (address, known.unwrap_or_else(|| self.connector.channel(address, Expect::Role(NodeRole::Manager))))
        };
        *channels = addresses.map(channel).collect();
        channels.values().cloned().collect()
    }
}

#[async_trait]
impl Leader for LeaseClient {
    /// All managers are asked at once, so that one that does not answer costs no time.
    async fn grants_lease(&self, volumes: &[String]) -> bool {
        let ask = |manager| {
            Box::pin(async move { VolumesClient::new(manager).lease(Names { names: volumes.to_vec() }).await })
        };
        let managers = self.managers();
        !managers.is_empty() && select_ok(managers.into_iter().map(ask)).await.is_ok()
    }
}
