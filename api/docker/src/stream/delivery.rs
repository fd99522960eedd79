//! Keeps the exit code of a process from a client that has not received all of its output.
//!
//! Docker's CLI takes the end of a connection for the end of the stream, and asks for the exit code on another
//! connection. It reads a missing code as 0, and `docker run` ignores errors of the stream once it has the code. So these
//! requests fail unless the stream was delivered. Other programs may leave a stream unread on purpose: they get an error
//! only when skep has lost output.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::{TryStreamExt, stream};
use http::header::USER_AGENT;
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use skep_docker_json::types::container::{WaitError, WaitResult};
use tokio::sync::watch;

use super::incomplete;
use crate::error::ApiError;

/// The header of a forwarded request that names the manager and the start of its daemon: `NODE/MILLISECONDS`.
pub(crate) const RELAY: &str = "x-skep-relay";

/// The user agents of Docker's CLI, and of Compose, which has the same code.
const CLI_AGENTS: [&str; 2] = ["Docker-Client/", "compose/"];
/// Streams that are remembered after their end, as many as the engine keeps exec sessions.
const MAX_ENDED: usize = 1024;
const CUT: &str = "the connection was cut before the end of the stream";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The stream is still open, or its client has left.
    #[default]
    Undelivered,
    Complete,
    /// Output was lost before it reached this daemon's API.
    Broken(String),
}

/// Goes with a request to the task that copies its stream, and is dropped at the stream's end.
#[derive(Clone, Default)]
pub(super) struct Receipt(watch::Sender<Outcome>);

impl Receipt {
    pub(super) fn sign(self, outcome: Outcome) {
        self.0.send_replace(outcome);
    }
}

/// The latest streams of one router, oldest first.
#[derive(Clone, Default)]
pub(crate) struct Deliveries(Arc<Mutex<VecDeque<Delivery>>>);

#[derive(Clone)]
struct Delivery {
    /// The exec session or container, as the client names it.
    id: String,
    relay: Option<Relay>,
    outcome: watch::Receiver<Outcome>,
}

/// Middleware for the routes of containers and exec sessions.
pub(crate) async fn check(State(deliveries): State<Deliveries>, request: Request, next: Next) -> Response {
    let agent = request.headers().get(USER_AGENT).map_or(&[][..], HeaderValue::as_bytes);
    let is_cli = CLI_AGENTS.iter().any(|name| agent.starts_with(name.as_bytes()));
    let uri = request.uri().clone();
    // `docker wait` has no condition.
    let is_run = is_cli && matches!(uri.query(), Some("condition=next-exit" | "condition=removed"));
    match uri.path().split('/').collect::<Vec<_>>()[..] {
        ["", "exec", id, "start"] => deliveries.record(id, request, next).await,
        ["", "containers", id, "attach"] if is_cli => deliveries.record(id, request, next).await,
        ["", "exec", id, "json"] => {
            match deliveries.find(id).and_then(|found| found.loss(is_cli, relay_of(&request))) {
                Some(reason) => ApiError::bad_gateway(incomplete(&reason)).into_response(),
                None => next.run(request).await,
            }
        }
        ["", "containers", id, "wait"] if is_run => match (deliveries.take(id), next.run(request).await) {
            (Some(delivery), response) if response.status().is_success() => response.map(|body| delivery.hold(body)),
            (_, response) => response,
        },
        _ => next.run(request).await,
    }
}

/// The two parts of [`RELAY`].
#[derive(Clone)]
struct Relay {
    node: String,
    start: String,
}

fn relay_of(request: &Request) -> Option<Relay> {
    let (node, start) = request.headers().get(RELAY)?.to_str().ok()?.split_once('/')?;
    Some(Relay { node: node.to_owned(), start: start.to_owned() })
}

impl Deliveries {
    async fn record(&self, id: &str, mut request: Request, next: Next) -> Response {
        let receipt = Receipt::default();
        let relay = relay_of(&request);
        let delivery = Delivery { id: id.to_owned(), relay, outcome: receipt.0.subscribe() };
        request.extensions_mut().insert(receipt);
        let response = next.run(request).await;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let mut all = self.lock();
            all.retain(|other| other.id != id);
            if all.len() >= MAX_ENDED
                && let Some(oldest) = all.iter().position(|other| other.outcome.has_changed().is_err())
            {
                all.remove(oldest);
            }
            all.push_back(delivery);
        }
        response
    }

    fn find(&self, id: &str) -> Option<Delivery> {
        self.lock().iter().rfind(|delivery| delivery.id == id).cloned()
    }

    fn take(&self, id: &str) -> Option<Delivery> {
        let mut all = self.lock();
        let at = all.iter().rposition(|delivery| delivery.id == id)?;
        all.remove(at)
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, VecDeque<Delivery>> {
        self.0.lock()
    }
}

impl Delivery {
    /// Why the client lacks output. `relay` is the manager through which it asks now.
    fn loss(&self, is_cli: bool, relay: Option<Relay>) -> Option<String> {
        // A manager that has restarted may have had the end of the stream in its buffers.
        let relays = self.relay.as_ref().zip(relay);
        let has_restarted = relays.is_some_and(|(then, now)| then.node == now.node && then.start != now.start);
        match &*self.outcome.borrow() {
            Outcome::Broken(reason) => Some(reason.clone()),
            Outcome::Complete if !has_restarted => None,
            Outcome::Complete | Outcome::Undelivered => is_cli.then(|| CUT.to_owned()),
        }
    }

    /// Delays the answer to a wait until the stream has ended, and replaces it if output was lost.
    fn hold(mut self, answer: Body) -> Body {
        let held = async move {
            while self.outcome.changed().await.is_ok() {}
            let answer = match self.loss(true, None) {
                None => answer,
                Some(reason) => {
                    let error = Some(WaitError { message: incomplete(&reason) });
                    serde_json::to_vec(&WaitResult { error, status_code: -1 })?.into()
                }
            };
            Ok::<_, io::Error>(answer.into_data_stream().map_err(io::Error::other))
        };
        Body::from_stream(stream::once(held).try_flatten())
    }
}
