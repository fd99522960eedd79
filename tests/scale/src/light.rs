//! The transport of a light node. It receives everything, but drops its view of the network before it is decoded: the
//! views of 10,000 nodes would take all of the machine.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, stream};
use skep_agent::session::grpc::Grpc;
use skep_agent::session::transport::{Connection, Link, Transport, TransportError};
use skep_backend::BoxDuplex;
use skep_identity::{Connector, Expect, Timing};
use skep_proto::model::NodeRole;
use skep_proto::model::session::{AgentMessage, Hello};
use skep_rpc::session::dispatcher_client::DispatcherClient;
use skep_wire::convert::Assembler;
use skep_wire::session as wire;
use skep_wire::session::manager_message::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// The fields of `AssignmentChange` that put and remove peers, services and endpoints.
const DROPPED: [u8; 6] = [4, 5, 8, 9, 10, 11];

/// As often as other nodes, so that the managers have the same load.
const PING_INTERVAL: Duration = Duration::from_secs(3);
/// How long a ping may be unanswered. In a burst, the answer waits for seconds behind the messages of all other light
/// nodes, which no node with a machine of its own would see.
const PING_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Light(pub Arc<Connector>);

#[async_trait]
impl Transport for Light {
    async fn connect(&self, manager: SocketAddr) -> Result<Connection, TransportError> {
        let timing = Timing { keepalive_interval: PING_INTERVAL, keepalive_timeout: PING_TIMEOUT, ..Timing::default() };
        let channel = self.0.with_timing(timing).connect(manager, Expect::Role(NodeRole::Manager)).await;
        let channel = channel.map_err(|error| TransportError::Connect { manager, source: error.into() })?;
        Ok(Box::new(move |hello| Box::pin(session(manager, DispatcherClient::new(channel), hello))))
    }

    async fn attach(&self, manager: SocketAddr, nonce: [u8; 16]) -> Result<BoxDuplex, TransportError> {
        Grpc::new(self.0.clone()).attach(manager, nonce).await
    }
}

async fn session(
    manager: SocketAddr,
    mut client: DispatcherClient<tonic::transport::Channel>,
    hello: Hello,
) -> Result<Link, TransportError> {
    let failed = move |status: Status| TransportError::Call {
        manager,
        code: status.code(),
        message: status.message().to_owned(),
    };
    let (to_manager, queue) = mpsc::channel(64);
    let messages = stream::iter([AgentMessage::Hello(hello)]).chain(ReceiverStream::new(queue));
    let incoming = client.session(messages.map(|message| wire::AgentMessage::from(&message))).await;
    let mut assembler = Assembler::default();
    let from_manager = incoming.map_err(failed)?.into_inner().filter_map(move |part| {
        let whole = part.map_err(failed).and_then(|part| Ok(assembler.push(lighten(part))?));
        std::future::ready(whole.transpose())
    });
    Ok(Link { to_manager, from_manager: from_manager.boxed() })
}

fn lighten(mut part: wire::ManagerMessage) -> wire::ManagerMessage {
    if let Some(Message::Assignments(set)) = &mut part.message {
        // The first byte of a change has the number of its field above the three bits of the wire type.
        set.changes.retain(|change| change.first().is_none_or(|tag| !DROPPED.contains(&(tag >> 3))));
    }
    part
}
