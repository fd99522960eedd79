//! Waits until a task accepts connections on the ports of its routes, and in an update on published ones. In an
//! update it must then answer the pages that the tasks before it did.

use std::time::Duration;

use skep_proto::model::awaited_ports::Page;
use skep_proto::model::status::Reason;
use skep_proto::model::{TaskId, Timestamp};
use tokio::time::Instant;

use super::step::Ports;
use super::worker::Deps;

/// The pause between two probes is a tenth of the time so far, within these bounds: a held request may wait for it.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// The pauses between two requests for a page that fails. Each may end up in a log or an error tracker.
const MIN_PAGE_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAGE_PAUSE: Duration = Duration::from_secs(5);

/// Returns when the result is another than `known`. The ports are read again on each probe, since a route may be
/// corrected during the wait. Without `started_at` there is no time limit.
///
/// # Cancel safety
/// Safe.
pub(super) async fn probe(
    deps: &Deps,
    task: TaskId,
    started_at: Option<Timestamp>,
    is_healthy: bool,
    known: Ports,
) -> Ports {
    let began = Instant::now();
    let before = started_at.map_or(LONGEST_PAUSE * 10, |at| (deps.clock)().since(at));
    loop {
        let Some(awaited) = deps.desired.unit(task).and_then(|unit| unit.task.awaited) else { return Ports::Open };
        let mut closed = None;
        for port in if is_healthy { awaited.published } else { awaited.ports } {
            if !deps.executor.accepts(task, port).await {
                closed = Some(port);
                break;
            }
        }
        let Some(port) = closed else {
            let found = bad_answer(deps, task, &awaited.pages).await.map_or(Ports::Open, Ports::Failing);
            if found == Ports::Open || found != known {
                return found;
            }
            tokio::time::sleep((began.elapsed() / 2).clamp(MIN_PAGE_PAUSE, MAX_PAGE_PAUSE)).await;
            continue;
        };
        let waited = before + began.elapsed();
        if started_at.is_some() && waited >= awaited.timeout {
            return Ports::Closed(Reason::NotListening { port, seconds: awaited.timeout.as_secs(), has_ended: false });
        }
        tokio::time::sleep((waited / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)).await;
    }
}

async fn bad_answer(deps: &Deps, task: TaskId, pages: &[Page]) -> Option<Reason> {
    for page in pages {
        let status = deps.executor.answer(task, page).await;
        if status.is_none_or(|status| status >= 500) {
            return Some(Reason::BadAnswer { route: page.route.clone(), status });
        }
    }
    None
}
