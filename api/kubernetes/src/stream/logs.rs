//! `GET …/pods/NAME/log`: text, line by line.

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderValue, Response, header};
use skep_proto::model::Timestamp;
use skep_proto::model::engine::LogQuery;

use super::container::Container;
use crate::options::LogOptions;
use crate::refusal::Refusal;

pub async fn answer(container: &Container, options: LogOptions, now: Timestamp) -> Result<Response<Body>, Refusal> {
    let LogOptions { follow, timestamps, tail, since_seconds, since_time, limit_bytes, stdout, stderr } = options;
    let tail = tail.map(|lines| usize::try_from(lines).unwrap_or(usize::MAX));
    let since = match (since_seconds, since_time) {
        (Some(_), Some(_)) => return Err(Refusal::bad("at most one of sinceTime or sinceSeconds may be specified")),
        (Some(seconds), None) => now.0.saturating_sub(seconds.saturating_mul(1000)) / 1000,
        (None, time) => time.and_then(|at| u64::try_from(at.as_second()).ok()).unwrap_or(0),
    };
    let since_nanos = (since > 0).then(|| since.saturating_mul(1_000_000_000));
    let query = LogQuery { stdout, stderr, follow, tail, since_nanos, until_nanos: None };
    let output = container.remote.log_text(container.node, container.id, container.is_tty, &query, timestamps).await?;
    let text = output.map_ok(|piece| piece.bytes).boxed();
    let text = match limit_bytes {
        Some(limit) => limited(text, limit),
        None => text,
    };
    let mut response = Response::new(Body::from_stream(text));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    Ok(response)
}

type Chunks = BoxStream<'static, std::io::Result<Bytes>>;

fn limited(chunks: Chunks, limit: usize) -> Chunks {
    let cut = |left: &mut usize, chunk: std::io::Result<Bytes>| {
        let chunk = chunk.map(|chunk| chunk.slice(..chunk.len().min(*left)));
        let is_over = *left == 0;
        *left -= chunk.as_ref().map_or(0, Bytes::len);
        std::future::ready((!is_over).then_some(chunk))
    };
    chunks.scan(limit, cut).boxed()
}
