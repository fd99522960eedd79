//! Takes a manager out of service that its cluster has removed, as `--force-new-cluster` on another manager does.
//!
//! Such a manager could elect a leader with other removed ones, and its tasks could write beside their replacements. So
//! it stops its manager, its agent and the containers of its tasks, and stays so across restarts until the operator
//! makes it leave. It deletes nothing: it may have the only copy of some data.
//!
//! A manager asks [the other members](skep_manager::membership::Membership::find_removal) before its agent starts, and
//! then for as long as it runs.
//!
//! A worker that was removed without a task, as by `skep node retire`, leaves by itself. Its gateway and its published
//! ports would otherwise accept visitors that they can no longer pass on.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use skep_agent::session::transport::TransportError;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::NodeSwarm;
use super::saved::SavedMembership;

/// For the answers of the other managers. One that is off delays the start of this node's tasks by this time.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The same once the node runs, when nothing waits.
const LATER_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two questions while a member is missing.
const INTERVAL: Duration = Duration::from_secs(2);
/// Between two questions otherwise. A follower does not know whom its leader misses.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error(
    "the manager at {by} has removed it, as `swarm init --force-new-cluster` does, so it has stopped its manager and \
     its tasks. Its volumes are unchanged. Run `skep swarm leave --force` here, then join again"
)]
pub(super) struct Removed {
    pub by: SocketAddr,
}

impl NodeSwarm {
    /// Stands down when another manager reports that this one was removed. Runs until `stop`.
    pub async fn watch_removal(&self, stop: CancellationToken) {
        let mut asked_at = Instant::now();
        loop {
            let has_others = match self.manager() {
                Some(manager) => manager.raft().members().len() > 1,
                None => self.member.load().is_some(),
            };
            let pause = if has_others { INTERVAL } else { IDLE_INTERVAL };
            if stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                return;
            }
            let Some(manager) = self.manager() else {
                self.leave_if_retired().await;
                continue;
            };
            let membership = Arc::clone(manager.membership());
            let asker = Arc::downgrade(&manager);
            drop(manager);
            if !membership.misses_a_member() && asked_at.elapsed() < IDLE_INTERVAL {
                continue;
            }
            asked_at = Instant::now();
            let dialer = self.host.dialer();
            let asking = membership.find_removal(&*dialer, LATER_ANSWER_TIMEOUT);
            let Some(Some(by)) = stop.run_until_cancelled(asking).await else { continue };
            let _held = self.transition.lock().await;
            // The node may have left, or formed a new cluster, since the question.
            if self.manager().is_some_and(|manager| Arc::downgrade(&manager).ptr_eq(&asker)) {
                self.stand_down(Removed { by }).await;
            }
        }
    }

    /// The node keeps an error until `swarm leave --force`, which operators are used to run after a removal.
    async fn leave_if_retired(&self) {
        let Ok(_held) = self.transition.try_lock() else { return };
        let Some(member) = self.member.load_full().filter(|member| member.is_retired()) else { return };
        tracing::info!("this node was removed from the cluster, and leaves it");
        self.has_stood_down.store(true, Ordering::Release);
        self.error.store(Some(Arc::new(TransportError::Removed.to_string())));
        self.member.store(None);
        member.stop().await;
        self.host.stop_tasks().await;
        self.disconnect().await;
        if let Err(error) = self.remove_state() {
            tracing::error!(error = skep_proto::chain(error.as_ref()), "cannot remove the cluster's files");
        }
    }

    /// May be repeated. The caller holds [`Self::transition`].
    pub(super) async fn stand_down(&self, removed: Removed) {
        tracing::error!(reason = %removed, "this node stands down");
        self.has_stood_down.store(true, Ordering::Release);
        self.error.store(Some(Arc::new(removed.to_string())));
        self.locked.store(false, Ordering::Release);
        if let Some(member) = self.member.swap(None) {
            member.stop().await;
        }
        if let Err(error) = self.save_removal(removed) {
            tracing::error!(error = skep_proto::chain(error.as_ref()), "cannot save that this node was removed");
        }
        self.host.stop_tasks().await;
        self.disconnect().await;
    }

    fn save_removal(&self, removed: Removed) -> anyhow::Result<()> {
        let Some(mut saved) = SavedMembership::load(&self.config.root)? else { return Ok(()) };
        if saved.removed_by.replace(removed.by).is_none() {
            saved.save(&self.config.root)?;
        }
        Ok(())
    }
}
