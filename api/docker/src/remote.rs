//! The client of all calls from managers to nodes, which serve [`crate::local_router`] with the routes of `api/skep`.
//! Paths, headers and bodies must also suit nodes of the previous release.

pub mod image_headers;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use http::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use http::request::Builder;
use http::{HeaderValue, Request, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skep_backend::BoxDuplex;
use skep_backend::engine::{Attached, LogBatches, TerminalSize};
use skep_backend::events::Event;
use skep_backend::image_transfer::{Archive, SharedManifest};
use skep_control::remote::{EngineStreams, NodeImage, RemoteImages, Terminal};
use skep_control::{RemoteEngines, RemoteError};
use skep_docker_json::stdcopy::{Decoder, Framing, MARKED};
use skep_docker_json::types::container::ContainerSummary;
use skep_proto::model::doctor::{Question, Report};
use skep_proto::model::engine::{ExecConfig, LogLine, LogQuery, Output};
use skep_proto::model::history::{Failures, HistoryQuery, LoadHistory};
use skep_proto::model::image_transfer::FetchImage;
use skep_proto::model::load::{LoadQuery, LoadReport};
use skep_proto::model::recovery::{Snapshot, SnapshotCall};
use skep_proto::model::sent_files::{VolumeAnswer, VolumeQuestion};
use skep_proto::model::storage::StorageReport;
use skep_proto::model::survey::{StorageOrder, Survey, SurveyQuery};
use skep_proto::model::transfer::MoveProgress;
use skep_proto::model::{ContainerId, NodeId, Timestamp};
use skep_proto::{ControlError, percent};
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::{ReaderStream, StreamReader};

use self::image_headers::{ADDRESS, INDEX, IS_LOCAL, IS_PULLING, PLATFORM, TAGGED_AT};
use crate::extract::body_stream;
use crate::log_lines;

/// Largest answer in bytes. A node among a thousand, with ten thousand tasks, reports less than 2 MB to `skep doctor`.
const MAX_ANSWER: usize = 16 << 20;
/// Largest manifest in bytes, as in registries.
const MAX_MANIFEST: usize = 4 << 20;
/// Longest batch of log lines in bytes. Escapes make it up to six times as long as its text.
const MAX_BATCH: usize = 2 << 20;
/// Bytes of one read from a process.
const READ: usize = 32 << 10;

type Response = http::Response<Body>;

/// Sends a request on a connection to the engine of `node`, and returns the answer whatever its status.
pub async fn send(connection: BoxDuplex, node: NodeId, mut request: Request<Body>) -> Result<Response, RemoteError> {
    request.headers_mut().insert(HOST, HeaderValue::from_static("engine"));
    let response = skep_io::http::send(connection, request).await;
    Ok(response.map_err(|error| RemoteError::Broken(format!("node {node} broke off: {error}")))?.map(Body::new))
}

pub struct HttpEngines(Arc<dyn EngineStreams>);

impl HttpEngines {
    pub fn new(streams: Arc<dyn EngineStreams>) -> Self {
        Self(streams)
    }

    /// A node's answer to this query of `GET /containers/json`.
    pub(crate) async fn containers(&self, node: NodeId, query: &str) -> Result<Vec<ContainerSummary>, RemoteError> {
        read(self.call(node, Request::get(format!("/skep/containers/node?{query}")), None).await?).await
    }

    /// Waits for a stop that may still be in progress, and starts the container again.
    pub(crate) async fn start_after_stop(&self, node: NodeId, container: ContainerId) -> Result<(), RemoteError> {
        self.send(node, Request::post(format!("/containers/{container}/stop")), None).await?;
        self.call(node, Request::post(format!("/containers/{container}/start")), None).await.map(drop)
    }

    async fn send(&self, node: NodeId, request: Builder, json: Option<String>) -> Result<Response, RemoteError> {
        let request = match json {
            Some(json) => request.header(CONTENT_TYPE, "application/json").body(json.into()),
            None => request.body(Body::empty()),
        };
        let request = request.map_err(|error| RemoteError::Refused(error.to_string()))?;
        send(self.0.open(node).await?, node, request).await
    }

    /// As [`Self::send`]; a status of failure is an error with the node's message.
    async fn call(&self, node: NodeId, request: Builder, json: Option<String>) -> Result<Response, RemoteError> {
        let response = self.send(node, request, json).await?;
        let status = response.status();
        if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        let answer: Value = read(response).await.unwrap_or_default();
        let text = answer["message"].as_str().map_or_else(|| format!("it answers {status}"), str::to_owned);
        Err(match status {
            StatusCode::NOT_FOUND => RemoteError::NotFound(text),
            StatusCode::BAD_REQUEST | StatusCode::CONFLICT => RemoteError::Refused(text),
            _ => RemoteError::Failed(text),
        })
    }

    /// Posts a request whose connection becomes a stream.
    async fn upgrade(
        &self,
        node: NodeId,
        path: String,
        json: Option<String>,
        tty: bool,
    ) -> Result<Attached, RemoteError> {
        let request = Request::post(path).header(CONNECTION, "Upgrade").header(UPGRADE, "tcp").header(MARKED, "1");
        let response = self.call(node, request, json).await?;
        Ok(attached(hyper::upgrade::on(response).await.map_err(unreadable)?, Framing::Marked, tty))
    }

    /// Posts a question to a route that only skep has.
    async fn ask<A: DeserializeOwned>(
        &self,
        node: NodeId,
        path: &str,
        question: &(impl Serialize + Sync),
    ) -> Result<A, RemoteError> {
        let question = serde_json::to_string(question).map_err(unreadable)?;
        read(self.call(node, Request::post(path), Some(question)).await?).await
    }

    /// `form` has the parameters that say what comes before each line.
    async fn log(&self, node: NodeId, id: ContainerId, query: &LogQuery, form: &str) -> Result<Archive, RemoteError> {
        let moment = |nanos: Option<u64>| {
            nanos.map_or_else(String::new, |n| format!("{}.{:09}", n / 1_000_000_000, n % 1_000_000_000))
        };
        let [stdout, stderr, follow] = [query.stdout, query.stderr, query.follow].map(u8::from);
        let tail = query.tail.map_or_else(|| "all".to_owned(), |n| n.to_string());
        let since = moment(query.since_nanos);
        let until = moment(query.until_nanos);
        let path = format!(
            "/containers/{id}/logs?{form}&stdout={stdout}&stderr={stderr}&follow={follow}&tail={tail}\
             &since={since}&until={until}"
        );
        self.call(node, Request::get(path), None).await.map(chunks)
    }
}

#[async_trait]
impl RemoteImages for HttpEngines {
    async fn image(&self, node: NodeId, reference: &str, ticket: Option<&str>) -> Result<NodeImage, RemoteError> {
        let ticket = ticket.map(|ticket| format!("&ticket={ticket}")).unwrap_or_default();
        let path = format!("/skep/images/manifest?reference={}{ticket}", percent::encode(reference));
        let (head, body) = self.send(node, Request::get(path), None).await?.into_parts();
        let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        let manifest = match head.status {
            StatusCode::OK => Some(SharedManifest {
                manifest: axum::body::to_bytes(body, MAX_MANIFEST).await.map_err(unreadable)?,
                index: header(INDEX).map(str::to_owned),
                tagged_at: header(TAGGED_AT).and_then(|at| at.parse().ok()).unwrap_or_default(),
                is_local: header(IS_LOCAL) == Some("true"),
                platform: header(PLATFORM).unwrap_or_default().to_owned(),
            }),
            _ => None,
        };
        let address = header(ADDRESS).and_then(|address| address.parse().ok());
        Ok(NodeImage { manifest, address, is_pulling: header(IS_PULLING) == Some("true") })
    }

    async fn image_blob(&self, node: NodeId, digest: &str, offset: u64) -> Result<Archive, RemoteError> {
        self.call(node, Request::get(format!("/skep/images/blobs/{digest}?offset={offset}")), None).await.map(chunks)
    }
}

#[async_trait]
impl RemoteEngines for HttpEngines {
    async fn connect(&self, node: NodeId) -> Result<BoxDuplex, ControlError> {
        self.0.open(node).await
    }

    async fn exec(
        &self,
        node: NodeId,
        container: ContainerId,
        config: ExecConfig,
    ) -> Result<(String, Attached), RemoteError> {
        let ExecConfig { command, env, user, dir, tty, privileged, detach_keys, console_size, .. } = config;
        let create = json!({"Cmd": command, "Env": env, "User": user, "WorkingDir": dir, "Tty": tty,
            "Privileged": privileged, "DetachKeys": detach_keys, "AttachStdin": config.attach_stdin,
            "AttachStdout": config.attach_stdout, "AttachStderr": config.attach_stderr});
        let request = Request::post(format!("/containers/{container}/exec"));
        let created: Value = read(self.call(node, request, Some(create.to_string())).await?).await?;
        let id = created["Id"].as_str().ok_or_else(|| unreadable("it has no Id"))?.to_owned();
        let start = json!({"Detach": false, "Tty": tty, "ConsoleSize": console_size});
        let attached = self.upgrade(node, format!("/exec/{id}/start"), Some(start.to_string()), tty).await?;
        Ok((id, attached))
    }

    async fn exit_code(&self, node: NodeId, exec: &str) -> Result<Option<i32>, RemoteError> {
        let state: Value = read(self.call(node, Request::get(format!("/exec/{exec}/json")), None).await?).await?;
        Ok(state["ExitCode"].as_i64().and_then(|code| code.try_into().ok()))
    }

    async fn attach(
        &self,
        node: NodeId,
        container: ContainerId,
        tty: bool,
        streams: [bool; 3],
    ) -> Result<Attached, RemoteError> {
        let [stdin, stdout, stderr] = streams.map(u8::from);
        let path = format!("/containers/{container}/attach?stream=1&stdin={stdin}&stdout={stdout}&stderr={stderr}");
        self.upgrade(node, path, None, tty).await
    }

    async fn is_running(&self, node: NodeId, container: ContainerId) -> Result<bool, RemoteError> {
        let request = Request::get(format!("/containers/{container}/json"));
        Ok(read::<Value>(self.call(node, request, None).await?).await?["State"]["Running"] == true)
    }

    async fn resize(&self, node: NodeId, terminal: &Terminal, size: TerminalSize) -> Result<(), RemoteError> {
        let owner = match terminal {
            Terminal::Container(id) => format!("/containers/{id}"),
            Terminal::Exec(id) => format!("/exec/{id}"),
        };
        let request = Request::post(format!("{owner}/resize?h={}&w={}", size.height, size.width));
        self.call(node, request, None).await.map(drop)
    }

    async fn dial(&self, node: NodeId, container: ContainerId, port: u16) -> Result<BoxDuplex, RemoteError> {
        let Attached { input, output, .. } =
            self.upgrade(node, format!("/containers/{container}/dial?port={port}"), None, true).await?;
        let reader = StreamReader::new(output.map_ok(|piece| piece.bytes).fuse());
        Ok(Box::new(tokio::io::join(reader, input.expect("an upgraded connection has both directions"))))
    }

    async fn log_text(
        &self,
        node: NodeId,
        container: ContainerId,
        tty: bool,
        query: &LogQuery,
        timestamps: bool,
    ) -> Result<BoxStream<'static, io::Result<Output>>, RemoteError> {
        Ok(output(
            self.log(node, container, query, &format!("timestamps={timestamps}")).await?,
            Framing::of_terminal(tty),
        ))
    }

    async fn logs(
        &self,
        node: NodeId,
        container: ContainerId,
        tty: bool,
        query: &LogQuery,
    ) -> Result<BoxStream<'static, io::Result<LogLine>>, RemoteError> {
        Ok(log_lines::parse(self.log(node, container, query, "timestamps=1&details=1").await?, tty))
    }

    async fn doctor(&self, node: NodeId, question: &Question) -> Result<Report, RemoteError> {
        self.ask(node, "/skep/doctor/node", question).await
    }

    async fn storage(&self, node: NodeId) -> Result<StorageReport, RemoteError> {
        self.ask(node, "/skep/storage/node", &()).await
    }

    async fn survey(&self, node: NodeId, query: &SurveyQuery) -> Result<Survey, RemoteError> {
        self.ask(node, "/skep/survey/node", query).await
    }

    async fn order_storage(&self, node: NodeId, order: &StorageOrder) -> Result<(), RemoteError> {
        self.ask(node, "/skep/stack-storage/node", order).await
    }

    async fn incoming_volumes(&self, node: NodeId) -> Result<BTreeMap<String, MoveProgress>, RemoteError> {
        self.ask(node, "/skep/moves/node", &()).await
    }

    async fn standby_ages(&self, node: NodeId) -> Result<BTreeMap<String, Duration>, RemoteError> {
        self.ask(node, "/skep/standbys/node", &()).await
    }

    async fn snapshots(&self, node: NodeId, call: &SnapshotCall) -> Result<Vec<Snapshot>, RemoteError> {
        self.ask(node, "/skep/snapshots/node", call).await
    }

    async fn ask_volume(&self, node: NodeId, question: &VolumeQuestion) -> Result<VolumeAnswer, RemoteError> {
        self.ask(node, "/skep/files/node", question).await
    }

    async fn fetch_image(&self, node: NodeId, request: &FetchImage) -> Result<(), RemoteError> {
        self.ask(node, "/skep/images/fetch", request).await
    }

    async fn node_load(&self, node: NodeId, query: &LoadQuery) -> Result<LoadReport, RemoteError> {
        self.ask(node, "/skep/load/node", query).await
    }

    async fn search_logs(&self, node: NodeId, query: &HistoryQuery) -> Result<LogBatches, RemoteError> {
        let query = serde_json::to_string(query).map_err(unreadable)?;
        let answer = chunks(self.call(node, Request::post("/skep/logs/node"), Some(query)).await?);
        let lines = FramedRead::new(StreamReader::new(answer), LinesCodec::new_with_max_length(MAX_BATCH));
        Ok(lines.map(|line| Ok(serde_json::from_str(&line.map_err(io::Error::other)?)?)).boxed())
    }

    async fn applied_events(&self, node: NodeId, since: Timestamp) -> Result<BoxStream<'static, Event>, RemoteError> {
        let answer = chunks(self.call(node, Request::get(format!("/skep/events/node?since={}", since.0)), None).await?);
        let lines = FramedRead::new(StreamReader::new(answer), LinesCodec::new_with_max_length(MAX_BATCH));
        // A broken connection ends the feed. An event of a later release must not, or it would be asked for again.
        let decode = move |line: String| match serde_json::from_str(&line) {
            Ok(event) => Some(event),
            Err(error) => {
                tracing::warn!(node.id = %node, %error, "cannot read an event of another node");
                None
            }
        };
        let lines = lines.scan((), |(), line| std::future::ready(line.ok()));
        Ok(lines.filter_map(move |line| std::future::ready(decode(line))).boxed())
    }

    async fn failures(&self, node: NodeId, query: &HistoryQuery) -> Result<Failures, RemoteError> {
        self.ask(node, "/skep/failures/node", query).await
    }

    async fn load_history(&self, node: NodeId, query: &HistoryQuery) -> Result<LoadHistory, RemoteError> {
        self.ask(node, "/skep/load/history/node", query).await
    }
}

async fn read<A: DeserializeOwned>(response: Response) -> Result<A, RemoteError> {
    let body = axum::body::to_bytes(response.into_body(), MAX_ANSWER).await.map_err(unreadable)?;
    serde_json::from_slice(&body).map_err(unreadable)
}

fn chunks(response: Response) -> Archive {
    body_stream(response.into_body())
}

pub(crate) fn attached(connection: Upgraded, framing: Framing, tty: bool) -> Attached {
    let (reader, writer) = tokio::io::split(TokioIo::new(connection));
    let output = output(ReaderStream::with_capacity(reader, READ).boxed(), framing);
    Attached { tty, input: Some(Box::new(writer)), output }
}

/// The output of a process. The loss of the node is an error of the kind `HostUnreachable`.
fn output(chunks: BoxStream<'static, io::Result<Bytes>>, framing: Framing) -> BoxStream<'static, io::Result<Output>> {
    let lost = || io::Error::new(io::ErrorKind::HostUnreachable, "the connection to the container's node was lost");
    let pieces = stream::try_unfold((chunks, Decoder::new(framing)), move |(mut chunks, mut decoder)| async move {
        loop {
            if let Some(piece) = decoder.take().map_err(io::Error::other)? {
                return Ok(Some((piece, (chunks, decoder))));
            }
            if decoder.has_ended() {
                return Ok(None);
            }
            match chunks.try_next().await {
                Ok(Some(chunk)) => decoder.feed(&chunk),
                Ok(None) if decoder.finish().is_ok() => return Ok(None),
                Ok(None) | Err(_) => return Err(lost()),
            }
        }
    });
    pieces.boxed()
}

fn unreadable(error: impl std::fmt::Display) -> RemoteError {
    RemoteError::Broken(format!("its answer cannot be read: {error}"))
}

#[cfg(test)]
mod tests;
