//! Which nodes know the WireGuard key that a node announced as its next one. Pure.
//!
//! A node uses a new key only when the others accept it: until then they would not answer. They acknowledge a key as
//! they acknowledge every other change (`routing`). Nodes that are not its peers get both keys when they become peers.
//!
//! | step | who | does |
//! |---|---|---|
//! | 1 | the node | announces `next` beside the key that it uses |
//! | 2 | each of its peers | accepts both keys, acknowledges the set |
//! | 3 | its manager | informs the node that its next key is known ([`Keys::is_known`]) |
//! | 4 | the node | uses the next key, drops the former one, and announces the new one alone |
//!
//! A node whose daemon is down still communicates, with the keys that it received last. If it acknowledged the next key
//! before, the change does not wait for it. If not, it would lose contact with the changing node, so the change waits
//! until it is back, is removed, or has been down for [`DOWN_COUNTS`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::model::{Node, NodeId, NodeState, Timestamp};

use crate::dispatcher::directory::Key;
use crate::store::State;

/// How long a change of key waits for a node that is down and does not know the next key. A day is enough to repair or
/// to remove the node, and bounds how long an attacker who keeps a node down can prevent others from changing their
/// keys.
pub const DOWN_COUNTS: Duration = Duration::from_secs(24 * 3600);

/// The next keys by their node. Empty unless keys change.
#[derive(Debug, Default)]
pub struct Keys(BTreeMap<NodeId, Announcement>);

#[derive(Debug)]
struct Announcement {
    key: Key,
    serial: u64,
    /// Nodes that may have the subject as a peer, and have not applied the announcement.
    missing: BTreeSet<NodeId>,
}

impl Keys {
    /// The next key of `subject` was published with the number `serial`.
    pub fn announce(&mut self, subject: NodeId, key: Key, serial: u64, mut missing: BTreeSet<NodeId>) {
        missing.remove(&subject);
        self.0.insert(subject, Announcement { key, serial, missing });
    }

    /// The node has no next key any longer.
    pub fn end(&mut self, subject: NodeId) {
        self.0.remove(&subject);
    }

    /// The nodes that have a next key.
    pub fn subjects(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.0.keys().copied()
    }

    /// The node has applied everything below `serial`. Returns the nodes whose next key it knows since then.
    pub fn applied(&mut self, node: NodeId, serial: u64) -> Vec<NodeId> {
        let earlier = self.0.iter_mut().filter(|(_, announcement)| announcement.serial < serial);
        earlier.filter_map(|(subject, announcement)| announcement.missing.remove(&node).then_some(*subject)).collect()
    }

    /// Stops waiting for the nodes that have the next key of `subject` from another manager.
    pub fn applied_elsewhere(&mut self, subject: NodeId, has_key: impl Fn(NodeId, Key) -> bool) {
        if let Some(Announcement { key, missing, .. }) = self.0.get_mut(&subject) {
            missing.retain(|node| !has_key(*node, *key));
        }
    }

    /// Whether all nodes that [`counts`] know `key` as the next key of `subject`.
    pub fn is_known(&self, subject: NodeId, key: &Key, view: &State, now: Timestamp, down_counts: Duration) -> bool {
        let announcement = self.0.get(&subject).filter(|announcement| announcement.key == *key);
        announcement.is_some_and(|it| !it.missing.iter().any(|id| counts(view, *id, now, down_counts)))
    }
}

/// Not counted are nodes that do not encrypt, which includes those that left, and nodes that have been down for
/// `down_counts` at the time `now`.
pub fn counts(view: &State, node: NodeId, now: Timestamp, down_counts: Duration) -> bool {
    view.nodes()
        .get(node)
        .is_some_and(|node| node.description.wireguard.is_some() && !is_long_down(node, now, down_counts))
}

/// Only an operator changes the record of a node that is down, so the last change is when it went down, or later.
fn is_long_down(node: &Node, now: Timestamp, limit: Duration) -> bool {
    match node.state {
        NodeState::Down | NodeState::Disconnected => now >= node.meta.updated_at.after(limit),
        NodeState::Ready | NodeState::Unknown => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_proto::model::node::WireGuard;

    use super::*;
    use crate::dispatcher::tests::log::{Log, START};
    use crate::dispatcher::tests::objects;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);
    const NEXT: Key = [7; 32];
    const NOW: Timestamp = START;
    const LIMIT: Duration = Duration::from_secs(1000);

    fn announced() -> (Keys, Arc<Log>) {
        let mut keys = Keys::default();
        let log = Log::new();
        for id in [A, B, C] {
            let mut node = objects::node(id.0);
            node.description.wireguard = Some(WireGuard { port: 51820, key: [1; 32], next: None });
            log.put_node(node);
        }
        keys.announce(A, NEXT, 4, [A, B, C].into());
        (keys, log)
    }

    #[test]
    fn a_key_is_known_when_every_peer_has_applied_a_later_step() {
        let (mut keys, log) = announced();
        let view = log.view();
        assert_eq!(keys.applied(B, 5), [A]);
        assert_eq!(keys.applied(B, 5), [], "reported already");
        assert_eq!(keys.applied(C, 4), [], "an earlier step");
        assert!(!keys.is_known(A, &NEXT, &view, NOW, LIMIT));
        keys.applied(C, 5);
        assert!(keys.is_known(A, &NEXT, &view, NOW, LIMIT));
        assert!(!keys.is_known(A, &[8; 32], &view, NOW, LIMIT), "another key");
        keys.end(A);
        assert!(!keys.is_known(A, &NEXT, &view, NOW, LIMIT), "it was withdrawn");
    }

    #[test]
    fn a_key_waits_for_a_node_that_is_down_until_it_is_removed_or_long_down() {
        let (mut keys, log) = announced();
        let before = log.node(C);
        keys.applied(B, 5);
        let is_known = |after: Duration, change: &dyn Fn(&mut Node)| {
            let mut node = Node::clone(&before);
            change(&mut node);
            log.put_node(node);
            keys.is_known(A, &NEXT, &log.view(), NOW.after(after), LIMIT)
        };
        for state in [NodeState::Down, NodeState::Unknown, NodeState::Disconnected, NodeState::Ready] {
            assert!(!is_known(LIMIT - Duration::from_millis(1), &|node| node.state = state), "{state:?}");
        }
        assert!(is_known(LIMIT, &|node| node.state = NodeState::Down));
        assert!(is_known(Duration::ZERO, &|node| node.description.wireguard = None), "it left");
        log.put_node(Node::clone(&before));
        log.remove_node(C);
        assert!(keys.is_known(A, &NEXT, &log.view(), NOW, LIMIT), "it was removed");
    }
}
