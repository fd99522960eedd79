//! Answers that are streams: hijacked connections, log frames, JSON lines and archives.

pub(crate) mod delivery;
mod hijack;
pub(crate) mod websocket;

use std::io;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use serde::Serialize;
use skep_docker_json::spec::files;
use skep_docker_json::stdcopy::{self, Kind};
use skep_proto::model::files::PathStat;

pub(crate) use self::hijack::{Content, Hijack};
use super::extract::ApiVersion;

const STAT: &str = "x-docker-container-path-stat";
const TAR: HeaderValue = HeaderValue::from_static("application/x-tar");
const RAW: HeaderValue = HeaderValue::from_static("application/vnd.docker.raw-stream");
const MULTIPLEXED: HeaderValue = HeaderValue::from_static("application/vnd.docker.multiplexed-stream");
/// Since this version, framed streams have their own content type, and logs have a content type at all.
const FIRST_WITH_FRAME_TYPE: ApiVersion = ApiVersion(1, 42);

/// Sends log lines: raw with a terminal, otherwise one frame per line.
pub(crate) fn logs(lines: BoxStream<'static, io::Result<Bytes>>, tty: bool, version: ApiVersion) -> Response {
    // An error breaks off the answer. Its reason is sent first, where there are frames.
    let explained = lines.flat_map(move |line| {
        let reason = match &line {
            Err(error) if !tty => Some(Ok(stdcopy::frame(Kind::SystemError, incomplete(error).as_bytes()))),
            _ => None,
        };
        stream::iter(reason.into_iter().chain([line]))
    });
    let flushed = explained.then(|line| async {
        if line.is_err() {
            // The server discards what it has buffered at an error, and writes it while the body is pending.
            tokio::task::yield_now().await;
        }
        line
    });
    let mut response = Response::new(Body::from_stream(flushed));
    if version >= FIRST_WITH_FRAME_TYPE {
        response.headers_mut().insert(CONTENT_TYPE, if tty { RAW } else { MULTIPLEXED });
    }
    response
}

/// What a client reads at the end of a broken stream.
fn incomplete(reason: &dyn std::fmt::Display) -> String {
    format!("the output is incomplete: {reason}")
}

/// Sends values as JSON lines, each flushed at once.
pub fn ndjson<T: Serialize + 'static>(values: BoxStream<'static, T>) -> Response {
    let lines = values.map(|value| {
        serde_json::to_vec(&value).map_err(io::Error::other).map(|mut line| {
            line.extend_from_slice(b"\r\n");
            Bytes::from(line)
        })
    });
    json_body(Body::from_stream(lines))
}

/// A stream of JSON values in the format that the client accepts: a sequence of RFC 7464, or one on each line.
pub(crate) fn negotiated<T: Serialize + 'static>(request: &http::HeaderMap, values: BoxStream<'static, T>) -> Response {
    const FORMATS: [&str; 3] = ["application/x-ndjson", "application/jsonl", "application/json-seq"];
    let accepted = request.get_all(http::header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut accepted = accepted.flat_map(|list| list.split(',')).filter_map(|kind| kind.split(';').next());
    let format = accepted.find_map(|kind| FORMATS.into_iter().find(|format| *format == kind.trim()));
    let format = format.unwrap_or(FORMATS[0]);
    let separator: &[u8] = if format == FORMATS[2] { b"\x1e" } else { b"" };
    let records = values.map(move |value| {
        serde_json::to_vec(&value).map_err(io::Error::other).map(|json| Bytes::from([separator, &json, b"\n"].concat()))
    });
    let mut response = Response::new(Body::from_stream(records));
    response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static(format));
    response
}

/// Sends the headers at once, and one value when it is ready.
pub(crate) fn deferred<T: Serialize + Send + 'static>(value: impl Future<Output = T> + Send + 'static) -> Response {
    ndjson(stream::once(value).boxed())
}

/// Sends an archive, with a header that describes its file or folder.
pub fn tar(stat: &PathStat, archive: Body) -> Response {
    let mut response = with_stat(stat, archive);
    response.headers_mut().insert(CONTENT_TYPE, TAR);
    response
}

pub(crate) fn with_stat(stat: &PathStat, body: Body) -> Response {
    let mut response = Response::new(body);
    let value = HeaderValue::from_str(&files::show_stat(stat)).expect("base64 is ASCII");
    response.headers_mut().insert(STAT, value);
    response
}

fn json_body(body: Body) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
