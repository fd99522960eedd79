//! Attaching by WebSocket (RFC 6455): each message is a piece of input or output, without frames of Docker's own.

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::header::{CONNECTION, HOST, ORIGIN, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, UPGRADE};
use http::{HeaderMap, HeaderValue, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use skep_backend::engine::Attached;
use skep_docker_json::detach::Detach;
use skep_operations::stream_end::{Linger, finish_input};
use skep_proto::origin::is_same_host;
use tokio::io::AsyncWriteExt;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Message, Role, WebSocketConfig};
use tokio_util::task::TaskTracker;

use crate::error::ApiError;
use crate::extract::ApiVersion;

/// Longest message of a client, in bytes.
const MAX_MESSAGE: usize = 1 << 20;
/// Since this version, output is binary and not text.
const FIRST_WITH_BYTES: ApiVersion = ApiVersion(1, 28);

/// The answer to the handshake.
///
/// # Errors
/// 400 without a handshake; 403 for a page of another server, which a browser would let in.
pub(crate) fn handshake(headers: &HeaderMap) -> Result<Response, ApiError> {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok()).unwrap_or_default();
    let key = text(SEC_WEBSOCKET_KEY);
    if !text(UPGRADE).eq_ignore_ascii_case("websocket") || key.is_empty() {
        return Err(ApiError::bad_request("this route needs a WebSocket: the request has no handshake (RFC 6455)"));
    }
    let origin = text(ORIGIN);
    let host = text(HOST);
    if !origin.is_empty() && !is_same_host(origin, host) {
        return Err(ApiError::forbidden(format!("a page of {origin} may not attach to containers of {host}")));
    }
    let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes()))
        .map_err(|_| ApiError::bad_request("the key of the WebSocket is not valid"))?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    Ok(response)
}

/// Connects the client to a process once it has the answer to its handshake.
pub(crate) fn connect(
    mut request: Request,
    attached: Attached,
    detach: Detach,
    version: ApiVersion,
    stream_tasks: &TaskTracker,
) {
    let upgrade = hyper::upgrade::on(&mut request);
    stream_tasks.spawn(async move {
        match upgrade.await {
            Ok(connection) => {
                let limits =
                    WebSocketConfig::default().max_message_size(Some(MAX_MESSAGE)).max_frame_size(Some(MAX_MESSAGE));
                let io = TokioIo::new(connection);
                let socket = WebSocketStream::from_raw_socket(io, Role::Server, Some(limits)).await;
                serve(socket, attached, detach, version >= FIRST_WITH_BYTES).await;
            }
            Err(error) => tracing::debug!(%error, "the client left before the stream began"),
        }
    });
}

/// Copies messages in both directions until the output ends, the client detaches or closes the connection.
async fn serve(socket: WebSocketStream<TokioIo<Upgraded>>, attached: Attached, detach: Detach, as_bytes: bool) {
    let tty = attached.tty;
    let mut input = attached.input;
    let mut output = attached.output.fuse();
    let mut detach = if tty { detach } else { Detach::never() };
    let (mut to_client, mut from_client) = socket.split();
    let message = |bytes: Bytes| match as_bytes {
        true => Message::Binary(bytes),
        false => Message::text(String::from_utf8_lossy(&bytes).into_owned()),
    };
    let linger = Linger::default();
    let sending = async {
        let code = loop {
            match output.next().await {
                Some(Ok(piece)) => to_client.send(message(piece.bytes)).await?,
                Some(Err(_)) => break CloseCode::Error,
                None => break CloseCode::Normal,
            }
        };
        to_client.send(Message::Close(Some(CloseFrame { code, reason: "".into() }))).await
    };
    let receiving = async {
        while let Some(Some(Ok(message))) = linger.limit(from_client.next()).await {
            if !message.is_text() && !message.is_binary() {
                continue;
            }
            let (bytes, is_detached) = detach.feed(&message.into_data());
            if let Some(sink) = &mut input
                && (sink.write_all(&bytes).await.is_err() || sink.flush().await.is_err())
            {
                input = None;
            }
            if is_detached {
                return;
            }
        }
        if let Some(mut input) = input.take() {
            // Fails when the process has ended, which is fine.
            let _ = input.shutdown().await;
        }
    };
    let mut receiving = std::pin::pin!(receiving);
    tokio::select! {
        sent = sending => {
            linger.begin();
            if sent.is_ok() { receiving.await } else { finish_input(receiving, output).await }
        }
        () = &mut receiving => {}
    }
    // Fails when the client has closed the connection.
    let _ = to_client.close().await;
}
