//! What follows the end of a plain container, and the start of the daemon.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use skep_backend::EngineError;
use skep_engine::containers::EventKind;
use skep_io::task::boxed;
use skep_proto::chain;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::NetworkMode;
use skep_proto::model::load;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{NodeEngine, links};
use skep_runner::{Owner, is_live};

/// How often all sandboxes are compared with the containers, for ends that were missed.
const SWEEP: Duration = Duration::from_secs(60);
/// Pause between two attempts to start the containers that should run since the daemon's start.
const RETRY: Duration = Duration::from_secs(2);
/// Between two looks for the images of old releases.
const RETIRE: Duration = Duration::from_secs(120);
/// Containers that are released or started at a time.
const PARALLEL: usize = 8;

impl NodeEngine {
    /// After the daemon's start: releases what containers that ended meanwhile had, and starts the containers that
    /// their restart policy wants to run. Failures of single containers are logged and shown in their state.
    pub async fn recover(&self) {
        self.recover_networks().await;
        self.builder_of_node().remove_left_containers().await;
        self.remove_abandoned_uploads().await;
        self.sweep().await;
        self.warn_of_lost_sandboxes().await;
        let stopped = self.runner.containers.to_restart().into_iter();
        let stopped = stopped.filter_map(|id| self.runner.containers.inspect(id).ok());
        for ids in links::start_order(stopped.collect()) {
            futures_util::stream::iter(ids).for_each_concurrent(PARALLEL, |id| self.start_after_recovery(id)).await;
        }
    }

    async fn start_after_recovery(&self, id: ContainerId) {
        let Err(error) = self.start(id).await else {
            self.pending_starts().remove(&id);
            return;
        };
        // Networks of the cluster are known only after a manager has answered.
        let is_temporary = matches!(error, EngineError::Internal { .. });
        let is_repeated = if is_temporary {
            !self.pending_starts().insert(id)
        } else {
            self.pending_starts().remove(&id);
            false
        };
        if !is_repeated {
            tracing::error!(container.id = %id, error = %chain(&error), retried = is_temporary,
                "cannot start a container after the daemon's start");
        }
    }

    async fn retry_pending_starts(&self) {
        let pending: Vec<ContainerId> = self.pending_starts().iter().copied().collect();
        for id in pending {
            // A client may have stopped, started or removed it meanwhile.
            if self.pending_starts().contains(&id) {
                self.start_after_recovery(id).await;
            }
        }
    }

    /// Follows the ends of containers and records events until `stop`. One task runs this beside the calls of
    /// [`skep_backend::Engine`].
    pub async fn run(&self, stop: CancellationToken) {
        let measuring = async {
            tokio::select! {
                () = stop.cancelled() => {}
                () = self.measure_load() => {}
                () = self.retire_periodically() => {}
                () = self.runner.containers.archive_logs() => {}
            }
        };
        tokio::join!(self.follow_ends(stop.clone()), self.record_events(stop.clone()), measuring);
    }

    async fn retire_periodically(&self) {
        loop {
            tokio::time::sleep(RETIRE).await;
            if let Err(error) = self.retire_images().await {
                tracing::warn!(error = %chain(&error), "cannot remove the images of old releases");
            }
        }
    }

    async fn measure_load(&self) {
        let mut timer = tokio::time::interval(load::INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut was_failing = false;
        loop {
            timer.tick().await;
            let updated = self.runner.containers.update_budget().await;
            if let (Err(error), false) = (&updated, was_failing) {
                tracing::warn!(%error, "cannot update the limits of all containers");
            }
            was_failing = updated.is_err();
            self.runner.containers.measure_load().await;
            if let Err(error) = self.runner.containers.record_load().await {
                tracing::warn!(%error, "cannot store the load of services");
            }
        }
    }

    async fn follow_ends(&self, stop: CancellationToken) {
        let mut events = self.runner.containers.events();
        // A container whose start takes long delays only its own release.
        let mut releasing = JoinSet::new();
        let mut sweep = tokio::time::interval(SWEEP);
        sweep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut retry = tokio::time::interval(RETRY);
        retry.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut retrying = JoinSet::new();
        loop {
            let all = tokio::select! {
                () = stop.cancelled() => return,
                // The first tick comes at once, for ends before the subscription.
                _ = sweep.tick() => true,
                _ = retry.tick(), if retrying.is_empty() => {
                    let this = self.clone();
                    retrying.spawn(async move {
                        this.retry_pending_starts().await;
                        if this.inner.attachments_stale.load(Ordering::Relaxed) {
                            this.sync_attachments().await;
                        }
                    });
                    false
                }
                Some(retried) = retrying.join_next() => {
                    if let Err(error) = retried {
                        tracing::error!(%error, "retrying the starts of containers");
                    }
                    false
                }
                Some(released) = releasing.join_next() => {
                    if let Err(error) = released {
                        tracing::error!(%error, "releasing what an ended container had");
                    }
                    false
                }
                event = events.recv() => match event {
                    Ok(event) => {
                        if matches!(event.kind, EventKind::Die { .. } | EventKind::Destroy) {
                            let this = self.clone();
                            releasing.spawn(async move { this.release_unused(event.id).await });
                        }
                        false
                    }
                    Err(RecvError::Lagged(_)) => true,
                    Err(RecvError::Closed) => return,
                },
            };
            if all {
                self.inner.attachments_stale.store(true, Ordering::Relaxed);
                self.sweep().await;
            }
        }
    }

    /// Releases what a container that has ended, or no longer exists, does not need: sandbox, mounts, attachments,
    /// image and anonymous volumes. Does nothing for a running one and for those of tasks. Looks at the state of the
    /// container, so that it can be repeated.
    #[boxed]
    pub(super) async fn release_unused(&self, id: ContainerId) {
        let owner = Owner::Container(id);
        {
            let _lock = self.runner.lock(owner).await;
            let container = self.runner.containers.inspect(id).ok();
            if container.as_ref().is_some_and(|c| is_live(c.state.status) || c.config.task.is_some()) {
                return;
            }
            if let Err(error) = self.runner.release(owner, container.as_slice()).await {
                tracing::warn!(container.id = %id, error = %chain(&error),
                    "cannot delete the sandbox of a container; tried again within a minute");
            }
            if container.is_none() {
                self.runner.forget(id).await;
            }
        }
        self.detach_from_networks(id).await;
    }

    /// Releases what all containers that have ended or no longer exist had.
    async fn sweep(&self) {
        let sandboxes = self.runner.network.sandboxes().await.into_iter();
        let mut ids: Vec<ContainerId> = sandboxes
            .filter_map(|sandbox| match sandbox.owner {
                Owner::Container(id) => Some(id),
                Owner::Task(_) => None,
            })
            .collect();
        ids.extend(self.runner.removed_with_lease());
        futures_util::stream::iter(ids).for_each_concurrent(PARALLEL, |id| self.release_unused(id)).await;
    }

    /// A running container cannot be moved to another sandbox: only a restart helps.
    async fn warn_of_lost_sandboxes(&self) {
        let sandboxes = self.runner.network.sandboxes().await;
        for container in self.runner.containers.list(false) {
            let config = &container.config;
            let own = config.task.is_none() && matches!(config.network, NetworkMode::Bridge | NetworkMode::Networks(_));
            if own && !sandboxes.iter().any(|sandbox| sandbox.owner == Owner::of(config)) {
                tracing::error!(container.id = %config.id, "the network of a running container is lost; restart it");
            }
        }
    }
}
