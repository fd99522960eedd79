//! Applies the managers' view of the network to this node.

pub(crate) mod withdrawals;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_io::backoff::Backoff;
use skep_proto::model::NodeId;
use skep_proto::model::view::{FULL_MESH, NetworkView};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::withdrawals::Withdrawals;
use crate::state::desired::Desired;

/// Time between two passes, in which changes are collected.
const GATHER: Duration = Duration::from_millis(20);
/// A pass for a new peer goes through all peers. So while nodes join a large cluster, new peers alone are collected for
/// a multiple of the time that the last pass took.
const PEERS_PAUSE_FACTOR: u32 = 19;
const MAX_PEERS_PAUSE: Duration = Duration::from_secs(5);
/// First pause after a failure; doubled each time.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LAST_PAUSE: Duration = Duration::from_secs(15);
/// Time between two comparisons without a change of the view: other programs may change the kernel's settings.
const SWEEP: Duration = Duration::from_secs(60);

/// The node's network.
#[async_trait]
pub trait Network: Send + Sync + 'static {
    /// Configures the kernel to match `view`. It can be repeated; a later view replaces an earlier one.
    ///
    /// # Errors
    /// When a part could not be applied; the others were.
    async fn apply(&self, view: Arc<NetworkView>) -> Result<(), NetworkError>;

    /// Those of these peers that answer no probe.
    async fn dead_hosts(&self, _nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }

    /// The peers that have missed the last of the node's occasional probes.
    fn silent_peers(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        watch::channel(BTreeSet::new()).1
    }
}

/// The network does not match the view.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NetworkError(pub String);

/// Applies the view of `desired` at once, on every change and periodically, until `cancel`.
pub(crate) async fn run(
    network: Arc<dyn Network>,
    desired: Arc<Desired>,
    mut withdrawals: watch::Receiver<Withdrawals>,
    cancel: CancellationToken,
) {
    let mut revisions = desired.revisions();
    let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
    let mut applied: Option<Arc<NetworkView>> = None;
    let mut last = Instant::now();
    let mut peers_due = Instant::now();
    loop {
        // Read before the view, which then is of this revision or a later one.
        let revision = *revisions.borrow_and_update();
        let sent = desired.view();
        let view = withdrawals.borrow_and_update().apply_to(&sent);
        let began = Instant::now();
        let next = if applied.as_ref().is_some_and(|applied| Arc::ptr_eq(applied, &view)) {
            desired.applied_to_network(revision, &view);
            SWEEP
        } else if began < peers_due && applied.as_ref().is_some_and(|applied| only_adds_to_many_peers(applied, &view)) {
            peers_due - began
        } else {
            match network.apply(Arc::clone(&view)).await {
                Ok(()) => {
                    desired.applied_to_network(revision, &view);
                    applied = Some(view);
                    backoff.reset();
                    peers_due = Instant::now() + MAX_PEERS_PAUSE.min(began.elapsed() * PEERS_PAUSE_FACTOR);
                    SWEEP
                }
                Err(error) => {
                    let pause = backoff.next_pause();
                    warn!(%error, retry_in_seconds = pause.as_secs_f32(), "cannot apply the managers' view of the network");
                    pause
                }
            }
        };
        tokio::select! {
            () = cancel.cancelled() => return,
            () = tokio::time::sleep(next) => applied = None,
            Ok(()) = withdrawals.changed() => {
                tokio::time::sleep_until(last + GATHER).await;
                last = Instant::now();
            }
            changed = revisions.changed() => {
                if changed.is_err() {
                    return;
                }
                tokio::time::sleep_until(last + GATHER).await;
                last = Instant::now();
            }
        }
    }
}

fn only_adds_to_many_peers(before: &NetworkView, after: &NetworkView) -> bool {
    (FULL_MESH..after.peers.len()).contains(&before.peers.len())
        && *after == NetworkView { peers: after.peers.clone(), ..before.clone() }
        && before.peers.iter().all(|(node, peer)| after.peers.get(node) == Some(peer))
}

#[cfg(test)]
mod tests;
