//! Access from any manager to what only the leader has, because it holds the nodes' sessions: directly on the leader,
//! by a call to it on other managers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use skep_identity::{Connector, Expect};
use skep_proto::model::session::{OpenStream, TaskVitals};
use skep_proto::model::traffic::RouteTraffic;
use skep_proto::model::{NodeId, NodeRole, ServiceId, TaskId};
use skep_proto::wire::dispatch as wire;
use skep_proto::wire::dispatch::relay_client::RelayClient;
use tonic::Code;
use tonic::transport::Channel;

use super::{RequestStream, StreamError};
use crate::control::Vitals;
use crate::dispatcher::leader_state::lock;
use crate::dispatcher::{Dispatcher, NoSession};

/// Time limit of a call to the leader.
const CALL: Duration = Duration::from_secs(5);
/// Tasks in one call at most.
pub(in crate::dispatcher) const MAX_TASKS: usize = 10_000;

/// Reaches the manager that holds the sessions.
pub struct Relay {
    dispatcher: Arc<Dispatcher>,
    connector: Connector,
    /// Connection to the last known leader.
    channel: Mutex<Option<(SocketAddr, Channel)>>,
}

impl Relay {
    /// Uses `dispatcher` while it leads; otherwise `connector` connects to the leader.
    pub fn new(dispatcher: Arc<Dispatcher>, connector: Connector) -> Self {
        Self { dispatcher, connector, channel: Mutex::default() }
    }

    fn leader(&self) -> Option<RelayClient<Channel>> {
        let address = self.dispatcher.leader_address()?;
        let mut cached = lock(&self.channel);
        let channel = match &*cached {
            Some((known, channel)) if *known == address => channel.clone(),
            _ => {
                let channel = self.connector.channel(address, Expect::Role(NodeRole::Manager));
                *cached = Some((address, channel.clone()));
                channel
            }
        };
        Some(RelayClient::new(channel))
    }
}

#[async_trait]
impl Vitals for Relay {
    async fn vitals(&self, tasks: &[TaskId]) -> BTreeMap<TaskId, TaskVitals> {
        if self.dispatcher.is_leading() {
            return tasks.iter().filter_map(|task| Some((*task, self.dispatcher.vitals(*task)?))).collect();
        }
        let Some(mut leader) = self.leader() else { return BTreeMap::new() };
        let mut found = BTreeMap::new();
        for some in tasks.chunks(MAX_TASKS) {
            let tasks = some.iter().map(|task| id_bytes(task.0)).collect();
            let mut call = tonic::Request::new(wire::VitalsRequest { tasks });
            call.set_timeout(CALL);
            match leader.vitals(call).await {
                Ok(answer) => found.extend(answer.into_inner().vitals.into_iter().filter_map(|vitals| {
                    let task = TaskId(id_of(&vitals.task)?);
                    Some((task, TaskVitals::try_from(vitals.vitals?).ok()?))
                })),
                Err(status) => {
                    tracing::debug!(code = ?status.code(), "no vitals from the leader: {}", status.message());
                    break;
                }
            }
        }
        found
    }

    async fn traffic(&self) -> BTreeMap<(ServiceId, String), RouteTraffic> {
        if self.dispatcher.is_leading() {
            return self.dispatcher.traffic();
        }
        let Some(leader) = self.leader() else { return BTreeMap::new() };
        let mut call = tonic::Request::new(wire::TrafficRequest {});
        call.set_timeout(CALL);
        let answer = leader.max_decoding_message_size(64 << 20).traffic(call).await;
        let routes = answer.map(|answer| answer.into_inner().routes).unwrap_or_default();
        let read =
            |one: wire::Traffic| Some(((ServiceId(id_of(&one.service)?), one.route), one.traffic?.try_into().ok()?));
        routes.into_iter().filter_map(read).collect()
    }
}

#[async_trait]
impl RequestStream for Relay {
    async fn request_stream(&self, node: NodeId, open: OpenStream) -> Result<(), StreamError> {
        if self.dispatcher.is_leading() {
            return self.dispatcher.request_stream(node, open).map_err(|error| match error {
                NoSession::NotConnected(node) => StreamError::NotConnected { node },
                NoSession::Busy(node) => StreamError::Busy { node },
            });
        }
        let mut leader = self.leader().ok_or(StreamError::NoLeader)?;
        let open = Some((&open).into());
        let mut call = tonic::Request::new(wire::OpenStreamRequest { node: id_bytes(node.0), open });
        call.set_timeout(CALL);
        match leader.open_stream(call).await {
            Ok(_) => Ok(()),
            Err(status) => Err(match status.code() {
                Code::NotFound => StreamError::NotConnected { node },
                Code::ResourceExhausted => StreamError::Busy { node },
                _ => StreamError::Leader { node, message: status.message().to_owned() },
            }),
        }
    }
}

pub(in crate::dispatcher) fn id_bytes(id: u128) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(&id.to_be_bytes())
}

pub(in crate::dispatcher) fn id_of(bytes: &[u8]) -> Option<u128> {
    Some(u128::from_be_bytes(bytes.try_into().ok()?))
}
