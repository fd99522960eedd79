//! `GET …/pods/NAME/log`: text, line by line.

use std::collections::VecDeque;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderValue, Response, header};
use skep_proto::model::Timestamp;
use skep_proto::model::engine::LogQuery;
use skep_proto::model::status::{PodContainerState, PodContainerStatus};

use super::container::Container;
use crate::options::LogOptions;
use crate::refusal::Refusal;

/// The last lines of a run are stored just after its end. No pod's container is restarted sooner than this.
const LATE_LINES: Duration = Duration::from_secs(1);
const MAX_TAIL_BYTES: usize = 16 << 20;

/// One run in the log of a container. That log continues when the container is restarted in its task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Span {
    since: Option<Timestamp>,
    until: Option<Timestamp>,
}

impl Span {
    /// The present run, or the last one of a container that has ended.
    pub fn latest(status: &PodContainerStatus) -> Self {
        let started_at = match status.state {
            Some(PodContainerState::Running { started_at }) => Some(started_at),
            Some(PodContainerState::Ended { run }) => Some(run.started_at),
            Some(PodContainerState::BackingOff | PodContainerState::Waiting) | None => {
                status.last_run.map(|run| run.started_at)
            }
        };
        let since = if status.restarts > 0 { started_at } else { None };
        Self { since, until: None }
    }

    /// The run that `lastState` shows; `None` if it was not in this task. A daemon that has restarted no longer knows
    /// when that run began, and the span then has all earlier runs.
    pub fn previous(status: &PodContainerStatus) -> Option<Self> {
        let is_waiting = status.state == Some(PodContainerState::BackingOff);
        let next = if is_waiting { None } else { Self::latest(status).since };
        let ended = status.last_run.map(|run| run.finished_at.after(LATE_LINES));
        let until = next.into_iter().chain(ended).min()?;
        Some(Self { since: status.last_run.map(|run| run.started_at), until: Some(until) })
    }
}

pub async fn answer(
    container: &Container,
    span: Span,
    options: LogOptions,
    now: Timestamp,
) -> Result<Response<Body>, Refusal> {
    let LogOptions { follow, timestamps, tail, since_seconds, since_time, limit_bytes, stdout, stderr } = options;
    let tail = tail.map(|lines| usize::try_from(lines).unwrap_or(usize::MAX));
    let since = match (since_seconds, since_time) {
        (Some(_), Some(_)) => return Err(Refusal::bad("at most one of sinceTime or sinceSeconds may be specified")),
        (Some(seconds), None) => now.0.saturating_sub(seconds.saturating_mul(1000)) / 1000,
        (None, time) => time.and_then(|at| u64::try_from(at.as_second()).ok()).unwrap_or(0),
    };
    let nanos = |at: Timestamp| at.0.saturating_mul(1_000_000);
    let since_nanos = (since > 0).then(|| since.saturating_mul(1_000_000_000)).max(span.since.map(nanos));
    let until_nanos = span.until.map(nanos);
    // The engine counts the tail from the end of the whole log.
    let (follow, tail, own_tail) = if until_nanos.is_some() { (false, None, tail) } else { (follow, tail, None) };
    let query = LogQuery { stdout, stderr, follow, tail, since_nanos, until_nanos };
    let output = container.remote.log_text(container.node, container.id, container.is_tty, &query, timestamps).await?;
    let text = output.map_ok(|piece| piece.bytes).boxed();
    let text = match own_tail {
        Some(count) => last_lines(text, count),
        None => text,
    };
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

#[derive(Default)]
struct Tail {
    kept: VecDeque<Bytes>,
    lines: usize,
    bytes: usize,
}

/// Of a text that ends. It keeps at most [`MAX_TAIL_BYTES`] in memory.
fn last_lines(chunks: Chunks, count: usize) -> Chunks {
    let keep = move |Tail { mut kept, mut lines, mut bytes }, chunk: Bytes| {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            lines += usize::from(kept.back().is_none_or(|last| last.ends_with(b"\n")));
            bytes += part.len();
            kept.push_back(Bytes::copy_from_slice(part));
            while (lines > count || bytes > MAX_TAIL_BYTES)
                && let Some(first) = kept.pop_front()
            {
                lines -= usize::from(first.ends_with(b"\n") || kept.is_empty());
                bytes -= first.len();
            }
        }
        std::future::ready(Ok(Tail { kept, lines, bytes }))
    };
    let kept = stream::once(chunks.try_fold(Tail::default(), keep));
    kept.map_ok(|tail| stream::iter(tail.kept).map(Ok)).try_flatten().boxed()
}

#[cfg(test)]
mod tests {
    use skep_proto::model::status::ContainerRun;

    use super::*;

    #[test]
    fn the_previous_log_is_that_of_the_last_state() {
        let started_at = Timestamp(10_000);
        let finished_at = Timestamp(30_000);
        let last_run = Some(ContainerRun { exit_code: 3, is_out_of_memory: false, started_at, finished_at });
        let running = PodContainerState::Running { started_at: Timestamp(40_000) };
        let spans = |state, restarts, last_run| {
            let status = PodContainerStatus { state: Some(state), restarts, last_run, ..Default::default() };
            let times = |span: Span| [span.since, span.until].map(|at| at.map(|at| at.0 / 1000));
            (times(Span::latest(&status)), Span::previous(&status).map(times))
        };
        assert_eq!(spans(running, 0, None), ([None, None], None));
        assert_eq!(spans(running, 2, last_run), ([Some(40), None], Some([Some(10), Some(31)])));
        assert_eq!(spans(PodContainerState::BackingOff, 1, last_run), ([Some(10), None], Some([Some(10), Some(31)])));
        assert_eq!(spans(running, 2, None), ([Some(40), None], Some([None, Some(40)])));
    }

    #[tokio::test]
    async fn a_tail_counts_lines_and_not_chunks() {
        for (count, expected) in [(0, ""), (1, "d"), (2, "cc\nd"), (9, "a\nb\ncc\nd")] {
            let chunks = stream::iter(["a\nb\nc", "c\n", "d"]).map(|text| Ok(Bytes::from(text))).boxed();
            let kept: Vec<Bytes> = last_lines(chunks, count).try_collect().await.unwrap();
            assert_eq!(kept.concat(), expected.as_bytes());
        }
    }
}
