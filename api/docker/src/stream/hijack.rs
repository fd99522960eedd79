//! Connects a client to a process or port, on a connection that stops being HTTP.

use std::io;
use std::pin::pin;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures_util::future::maybe_done;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use http::{HeaderValue, StatusCode};
use hyper::ext::ReasonPhrase;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use skep_backend::engine::Attached;
use skep_docker_json::detach::Detach;
use skep_docker_json::stdcopy::{self, Framing, Kind, MARKED};
use skep_operations::stream_end::{Linger, finish_input};
use skep_proto::model::engine::Output;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::task::TaskTracker;

use super::delivery::{Outcome, Receipt};
use super::{FIRST_WITH_FRAME_TYPE, MULTIPLEXED, RAW, incomplete};
use crate::extract::ApiVersion;
use crate::remote;

/// Size of reads from a client, in bytes.
const READ_SIZE: usize = 64 << 10;

type Input = Box<dyn AsyncWrite + Send + Unpin>;

/// What a stream carries, which decides how one of Docker's clients learns of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// Standard output and standard error in frames. An error is a frame too.
    Pipes,
    /// An error is a line on the terminal.
    Terminal,
    /// Another protocol, to which nothing can be added.
    Bytes,
}

impl Content {
    pub(crate) fn of(attached: &Attached) -> Self {
        if attached.tty { Self::Terminal } else { Self::Pipes }
    }

    /// The value of the header [`MARKED`] in an answer.
    fn name(self) -> &'static str {
        match self {
            Self::Pipes => "pipes",
            Self::Terminal => "terminal",
            Self::Bytes => "bytes",
        }
    }
}

/// A client's request for a stream.
pub(crate) struct Hijack {
    /// Without an upgrade the answer is 200, with the output in its body.
    upgrade: Option<OnUpgrade>,
    /// The input of a client without an upgrade.
    body: Body,
    is_marked: bool,
    receipt: Receipt,
}

impl Hijack {
    /// For a request whose body is the client's input.
    pub(crate) fn of(mut request: Request) -> Self {
        let hijack = Self::after_body(&mut request);
        Self { body: request.into_body(), ..hijack }
    }

    /// For a request whose body the caller reads.
    pub(crate) fn after_body(request: &mut Request) -> Self {
        let upgrade = request.headers().contains_key(UPGRADE).then(|| hyper::upgrade::on(&mut *request));
        let is_marked = upgrade.is_some() && request.headers().contains_key(MARKED);
        let receipt = request.extensions_mut().remove().unwrap_or_default();
        Self { upgrade, body: Body::empty(), is_marked, receipt }
    }

    /// Connects the client to a process or port of this node.
    pub(crate) fn connect(
        self,
        content: Content,
        attached: Attached,
        detach: Detach,
        version: ApiVersion,
        tasks: &TaskTracker,
    ) -> Response {
        let Self { upgrade, body, is_marked, receipt } = self;
        let encoding = Encoding { content, is_marked };
        let mut response = Response::new(Body::empty());
        let has_frame_type = content == Content::Pipes && version >= FIRST_WITH_FRAME_TYPE;
        response.headers_mut().insert(CONTENT_TYPE, if has_frame_type { MULTIPLEXED } else { RAW });
        let Some(upgrade) = upgrade else {
            if let Some(input) = attached.input {
                tasks.spawn(copy_body(body, input));
            }
            return response.map(|_| Body::from_stream(attached.output.map_ok(move |piece| encoding.piece(piece))));
        };
        let detach = if content == Content::Terminal { detach } else { Detach::never() };
        tasks.spawn(async move {
            match upgrade.await {
                Ok(client) => copy_streams(TokioIo::new(client), attached, encoding, detach, receipt).await,
                Err(error) => tracing::debug!(%error, "the client left before the stream began"),
            }
        });
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.extensions_mut().insert(ReasonPhrase::from_static(b"UPGRADED"));
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("tcp"));
        if is_marked {
            headers.insert(MARKED, HeaderValue::from_static(content.name()));
        }
        response
    }

    /// Connects the client to the stream of another node, which was asked to mark it and has answered with 101.
    pub(crate) fn relay(self, mut response: Response, tasks: &TaskTracker) -> Response {
        let headers = response.headers_mut();
        let is_named = |content: &Content| headers.get(MARKED).is_some_and(|name| name == content.name());
        let (framing, content) = match [Content::Pipes, Content::Terminal, Content::Bytes].into_iter().find(is_named) {
            Some(content) => (Framing::Marked, content),
            None => (Framing::Raw, Content::Bytes),
        };
        let encoding = Encoding { content, is_marked: self.is_marked && framing == Framing::Marked };
        if !encoding.is_marked {
            headers.remove(MARKED);
        }
        let node = hyper::upgrade::on(&mut response);
        tasks.spawn(async move {
            let Some(client) = self.upgrade else { return };
            if let (Ok(client), Ok(node)) = tokio::join!(client, node) {
                let attached = remote::attached(node, framing, content == Content::Terminal);
                copy_streams(TokioIo::new(client), attached, encoding, Detach::never(), self.receipt).await;
            }
        });
        // The answer keeps its reason phrase, which clients show.
        response.map(|_| Body::empty())
    }
}

#[derive(Clone, Copy)]
struct Encoding {
    content: Content,
    is_marked: bool,
}

impl Encoding {
    fn piece(self, piece: Output) -> Bytes {
        let has_frames = self.is_marked || self.content == Content::Pipes;
        if has_frames { stdcopy::frame(Kind::Output(piece.stream), &piece.bytes) } else { piece.bytes }
    }

    /// The last bytes of a stream.
    fn end(self, outcome: &Outcome) -> Bytes {
        match (outcome, self.content) {
            (Outcome::Complete, _) if self.is_marked => stdcopy::end(),
            (Outcome::Broken(reason), _) if self.is_marked => stdcopy::frame(Kind::SystemError, reason.as_bytes()),
            (Outcome::Broken(reason), Content::Pipes) => {
                stdcopy::frame(Kind::SystemError, incomplete(reason).as_bytes())
            }
            (Outcome::Broken(reason), Content::Terminal) => format!("\r\nskep: {}\r\n", incomplete(reason)).into(),
            (Outcome::Broken(_), Content::Bytes) | (Outcome::Complete | Outcome::Undelivered, _) => Bytes::new(),
        }
    }
}

/// Why a client's input has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InputEnd {
    /// The client may still read.
    Closed,
    Detached,
    Failed,
}

/// Copies bytes in both directions until the output ends, the client detaches, or the connection breaks.
async fn copy_streams(
    client: impl AsyncRead + AsyncWrite,
    attached: Attached,
    encoding: Encoding,
    detach: Detach,
    receipt: Receipt,
) {
    let Attached { input, mut output, .. } = attached;
    let (reader, mut writer) = tokio::io::split(client);
    let linger = Linger::default();
    let mut from_client = pin!(maybe_done(copy_input(reader, input, detach, &linger)));
    let outcome = {
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let watch_input = async {
            from_client.as_mut().await;
            match from_client.as_mut().output_mut() {
                Some(InputEnd::Failed) => return Outcome::Undelivered,
                Some(InputEnd::Detached) => _ = stop.send(()),
                Some(InputEnd::Closed) | None => {}
            }
            std::future::pending().await
        };
        // Between two frames, so that the mark of the end can follow.
        let until_detached = output.as_mut().take_until(stopped).boxed();
        tokio::select! {
            outcome = copy_output(until_detached, &mut writer, encoding) => outcome,
            outcome = watch_input => outcome,
        }
    };
    if outcome == Outcome::Undelivered {
        drop(receipt);
        return finish_input(from_client, output).await;
    }
    if let Outcome::Broken(reason) = &outcome {
        tracing::info!(reason, "a stream has broken off");
    }
    let end = encoding.end(&outcome);
    // Before the client sees the end, because it then asks for the exit code.
    receipt.sign(outcome);
    drop(output);
    let close = async {
        // The receiver of a marked stream may still send, and ssh would end both directions at a shutdown.
        if write(&mut writer, &end).await.is_ok() && !encoding.is_marked {
            // Fails when the client has closed the connection.
            let _ = writer.shutdown().await;
        }
        linger.begin();
    };
    tokio::join!(close, from_client);
}

async fn copy_output(
    mut output: BoxStream<'_, io::Result<Output>>,
    writer: &mut (impl AsyncWrite + Unpin),
    encoding: Encoding,
) -> Outcome {
    while let Some(piece) = output.next().await {
        let bytes = match piece {
            Ok(piece) => encoding.piece(piece),
            Err(error) => return Outcome::Broken(error.to_string()),
        };
        if write(writer, &bytes).await.is_err() {
            return Outcome::Undelivered;
        }
    }
    Outcome::Complete
}

/// Input that the process no longer accepts is discarded.
async fn copy_input(
    mut reader: impl AsyncRead + Unpin,
    mut input: Option<Input>,
    mut detach: Detach,
    linger: &Linger,
) -> InputEnd {
    let mut buffer = BytesMut::with_capacity(READ_SIZE);
    let end = loop {
        buffer.clear();
        match linger.limit(reader.read_buf(&mut buffer)).await {
            Some(Ok(0)) | None => break InputEnd::Closed,
            Some(Err(_)) => break InputEnd::Failed,
            Some(Ok(_)) => {}
        }
        let (bytes, is_detached) = detach.feed(&buffer);
        if let Some(sink) = &mut input
            && write(sink, &bytes).await.is_err()
        {
            input = None;
        }
        if is_detached {
            break InputEnd::Detached;
        }
    };
    if let Some(mut input) = input {
        // Fails when the process has ended.
        let _ = input.shutdown().await;
    }
    end
}

/// Copies a request's body to a process's input.
async fn copy_body(body: Body, mut input: Input) {
    let mut chunks = body.into_data_stream();
    while let Some(Ok(chunk)) = chunks.next().await {
        if write(&mut input, &chunk).await.is_err() {
            return;
        }
    }
    let _ = input.shutdown().await;
}

async fn write(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    writer.write_all(bytes).await?;
    writer.flush().await
}
