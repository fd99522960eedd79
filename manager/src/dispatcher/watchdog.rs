//! The leader's part: marks nodes as down whose heartbeats reach no manager.

use std::time::Duration;

use futures_util::future::join_all;
use skep_proto::model::{Node, NodeDescription, NodeId, NodeState};
use tokio::time::Instant;

use super::chain;
use super::nodes::congestion::Congestion;
use super::nodes::liveness::{Deadlines, Return};
use super::serving::{Serving, lock, sleep_until_or_never};
use super::sharing::LOSS_NOTICED;
use super::store_api::NodeChange;

/// Message of a node that missed its heartbeats (Docker's text).
const HEARTBEAT_FAILURE: &str = "heartbeat failure";
/// If a deadline is noticed so much too late, this manager itself did not run, and messages wait to be read.
const STALL: Duration = Duration::from_millis(500);

/// Exists for one term.
pub(super) struct Watchdog {
    deadlines: Deadlines,
    returning: Return,
    congestion: Congestion,
}

struct EndOfTerm<'a>(&'a Serving);

impl Drop for EndOfTerm<'_> {
    fn drop(&mut self) {
        *lock(&self.0.watchdog) = None;
    }
}

impl Serving {
    pub(super) fn leads(&self) -> bool {
        lock(&self.watchdog).is_some()
    }

    /// Leads from now on, until the future is dropped. It never ends.
    pub(super) fn lead(&self) -> impl Future<Output = ()> + '_ {
        let (nodes, until) = (self.store.view().nodes(), self.end_of_grace());
        let is_alive = |node: &Node| matches!(node.state, NodeState::Ready | NodeState::Unknown);
        let returning = Return::new(self.timing.grace);
        let mut watchdog = Watchdog { deadlines: Deadlines::default(), returning, congestion: Congestion::default() };
        let alive = Vec::from_iter(nodes.iter().filter(|node| is_alive(node)).map(|node| node.id));
        alive.iter().for_each(|node| watchdog.deadlines.set(*node, until));
        watchdog.returning.expect(alive, Instant::now(), until);
        *self.reports.measurements() = Default::default();
        lock(&self.sharing).for_leader = Default::default();
        *lock(&self.watchdog) = Some(watchdog);
        let end = EndOfTerm(self);
        async move {
            let _end = end;
            self.watch_nodes().await;
        }
    }

    /// A node with a session here has sent a message, or was sent the period `heartbeat`.
    pub(super) fn heard(&self, node: NodeId, heartbeat: Duration) {
        if !self.extend_deadline(node, self.timing.node_timeout(heartbeat)) {
            lock(&self.sharing).for_leader.heard.insert(node);
        }
    }

    /// However short the heartbeats are, the loss of its manager is noticed before the node's deadline.
    pub(super) fn heard_elsewhere(&self, node: NodeId) {
        let heartbeat = self.heartbeat();
        self.extend_deadline(node, self.timing.node_timeout(heartbeat).max(heartbeat + LOSS_NOTICED));
    }

    /// The node has become ready. The report of its first message may have been lost with its manager.
    pub(super) fn ensure_deadline(&self, node: NodeId) {
        self.set_deadline_if_absent(node, self.end_of_grace());
    }

    /// The nodes have lost their manager.
    pub(super) fn expect_return(&self, nodes: Vec<NodeId>) {
        let until = self.end_of_grace();
        if let Some(watchdog) = &mut *lock(&self.watchdog) {
            watchdog.returning.expect(nodes, Instant::now(), until);
        }
    }

    /// The node is leaving.
    pub(super) fn remove_deadline(&self, node: NodeId) {
        if let Some(watchdog) = &mut *lock(&self.watchdog) {
            watchdog.deadlines.remove(node);
            watchdog.congestion.forget(node);
        }
    }

    pub(super) async fn mark_down(&self, node: NodeId, message: &str, has_left: bool) {
        self.dismiss(node);
        let Some(own) = self.store.view().node(node).filter(|own| own.state != NodeState::Down) else { return };
        // A node that left no longer takes part in the network; one that is lost may still run its tasks.
        let description = has_left.then(|| NodeDescription { wireguard: None, ..own.description.clone() });
        let change =
            NodeChange { node, state: NodeState::Down, message: message.to_owned(), description, address: None };
        tracing::info!(node.id = %node, "node is down: {message}");
        if let Err(error) = self.store.change_node(change).await {
            tracing::warn!(node.id = %node, error = %chain(&error), "cannot mark the node down");
            self.set_deadline_if_absent(node, Instant::now() + self.timing.retry);
        }
    }

    fn end_of_grace(&self) -> Instant {
        Instant::now() + self.timing.grace + self.timing.node_timeout(self.heartbeat())
    }

    /// Returns whether this manager leads.
    fn extend_deadline(&self, node: NodeId, timeout: Duration) -> bool {
        let now = Instant::now();
        self.change_deadlines(|watchdog| {
            watchdog.returning.arrived(node, now);
            watchdog.congestion.heard(node, now, timeout);
            watchdog.deadlines.set(node, now + timeout);
        })
    }

    fn set_deadline_if_absent(&self, node: NodeId, until: Instant) {
        self.change_deadlines(|watchdog| watchdog.deadlines.set_if_absent(node, until));
    }

    fn change_deadlines(&self, change: impl FnOnce(&mut Watchdog)) -> bool {
        let mut watchdog = lock(&self.watchdog);
        let Some(watchdog) = &mut *watchdog else { return false };
        let before = watchdog.deadlines.next();
        change(watchdog);
        if before.is_none_or(|before| watchdog.deadlines.next() < Some(before)) {
            self.deadlines_changed.notify_one();
        }
        true
    }

    async fn watch_nodes(&self) {
        loop {
            let next = lock(&self.watchdog).as_ref().and_then(|watchdog| watchdog.deadlines.next());
            let due = next.map(|next| next.max(Instant::now()));
            tokio::select! {
                () = self.deadlines_changed.notified() => {}
                () = sleep_until_or_never(next) => {}
            }
            if due.is_some_and(|due| due.elapsed() > STALL) {
                let until = Instant::now() + self.timing.node_timeout(self.heartbeat());
                self.change_deadlines(|watchdog| watchdog.congestion.last_until(until));
            }
            let lost = lock(&self.watchdog).as_mut().map(Watchdog::take_lost).unwrap_or_default();
            // Together: when many nodes are lost at once, their records become few entries of the log.
            join_all(lost.into_iter().map(|node| self.mark_down(node, HEARTBEAT_FAILURE, false))).await;
        }
    }
}

impl Watchdog {
    fn take_lost(&mut self) -> Vec<NodeId> {
        let now = Instant::now();
        let mut expired = self.deadlines.take_expired(now);
        expired.retain(|node| {
            let excuse = self.returning.excuses(*node, now).max(self.congestion.excuses(*node, now));
            excuse.inspect(|until| self.deadlines.set(*node, *until)).is_none()
        });
        expired.iter().for_each(|node| self.congestion.forget(*node));
        expired
    }
}
