//! Access from any manager to what only the one with a node's session has.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use skep_core::assignments::TaskFacts;
use skep_proto::model::session::{OpenStream, TaskVitals};
use skep_proto::model::traffic::RouteTraffic;
use skep_proto::model::{NodeId, ServiceId, TaskId};
use skep_wire::dispatch as wire;
use tonic::Code;

use super::{RequestStream, StreamError};
use crate::control::Vitals;
use crate::dispatcher::{Dispatcher, Links, NoSession, Whose};

/// Time limit of a call to another manager.
const CALL: Duration = Duration::from_secs(5);
/// Tasks in one call at most.
pub(in crate::dispatcher) const MAX_TASKS: usize = 10_000;

/// Reaches the manager that has a session.
pub struct Relay {
    dispatcher: Arc<Dispatcher>,
    links: Arc<Links>,
}

impl Relay {
    pub fn new(dispatcher: Arc<Dispatcher>, links: Arc<Links>) -> Self {
        Self { dispatcher, links }
    }

    async fn vitals_from(&self, manager: SocketAddr, tasks: Vec<TaskId>) -> Vec<(TaskId, TaskVitals)> {
        let mut found = Vec::new();
        for some in tasks.chunks(MAX_TASKS) {
            let tasks = some.iter().map(|task| id_bytes(task.0)).collect();
            let mut call = tonic::Request::new(wire::VitalsRequest { tasks });
            call.set_timeout(CALL);
            match self.links.client(manager).vitals(call).await {
                Ok(answer) => found.extend(answer.into_inner().vitals.into_iter().filter_map(|vitals| {
                    let task = TaskId(id_of(&vitals.task)?);
                    Some((task, TaskVitals::try_from(vitals.vitals?).ok()?))
                })),
                Err(status) => {
                    tracing::debug!(%manager, code = ?status.code(), "no vitals: {}", status.message());
                    break;
                }
            }
        }
        found
    }
}

#[async_trait]
impl Vitals for Relay {
    async fn vitals(&self, tasks: &[TaskId]) -> BTreeMap<TaskId, TaskVitals> {
        let view = self.dispatcher.store.view();
        let mut found = BTreeMap::new();
        let mut elsewhere = BTreeMap::<SocketAddr, Vec<TaskId>>::new();
        for &task in tasks {
            let Some(node) = TaskFacts::find(&view, task).and_then(|task| task.node) else { continue };
            match self.dispatcher.manager_of(node) {
                Some(Whose::Own) => found.extend(self.dispatcher.vitals_on(node, task).map(|vitals| (task, vitals))),
                Some(Whose::Other(manager)) => elsewhere.entry(manager).or_default().push(task),
                None => {}
            }
        }
        let answers = join_all(elsewhere.into_iter().map(|(manager, tasks)| self.vitals_from(manager, tasks))).await;
        found.extend(answers.into_iter().flatten());
        found
    }

    async fn traffic(&self) -> BTreeMap<(ServiceId, String), RouteTraffic> {
        if self.dispatcher.is_leading() {
            return self.dispatcher.traffic();
        }
        let Some(leader) = self.dispatcher.leader_address() else { return BTreeMap::new() };
        let mut call = tonic::Request::new(wire::TrafficRequest {});
        call.set_timeout(CALL);
        let answer = self.links.client(leader).traffic(call).await;
        let routes = answer.map(|answer| answer.into_inner().routes).unwrap_or_default();
        let read =
            |one: wire::Traffic| Some(((ServiceId(id_of(&one.service)?), one.route), one.traffic?.try_into().ok()?));
        routes.into_iter().filter_map(read).collect()
    }
}

#[async_trait]
impl RequestStream for Relay {
    async fn request_stream(&self, node: NodeId, open: OpenStream) -> Result<(), StreamError> {
        let Whose::Other(manager) = self.dispatcher.manager_of(node).ok_or(StreamError::NoLeader)? else {
            return self.dispatcher.request_stream(node, open).map_err(|error| match error {
                NoSession::NotConnected(node) => StreamError::NotConnected { node },
                NoSession::Busy(node) => StreamError::Busy { node },
            });
        };
        let open = Some((&open).into());
        let mut call = tonic::Request::new(wire::OpenStreamRequest { node: id_bytes(node.0), open });
        call.set_timeout(CALL);
        match self.links.client(manager).open_stream(call).await {
            Ok(_) => Ok(()),
            Err(status) => Err(match status.code() {
                Code::NotFound => StreamError::NotConnected { node },
                Code::ResourceExhausted => StreamError::Busy { node },
                _ => StreamError::Manager { node, message: status.message().to_owned() },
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
