//! The leader's part: marks nodes as down whose heartbeats reach no manager.
//!
//! ```text
//! ready ──deadline──► probe ──► down, with or without a host that answers
//!                       └─────► unknown, and a new deadline: the silence may not be the node's fault
//! ```
//! The state `unknown` is in the log, so the next leader does not start the wait again.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use skep_proto::model::node::Departure;
use skep_proto::model::version::is_outdated;
use skep_proto::model::{Node, NodeDescription, NodeId, NodeState};
use tokio::time::{Instant, sleep, timeout};

use super::chain;
use super::nodes::silence::{Census, Silence, Verdict};
use super::recorder::NodeChange;
use super::serving::{Serving, sleep_until_or_never};
use super::sharing::LOSS_NOTICED;
use crate::rpc::tunnel::{PROBE, Reach};

/// Message of a node that missed its heartbeats (Docker's text).
const HEARTBEAT_FAILURE: &str = "heartbeat failure";
const DOUBTFUL: &str = "its heartbeats are missing, but it may not be lost";
/// If a deadline is noticed so much too late, this manager itself did not run, and messages wait to be read.
const STALL: Duration = Duration::from_millis(500);
/// How long restored managers wait for a silent node. It may have data that their backup does not know.
const AFTER_RESTORE: Duration = Duration::from_secs(60);
/// How long a new leader waits for a node that was stopped for an upgrade. Its containers keep running.
const AFTER_UPGRADE: Duration = Duration::from_secs(60);
/// Probes at a time. Further nodes count as not answering.
const MAX_PROBES: usize = 128;
/// How often a node that returns from an outage of many looks for the others.
const GATHER_POLL: Duration = Duration::from_millis(50);

/// Exists for one term.
pub(super) struct Watchdog {
    silence: Silence,
    /// Until when the nodes that return from an outage of many wait for each other.
    gathering: Option<Instant>,
}

struct EndOfTerm<'a>(&'a Serving);

impl Drop for EndOfTerm<'_> {
    fn drop(&mut self) {
        *self.0.watchdog.lock() = None;
    }
}

impl Serving {
    pub(super) fn leads(&self) -> bool {
        self.watchdog.lock().is_some()
    }

    /// Leads from now on, until the future is dropped. It never ends.
    pub(super) fn lead(&self) -> impl Future<Output = ()> + '_ {
        let now = Instant::now();
        let timeout = self.timing.node_timeout(self.heartbeat());
        let mut silence = Silence::new(self.timing.grace);
        let mut expected = Vec::new();
        let view = self.store.view();
        let patience = if view.awaits_nodes() { AFTER_RESTORE } else { timeout / 2 };
        for node in view.nodes().values() {
            // One without a name has just joined.
            let was_silent = node.state == NodeState::Unknown && !node.description.hostname.is_empty();
            if is_alive(node) && is_outdated(&node.description.engine_version) {
                silence.deadlines.set(node.id, now + AFTER_UPGRADE);
            } else if was_silent || node.host_answers() {
                silence.deadlines.set(node.id, now + patience);
            } else if is_alive(node) {
                silence.deadlines.set(node.id, now + timeout);
                expected.push(node.id);
            }
        }
        silence.returning.expect(expected, now, self.end_of_grace());
        *self.reports.measurements() = Default::default();
        self.sharing.lock().for_leader = Default::default();
        *self.watchdog.lock() = Some(Watchdog { silence, gathering: None });
        let end = EndOfTerm(self);
        async move {
            let _end = end;
            self.watch_nodes().await;
        }
    }

    /// A node with a session here has sent a message, or was sent the period `heartbeat`.
    pub(super) fn heard(&self, node: NodeId, heartbeat: Duration) {
        if !self.extend_deadline(node, self.timing.node_timeout(heartbeat)) {
            self.sharing.lock().for_leader.heard.insert(node);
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
        self.with_silence(|silence| silence.returning.expect(nodes, Instant::now(), until));
    }

    pub(super) async fn mark_left(&self, node: NodeId, message: &str) {
        self.with_silence(|silence| silence.forget(node));
        let Some(own) = self.store.view().nodes().get(node).cloned() else { return };
        // A node that left no longer takes part in the network; one that is lost may still run its tasks.
        let description = NodeDescription { wireguard: None, ..with_host(&own, false) };
        self.record_absence(node, NodeState::Down, message, Some(description)).await;
    }

    /// Delays a node that returns while most are down, until the others have had time to return too. Otherwise it would
    /// get the replacements of all their tasks.
    pub(super) async fn gather(&self, node: NodeId) {
        let view = self.store.view();
        if view.nodes().get(node).is_none_or(|own| own.state != NodeState::Down) {
            return;
        }
        let nodes = view.nodes();
        let is_lost = |other: &&Arc<Node>| other.state == NodeState::Down && other.description.wireguard.is_some();
        let lost: Vec<_> = nodes.values().filter(is_lost).map(|other| other.id).collect();
        let all =
            lost.len() + nodes.values().filter(|other| is_alive(other) && other.id != self.managers.own()).count();
        let now = Instant::now();
        let until = match &mut *self.watchdog.lock() {
            Some(watchdog) if (Census { silent: lost.len(), all }).is_mostly_silent() => {
                watchdog.gathering.take_if(|until| *until + self.timing.grace <= now);
                *watchdog.gathering.get_or_insert(now + self.timing.grace)
            }
            Some(_) | None => return,
        };
        while Instant::now() < until && !lost.iter().all(|other| self.has_session(*other)) {
            sleep(GATHER_POLL).await;
        }
    }

    async fn record_absence(
        &self,
        node: NodeId,
        state: NodeState,
        message: &str,
        description: Option<NodeDescription>,
    ) {
        self.dismiss(node);
        let change = NodeChange { node, state, message: message.to_owned(), description, address: None };
        if self.store.view().nodes().get(node).is_some_and(|own| own.state != state) {
            let what = if state == NodeState::Down { "down" } else { "silent" };
            tracing::info!(node.id = %node, "node is {what}: {message}");
        }
        if let Err(error) = self.recorder.change_node(change).await {
            tracing::warn!(node.id = %node, error = %chain(&error), "cannot record that the node is absent");
            self.set_deadline_if_absent(node, Instant::now() + self.timing.retry);
        }
    }

    fn end_of_grace(&self) -> Instant {
        Instant::now() + self.grace()
    }

    fn grace(&self) -> Duration {
        self.timing.grace + self.timing.node_timeout(self.heartbeat())
    }

    /// Returns whether this manager leads.
    fn extend_deadline(&self, node: NodeId, timeout: Duration) -> bool {
        self.with_silence(|silence| silence.heard(node, Instant::now(), timeout)).is_some()
    }

    fn set_deadline_if_absent(&self, node: NodeId, until: Instant) {
        self.with_silence(|silence| silence.deadlines.set_if_absent(node, until));
    }

    /// `None` unless this manager leads.
    fn with_silence<T>(&self, change: impl FnOnce(&mut Silence) -> T) -> Option<T> {
        let mut watchdog = self.watchdog.lock();
        let silence = &mut watchdog.as_mut()?.silence;
        let before = silence.deadlines.next();
        let result = change(silence);
        if silence.deadlines.next().is_some_and(|next| before.is_none_or(|before| next < before)) {
            self.deadlines_changed.notify_one();
        }
        Some(result)
    }

    async fn watch_nodes(&self) {
        // Probes and slow writes delay no other node.
        let mut examined = FuturesUnordered::new();
        loop {
            let next = self.with_silence(|silence| silence.deadlines.next()).flatten();
            let due = next.map(|next| next.max(Instant::now()));
            tokio::select! {
                () = self.deadlines_changed.notified() => {}
                () = sleep_until_or_never(next) => {}
                Some(()) = examined.next() => {}
            }
            if due.is_some_and(|due| due.elapsed() > STALL) {
                let until = Instant::now() + self.timing.node_timeout(self.heartbeat());
                self.with_silence(|silence| silence.congestion.last_until(until));
            }
            let expired = self.with_silence(|silence| silence.deadlines.take_expired(Instant::now()));
            if let Some(expired) = expired.filter(|expired| !expired.is_empty()) {
                let may_probe = examined.len() < MAX_PROBES;
                examined.push(self.examine(expired, may_probe));
            }
        }
    }

    /// Decides about nodes whose deadlines have passed. Together, so that their records become few entries of the log.
    async fn examine(&self, expired: Vec<NodeId>, may_probe: bool) {
        let view = self.store.view();
        let now = Instant::now();
        let heartbeat = self.heartbeat();
        let mut suspects = Vec::new();
        let mut stragglers = Vec::new();
        self.with_silence(|silence| {
            for id in expired {
                match view.nodes().get(id).filter(|node| is_alive(node) || node.host_answers()) {
                    None => silence.forget(id),
                    Some(node) if !is_alive(node) || !silence.excuse(id, now) => suspects.push(Arc::clone(node)),
                    Some(_) if silence.returning.is_straggler(id, now - heartbeat) => stragglers.push(id),
                    Some(_) => {}
                }
            }
        });
        let doubts = join_all(stragglers.into_iter().map(|node| self.record_doubt(node)));
        tokio::join!(doubts, self.judge(suspects, may_probe));
    }

    async fn judge(&self, suspects: Vec<Arc<Node>>, may_probe: bool) {
        if suspects.is_empty() {
            return;
        }
        let managers = self.router.lock().directory().peers.managers();
        let others: Vec<_> = managers.iter().filter(|m| m.node != self.managers.own()).map(|m| m.address).collect();
        let probed = suspects.iter().take(if may_probe { MAX_PROBES } else { 0 });
        let reaches = join_all(probed.map(|node| self.probe(node, &others))).await;
        let view = self.store.view();
        let now = Instant::now();
        let grace = self.grace();
        let heartbeat = self.heartbeat();
        let is_counted = |node: &&Arc<Node>| is_alive(node) && node.id != self.managers.own();
        let counted: Vec<_> = view.nodes().values().filter(is_counted).map(|node| node.id).collect();
        let verdicts = self.with_silence(|silence| {
            let census = silence.census(&counted, now);
            let reaches = reaches.into_iter().chain(std::iter::repeat(Reach::Nothing));
            let verdict = |(suspect, reach): (&Arc<Node>, Reach)| {
                // Skip a node that sent a message during the probe: that has set a new deadline.
                let node = view.nodes().get(suspect.id).filter(|node| !silence.deadlines.has(node.id)).cloned()?;
                if !is_alive(&node) {
                    let answers = silence.still_answers(node.id, reach, census, now + heartbeat);
                    return (!answers).then_some((node, Verdict::Lost { host_answers: false }));
                }
                if node.description.departure == Some(Departure::Restart)
                    && silence.awaits_restart(node.id, reach, now, now + heartbeat)
                {
                    return Some((node, Verdict::Doubtful));
                }
                let verdict = silence.judge(node.id, reach, census, now, grace);
                if verdict == (Verdict::Lost { host_answers: true }) {
                    silence.deadlines.set(node.id, now + heartbeat);
                }
                Some((node, verdict))
            };
            suspects.iter().zip(reaches).filter_map(verdict).collect::<Vec<_>>()
        });
        let verdicts = verdicts.unwrap_or_default();
        if verdicts.iter().any(|(node, verdict)| is_alive(node) && *verdict != Verdict::Doubtful) {
            self.doubt_overdue(counted.into_iter().filter(|id| suspects.iter().all(|node| node.id != *id))).await;
        }
        join_all(verdicts.into_iter().map(|(node, verdict)| async move {
            match verdict {
                Verdict::Doubtful => self.record_doubt(node.id).await,
                Verdict::Lost { host_answers } => {
                    let description = (host_answers != node.host_answers()).then(|| with_host(&node, host_answers));
                    self.record_absence(node.id, NodeState::Down, HEARTBEAT_FAILURE, description).await;
                }
            }
        }))
        .await;
    }

    /// Nodes that fail together reach their deadlines up to a heartbeat apart. The later ones must not get the
    /// replacements of the first one's tasks.
    async fn doubt_overdue(&self, nodes: impl Iterator<Item = NodeId>) {
        let now = Instant::now();
        let overdue =
            self.with_silence(|silence| nodes.filter(|id| silence.is_newly_overdue(*id, now)).collect::<Vec<_>>());
        join_all(overdue.into_iter().flatten().map(|node| self.record_doubt(node))).await;
    }

    async fn record_doubt(&self, node: NodeId) {
        if self.store.view().nodes().get(node).is_some_and(|own| own.state == NodeState::Ready) {
            self.record_absence(node, NodeState::Unknown, DOUBTFUL, None).await;
        }
    }

    /// Asks the other managers too, since only the link between the node and this one may be cut.
    async fn probe(&self, node: &Node, others: &[SocketAddr]) -> Reach {
        let mut probes = FuturesUnordered::new();
        if node.description.wireguard.is_some() {
            let probers = others.iter().copied().map(Some).chain([None]);
            probes.extend(probers.map(|manager| self.managers.probe(manager, node.index)));
        }
        let first = async {
            while let Some(reach) = probes.next().await {
                if reach != Reach::Nothing {
                    return reach;
                }
            }
            Reach::Nothing
        };
        timeout(PROBE + PROBE / 10, first).await.unwrap_or_default()
    }
}

fn is_alive(node: &Node) -> bool {
    matches!(node.state, NodeState::Ready | NodeState::Unknown)
}

fn with_host(node: &Node, answers: bool) -> NodeDescription {
    let mut description = node.description.clone();
    if answers || description.health.is_some() {
        description.health.get_or_insert_default().host_answers = answers;
    }
    description
}
