//! gRPC between managers: the client for openraft, and the service for the node's server.
//!
//! [`Connector`] and the node's server provide the transport, so that both TLS and simulated networks are possible.

mod client;
mod server;
mod wire;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::version::{CLUSTER_VERSION, OLDEST_RELEASE, Outdated};
use skep_rpc::raft::raft_client::RaftClient;
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint};

use super::rivalry::Rivalry;
use super::types::{Peer, RaftId};

pub(crate) use client::Network;
pub use server::Service;

/// Largest gRPC message in bytes. Messages are smaller by construction: 1 MiB of entries and one further entry, or a
/// snapshot chunk of 1 MiB.
pub const MESSAGE_LIMIT: usize = 4 << 20;

const TO: &str = "skep-raft-to";
const FROM: &str = "skep-raft-from";
const CLUSTER: &str = "skep-cluster";
/// The cluster version of the caller. Releases before 0.7.0 send none.
const VERSION: &str = "skep-version";
/// Ends the cluster's id in calls to a member that was outdated when it was last seen. If it still is, it takes the
/// call for one of another cluster, and so applies no entry by rules that it lacks.
const IF_UPGRADED: char = '+';

#[derive(Debug, thiserror::Error)]
#[error("cannot dial manager {id} at {address}: {reason}")]
pub struct ConnectError {
    pub id: RaftId,
    pub address: String,
    pub reason: String,
}

/// Creates channels to other managers.
///
/// A channel must verify that it reached the requested node, by its certificate. It should connect when it is first
/// used, and reconnect by itself. Build it from [`endpoint`], which sets the timeouts that these links need.
pub trait Connector: Send + Sync + 'static {
    /// Creates a channel to the manager `id`.
    fn connect(&self, id: RaftId, peer: &Peer) -> Result<Channel, ConnectError>;

    /// Whether the manager `id` ran a release that is too old when it last described itself.
    fn was_outdated(&self, id: RaftId) -> bool;
}

/// An endpoint for `uri` (`http://host:port`; the connector adds TLS) with keepalive and timeouts for Raft.
///
/// Without HTTP/2 keepalive, a connection that lost packets for a while could stay open and unusable forever.
pub fn endpoint(uri: String) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(uri)?
        .connect_timeout(Duration::from_secs(3))
        .tcp_nodelay(true)
        .http2_keep_alive_interval(Duration::from_millis(500))
        .keep_alive_timeout(Duration::from_millis(2500))
        .keep_alive_while_idle(true)
        // A follower that is far behind may receive several messages at once.
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20))
}

/// Channels to the other managers, one for each member and address. Clones share them.
#[derive(Clone)]
pub(crate) struct Links {
    from: RaftId,
    cluster: Arc<str>,
    connector: Arc<dyn Connector>,
    open: Arc<Mutex<HashMap<RaftId, (Peer, Channel)>>>,
    /// The present addresses of members. openraft continues to use the address from when replication to a member began.
    moved: Arc<Mutex<HashMap<RaftId, Peer>>>,
    /// When each member last answered any call.
    answered: Arc<Mutex<HashMap<RaftId, Instant>>>,
    is_muted: Arc<AtomicBool>,
    rivalry: Arc<Mutex<Rivalry>>,
}

impl Links {
    pub(crate) fn new(from: RaftId, cluster: [u8; 16], connector: Arc<dyn Connector>) -> Self {
        Self {
            from,
            cluster: hex::encode(cluster).into(),
            connector,
            open: Default::default(),
            moved: Default::default(),
            answered: Default::default(),
            is_muted: Default::default(),
            rivalry: Default::default(),
        }
    }

    pub(super) fn rivalry(&self) -> MutexGuard<'_, Rivalry> {
        self.rivalry.lock()
    }

    fn record_answer(&self, id: RaftId) {
        self.answered.lock().insert(id, Instant::now());
    }

    pub(crate) fn has_answered(&self, id: RaftId, within: Duration) -> bool {
        let answered = self.answered.lock();
        answered.get(&id).is_some_and(|at| at.elapsed() < within)
    }

    /// A leader that no majority answers is muted, so that the members that it still reaches can elect another one. It
    /// sends pings in the place of heartbeats, which do not count as calls of a leader.
    pub(crate) fn mute(&self, is_muted: bool) {
        self.is_muted.store(is_muted, Ordering::Relaxed);
    }

    fn is_muted(&self) -> bool {
        self.is_muted.load(Ordering::Relaxed)
    }

    /// Updates the members' addresses from the latest membership.
    pub(crate) fn learn<'a>(&self, members: impl Iterator<Item = (&'a RaftId, &'a Peer)>) {
        let members: HashMap<RaftId, Peer> = members.map(|(id, peer)| (*id, peer.clone())).collect();
        self.open.lock().retain(|id, _| members.contains_key(id));
        *self.moved.lock() = members;
    }

    /// A client for the manager `id`, on an open channel if there is one. `peer` is used if the membership does not
    /// contain the manager.
    pub(crate) fn client(&self, id: RaftId, peer: &Peer) -> Result<RaftClient<Channel>, ConnectError> {
        let now = self.moved.lock().get(&id).cloned();
        let peer = now.as_ref().unwrap_or(peer);
        let mut open = self.open.lock();
        let channel = match open.get(&id) {
            Some((known, channel)) if known == peer => channel.clone(),
            _ => {
                let channel = self.connector.connect(id, peer)?;
                open.insert(id, (peer.clone(), channel.clone()));
                channel
            }
        };
        drop(open);
        Ok(RaftClient::new(channel).max_decoding_message_size(MESSAGE_LIMIT).max_encoding_message_size(MESSAGE_LIMIT))
    }

    /// Creates a request to the manager `to`.
    pub(crate) fn request<T>(&self, to: RaftId, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert(TO, to.into());
        metadata.insert(FROM, self.from.into());
        metadata.insert(VERSION, CLUSTER_VERSION.into());
        let mut cluster = self.cluster.to_string();
        if self.connector.was_outdated(to) {
            cluster.push(IF_UPGRADED);
        }
        metadata.insert(CLUSTER, MetadataValue::try_from(cluster).expect("hexadecimal digits are valid metadata"));
        request
    }

    /// Replaces the answer of a member that is still outdated, which is about another cluster.
    fn explain(&self, member: RaftId, refusal: Status) -> Status {
        if refusal.code() != tonic::Code::FailedPrecondition || !self.connector.was_outdated(member) {
            return refusal;
        }
        Status::failed_precondition(format!(
            "that manager runs a release before {OLDEST_RELEASE}: upgrade all nodes, as with `skep cluster upgrade`"
        ))
    }

    /// Refuses the call of a member whose release is too old.
    fn check_version(&self, metadata: &MetadataMap, caller: RaftId) -> Result<(), Status> {
        if !metadata.contains_key(VERSION) && self.connector.was_outdated(caller) {
            return Err(Status::failed_precondition(Outdated.to_string()));
        }
        Ok(())
    }
}

/// Refuses a call for another member or cluster. Returns the caller.
fn check_addressee(metadata: &MetadataMap, me: RaftId, cluster: &str) -> Result<RaftId, Status> {
    let text = |key: &str| metadata.get(key).and_then(|value| value.to_str().ok());
    let number = |key: &str| text(key).and_then(|value| value.parse::<RaftId>().ok());
    if text(CLUSTER).map(|id| id.trim_end_matches(IF_UPGRADED)) != Some(cluster) {
        return Err(Status::failed_precondition("this manager belongs to another cluster"));
    }
    match number(TO) {
        Some(to) if to == me => {}
        Some(to) => {
            return Err(Status::failed_precondition(format!("this is raft member {me}, the call is for member {to}")));
        }
        None => return Err(Status::invalid_argument("the call names no addressee")),
    }
    number(FROM).ok_or_else(|| Status::invalid_argument("the call names no sender"))
}

/// A boxed stream, as tonic's generated traits require.
type Replies<T> = std::pin::Pin<Box<dyn futures_util::Stream<Item = Result<T, Status>> + Send>>;
