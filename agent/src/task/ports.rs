//! Waits until a task accepts connections on the ports of its routes, and on published ones in an update.

use std::time::Duration;

use skep_proto::model::status::Reason;
use skep_proto::model::{TaskId, Timestamp};
use tokio::time::Instant;

use super::step::Ports;
use super::worker::Deps;

/// The pause between two probes is a tenth of the time so far, within these bounds: a held request may wait for it.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// Returns [`Ports::Open`] or [`Ports::Closed`]. The ports are read again on each probe, since a route may be corrected
/// during the wait. Without `started_at` there is no time limit.
///
/// # Cancel safety
/// Safe.
pub(super) async fn probe(deps: &Deps, task: TaskId, started_at: Option<Timestamp>, is_healthy: bool) -> Ports {
    let (began, before) = (Instant::now(), started_at.map_or(LONGEST_PAUSE * 10, |at| (deps.clock)().since(at)));
    loop {
        let Some(awaited) = deps.desired.unit(task).and_then(|unit| unit.task.awaited) else { return Ports::Open };
        let mut closed = None;
        for port in if is_healthy { awaited.published } else { awaited.ports } {
            if !deps.executor.accepts(task, port).await {
                closed = Some(port);
                break;
            }
        }
        let Some(port) = closed else { return Ports::Open };
        let waited = before + began.elapsed();
        if started_at.is_some() && waited >= awaited.timeout {
            return Ports::Closed(Reason::NotListening { port, seconds: awaited.timeout.as_secs(), has_ended: false });
        }
        tokio::time::sleep((waited / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)).await;
    }
}
