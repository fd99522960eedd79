//! Restart policies of plain containers. Tasks have none: the orchestrator replaces them, and the agent restarts
//! sidecars.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use skep_proto::model::ContainerId;
use skep_proto::model::engine::{ContainerRestart, ContainerStatus};

use super::Containers;
use super::entry::Entry;
use super::record::Record;

/// Docker's first delay; it doubles with each failure.
const FIRST: Duration = Duration::from_millis(100);
/// Docker's longest delay.
const LONGEST: Duration = Duration::from_secs(60);
/// A run of this length counts as a success and resets the delay.
const HEALTHY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Next {
    pub delay: Duration,
    /// Short runs in a row, including this one.
    pub failures: u32,
}

/// Decides on a restart after a run of length `ran` that ended with exit code `code`.
pub fn decide(record: &Record, code: i32, ran: Duration, failures: u32) -> Option<Next> {
    if record.stopped_by_hand {
        return None;
    }
    let again = match record.config.restart {
        ContainerRestart::No => false,
        ContainerRestart::Always | ContainerRestart::UnlessStopped => true,
        ContainerRestart::OnFailure(limit) => code != 0 && (limit == 0 || record.restart_count < limit),
    };
    let failures = if ran >= HEALTHY { 1 } else { failures.saturating_add(1) };
    let delay = FIRST.saturating_mul(1u32.checked_shl(failures - 1).unwrap_or(u32::MAX)).min(LONGEST);
    again.then_some(Next { delay, failures })
}

impl Containers {
    /// Stopped containers that their restart policy starts together with the daemon. The caller starts them, because
    /// only it can create their networks.
    pub fn to_restart(&self) -> Vec<ContainerId> {
        let wants = |entry: &Arc<Entry>| {
            let record = entry.record();
            let policy = match record.config.restart {
                ContainerRestart::No => false,
                ContainerRestart::Always => true,
                ContainerRestart::UnlessStopped => !record.stopped_by_hand,
                ContainerRestart::OnFailure(_) => {
                    !record.stopped_by_hand && record.state.exit_code != 0 && record.state.finished_at.is_some()
                }
            };
            // A container that was created but never started stays that way.
            policy && record.state.pid == 0 && record.state.started_at.is_some()
        };
        self.entries().iter().filter(|e| wants(e)).map(|e| e.id).collect()
    }

    pub(super) fn restart_later(&self, entry: Arc<Entry>, delay: Duration) {
        let containers = self.clone();
        skep_io::task::spawn(async move {
            tokio::time::sleep(delay).await;
            let mut run_state = loop {
                let run_state = entry.run_state.lock().await;
                if run_state.removed || entry.state().status != ContainerStatus::Restarting {
                    return;
                }
                if entry.freezes.load(Ordering::SeqCst) == 0 && containers.has_leases(&entry) {
                    break run_state;
                }
                drop(run_state);
                tokio::time::sleep(FIRST).await;
            };
            let options = run_state.options.clone();
            entry.update(|r| r.restart_count += 1);
            if let Err(error) = containers.start_locked(&entry, &mut run_state, options).await {
                tracing::warn!(container.id = %entry.id, %error, "restarting a container");
            }
        });
    }

    /// Cancels the pending restart of a container that was stopped between two runs; `false` if it has begun before.
    pub(super) async fn stop_restarting(&self, entry: &Entry) -> bool {
        let _run_state = entry.run_state.lock().await;
        let is_pending = entry.state().status == ContainerStatus::Restarting;
        if is_pending {
            entry.update(|r| {
                r.state.status = ContainerStatus::Exited;
                r.stopped_by_hand = true;
            });
            entry.progress.send_modify(|p| p.restarting = false);
        }
        is_pending
    }
}

#[cfg(test)]
#[path = "restart_tests.rs"]
mod tests;
