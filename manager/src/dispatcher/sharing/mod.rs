//! In a large cluster every manager serves sessions, and asks each other one for reports about theirs.
//!
//! A report has the [facts](facts::Fact) that changed since the one before. For the leader it also names the nodes that
//! sent a message, with their metrics. Statuses and records of nodes are proposed like any other change.

pub mod facts;
pub mod links;
pub mod others;
mod wire;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use skep_proto::model::NodeId;
use skep_proto::model::session::ManagerPeer;
use tokio::time::{Instant, sleep, timeout};

use self::facts::{Difference, Fact, Facts, ForLeader, Report};
use super::directory::Directory;
use super::serving::Serving;

/// How long changes are collected for a report.
const COLLECT: Duration = Duration::from_millis(10);
/// The longest wait for a change; also the pause after a failed call.
const QUIET: Duration = Duration::from_millis(250);
/// A manager that does not answer in this time counts as lost.
const CALL: Duration = Duration::from_secs(2);
/// A follower's silence is noticed within this time.
pub(super) const LOSS_NOTICED: Duration = CALL.saturating_add(QUIET);
/// A node is redirected for the sake of balance once in this time: it may be unable to reach the other manager.
const REDIRECT_MEMORY: Duration = Duration::from_secs(60);
/// Measurements that wait for the leader at most.
pub(super) const MAX_USAGE: usize = 16_384;

#[derive(Default)]
pub(super) struct Sharing {
    /// The last report to each manager.
    sent: HashMap<NodeId, Sent>,
    pub(super) for_leader: ForLeader,
    redirected: HashMap<NodeId, Instant>,
}

#[derive(Clone, Default)]
struct Sent {
    number: u64,
    index: u64,
    facts: [Facts; 2],
}

impl Serving {
    /// The other managers if the cluster is large, otherwise none.
    pub(super) fn choose_partners(&self, directory: &Directory) {
        let is_shared = directory.peers.all.len() > self.timing.unshared_nodes;
        let mut partners = if is_shared { directory.peers.managers() } else { Vec::new() };
        partners.retain(|manager| manager.node != self.managers.own());
        self.partners.send_if_modified(|known| std::mem::replace(known, partners.clone()) != partners);
    }

    pub(super) fn is_shared(&self) -> bool {
        !self.partners.borrow().is_empty()
    }

    /// Whether the node has a session with another manager, and none here.
    pub(super) fn has_moved(&self, node: NodeId) -> bool {
        !self.has_session(node) && self.router.lock().others.manager_of(node).is_some()
    }

    /// Keeps the facts of all partners up to date.
    pub(super) async fn follow_partners(&self) {
        let mut partners = self.partners.subscribe();
        loop {
            let present = partners.borrow_and_update().clone();
            tokio::select! {
                _ = join_all(present.iter().map(|manager| self.follow(manager))), if !present.is_empty() => {}
                _ = partners.changed() => {}
            }
            let stays = |node| partners.borrow().iter().any(|manager| manager.node == node);
            present.iter().filter(|manager| !stays(manager.node)).for_each(|manager| self.lose(manager.node));
        }
    }

    async fn follow(&self, manager: &ManagerPeer) {
        let mut last = 0;
        loop {
            let call = self.managers.report(manager.address, last, self.leads());
            if let Ok(Some(report)) = timeout(CALL, call).await {
                last = report.number;
                self.receive_report(manager, report);
            } else {
                last = 0;
                self.lose(manager.node);
                sleep(QUIET).await;
            }
        }
    }

    fn receive_report(&self, from: &ManagerPeer, report: Report) {
        let difference = self.router.lock().others.receive(from, &report);
        self.apply(from.node, &difference);
        report.for_leader.heard.into_iter().for_each(|node| self.heard_elsewhere(node));
        report.for_leader.usage.into_iter().for_each(|(node, usage)| self.receive_usage(node, usage));
    }

    /// Its nodes look for another manager.
    fn lose(&self, manager: NodeId) {
        let difference = self.router.lock().others.lose(manager);
        let nodes: Vec<_> = difference
            .removed
            .iter()
            .filter_map(|fact| match fact {
                Fact::Session(node, _) => Some(*node),
                _ => None,
            })
            .collect();
        if !nodes.is_empty() {
            tracing::info!(node.id = %manager, sessions = nodes.len(), "a manager no longer reports on its sessions");
            self.expect_return(nodes);
        }
        self.apply(manager, &difference);
    }

    fn apply(&self, manager: NodeId, difference: &Difference) {
        let view = self.store.view();
        for fact in &difference.removed {
            match *fact {
                Fact::Unready(_, task) => self.set_unready(&view, task, manager, false),
                Fact::Session(node, _) if !self.has_session(node) => self.lose_measurements(node),
                _ => {}
            }
        }
        for fact in &difference.added {
            match *fact {
                Fact::Unready(_, task) => self.set_unready(&view, task, manager, true),
                Fact::Routes(node, _) if self.router.lock().others.has_session_at(manager, node) => {
                    self.hand_over(&view, node);
                }
                _ => {}
            }
        }
        self.router.lock().others_changed(difference);
    }

    /// The next report for `caller`, which has the one with the number `last`. `None` if the sessions have ended.
    pub(super) async fn report(&self, caller: NodeId, last: u64, leads: bool) -> Option<Report> {
        let before = self.sharing.lock().sent.get(&caller).filter(|sent| sent.number == last).cloned();
        let began = Instant::now();
        let is_complete = before.is_none();
        let before = before.unwrap_or_default();
        loop {
            self.over.run_until_cancelled(sleep(COLLECT)).await?;
            let (directory, facts) = {
                let router = self.router.lock();
                (router.directory(), router.facts())
            };
            let index = directory.view.index();
            let mut difference = Difference::default();
            before.facts.iter().zip(&facts).for_each(|(old, new)| difference.extend(old, new));
            let mut sharing = self.sharing.lock();
            // Only a stop waits for the index.
            let has_news = !difference.is_empty()
                || (index > before.index && directory.has_draining())
                || (leads && !sharing.for_leader.usage.is_empty());
            if has_news || is_complete || began.elapsed() >= QUIET {
                let number = sharing.sent.get(&caller).map_or(0, |sent| sent.number) + 1;
                sharing.sent.insert(caller, Sent { number, index, facts });
                let for_leader = if leads { std::mem::take(&mut sharing.for_leader) } else { ForLeader::default() };
                return Some(Report { number, is_complete, index, facts: difference, for_leader });
            }
        }
    }

    /// The manager to which a new session is redirected. One that has a session of another daemon as this node decides
    /// which of the two is a copy.
    pub(super) fn better_manager(&self, node: NodeId, instance: u64) -> Option<SocketAddr> {
        let (rival, less_loaded) = {
            let router = self.router.lock();
            (router.others.manager_of_rival(node, instance), router.others.less_loaded(router.sessions()))
        };
        if self.has_session(node) {
            return None;
        }
        rival.or_else(|| {
            let to = less_loaded?;
            let mut sharing = self.sharing.lock();
            let is_recent = sharing.redirected.get(&node).is_some_and(|at| at.elapsed() < REDIRECT_MEMORY);
            (!is_recent).then(|| {
                sharing.redirected.insert(node, Instant::now());
                to
            })
        })
    }

    pub(super) fn prune_redirects(&self) {
        self.sharing.lock().redirected.retain(|_, at| at.elapsed() < REDIRECT_MEMORY);
    }
}
