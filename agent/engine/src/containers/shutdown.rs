//! Stops all containers when the machine shuts down, and detaches from them when only the daemon ends.

use std::time::Duration;

use skep_proto::model::engine::ContainerConfig;
use tokio::task::JoinSet;

use super::Containers;
use super::lifecycle::finish_cleanup;
use super::stop::STOP_GRACE;

impl Containers {
    /// Stops every container as `docker stop` does, with its own signal and grace period, limited to `longest`. The
    /// restart policies treat these containers as not stopped by a user.
    pub async fn stop_all(&self, longest: Duration) {
        self.stop_selected(longest, |_| true).await;
    }

    /// The same for the containers of tasks.
    pub async fn stop_tasks(&self, longest: Duration) {
        self.stop_selected(longest, |config| config.task.is_some()).await;
    }

    async fn stop_selected(&self, longest: Duration, is_selected: fn(&ContainerConfig) -> bool) {
        let mut stopping = JoinSet::new();
        for entry in self.entries() {
            if entry.state().pid == 0 || !is_selected(&entry.record().config) {
                continue;
            }
            let containers = self.clone();
            stopping.spawn(async move {
                let record = entry.record();
                let grace = record.config.spec.stop_grace.unwrap_or(STOP_GRACE).min(longest);
                if let Err(error) = containers.stop(entry.id, None, Some(grace)).await {
                    tracing::warn!(
                        container.id = %entry.id, %error, "a container did not stop"
                    );
                }
                entry.update(|r| r.stopped_by_hand = record.stopped_by_hand);
            });
        }
        while stopping.join_next().await.is_some() {}
    }

    /// Stops supervising the containers, which keep running, and waits for background tasks. The same containers may
    /// then be opened again in this process.
    pub async fn leave(&self) {
        for entry in self.entries() {
            let mut run_state = entry.run_state.lock().await;
            for task in [run_state.supervisor.take(), run_state.prober.take()].into_iter().flatten() {
                task.abort();
                let _ = task.await;
            }
            if let Err(error) = finish_cleanup(&mut run_state).await {
                tracing::warn!(container.id = %entry.id, %error, "cleaning up after the last run");
            }
            if let Some(unmounting) = run_state.unmounting.take() {
                let _ = unmounting.await;
            }
            // Operations that still wait for the lock do nothing.
            run_state.removed = true;
        }
    }
}
