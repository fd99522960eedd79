//! Raft's connections to other managers, with the cluster's TLS.

use std::sync::Arc;

use skep_identity::{Connector, Expect};
use skep_proto::model::NodeId;
use tonic::transport::Channel;

use crate::raft::network::{self, ConnectError};
use crate::raft::types::{Peer, RaftId};
use crate::store::Store;
use crate::upgrade::is_outdated_member;

/// Connects to managers for Raft. The other end must be the very node that the member names.
pub struct RaftLinks {
    pub connector: Connector,
    pub store: Arc<Store>,
}

impl network::Connector for RaftLinks {
    fn connect(&self, id: RaftId, peer: &Peer) -> Result<Channel, ConnectError> {
        let error = |reason: String| ConnectError { id, address: peer.address.clone(), reason };
        let address = peer.address.parse().map_err(|_| error("not an address with a port".into()))?;
        let node: NodeId = peer.node_id.parse().map_err(|_| error("its record names no node".into()))?;
        let endpoint = network::endpoint(format!("http://{address}")).map_err(|e| error(e.to_string()))?;
        Ok(self.connector.channel_with(endpoint, address, Expect::Node(node)))
    }

    fn was_outdated(&self, id: RaftId) -> bool {
        is_outdated_member(&self.store.view(), id)
    }
}
