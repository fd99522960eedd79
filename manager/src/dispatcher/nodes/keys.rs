//! Which nodes know the WireGuard key that a node announced as its next one. Pure.
//!
//! A node uses a new key only when the others accept it: until then they would not answer. They acknowledge a key as
//! they acknowledge every other change, by the number of the set that they have applied.
//!
//! | step | who | does |
//! |---|---|---|
//! | 1 | the node | announces `next` beside the key that it uses |
//! | 2 | every other node | accepts both keys, acknowledges the set |
//! | 3 | the leader | informs the node that its next key is known ([`Keys::is_known`]) |
//! | 4 | the node | uses the next key, drops the former one, and announces the new one alone |
//!
//! A node whose daemon is down still communicates, with the keys that it received last. If it acknowledged the next key
//! before, the change does not wait for it. If not, it would lose contact with the changing node, so the change waits
//! until it is back, is removed, or has been down for [`DOWN_COUNTS`].

use std::collections::HashMap;
use std::time::Duration;

use skep_proto::model::node::WireGuard;
use skep_proto::model::session::{AssignmentChange, Assignments};
use skep_proto::model::{Node, NodeId, NodeState, Timestamp};

type Key = [u8; 32];

/// How long a change of key waits for a node that is down and does not know the next key. A day is enough to repair or
/// to remove the node, and bounds how long an attacker who keeps a node down can prevent others from changing their
/// keys.
pub const DOWN_COUNTS: Duration = Duration::from_secs(24 * 3600);

/// The next keys that each node was sent. Empty unless keys change.
#[derive(Debug, Default)]
pub struct Keys {
    nodes: HashMap<NodeId, SentKeys>,
}

#[derive(Debug, Default)]
struct SentKeys {
    session: u64,
    /// Sets that were sent.
    sets: u64,
    /// Next keys by their node, with the number of the set that contained them.
    keys: HashMap<NodeId, (u64, Key)>,
    applied: u64,
}

impl Keys {
    /// A session begins; its first set is complete.
    pub fn begin(&mut self, node: NodeId, session: u64) {
        self.nodes.insert(node, SentKeys { session, ..SentKeys::default() });
    }

    /// The node has no session any longer. The keys that it has applied stay known; later ones may not have arrived.
    pub fn lost(&mut self, node: NodeId) {
        let Some(sent) = self.nodes.get_mut(&node) else { return };
        let applied = sent.applied;
        sent.keys.retain(|_, (set, _)| *set <= applied);
    }

    /// Removes all other nodes.
    pub fn retain(&mut self, is_left: impl Fn(NodeId) -> bool) {
        self.nodes.retain(|node, _| is_left(*node));
    }

    /// Records a set that is about to be sent.
    pub fn record_sent(&mut self, node: NodeId, session: u64, set: &Assignments) {
        let Some(sent) = self.nodes.get_mut(&node).filter(|sent| sent.session == session) else { return };
        sent.sets += 1;
        for change in &set.changes {
            match change {
                AssignmentChange::PutPeer(peer) => match peer.wireguard.as_ref().and_then(|own| own.next) {
                    Some(next) => {
                        sent.keys.insert(peer.node, (sent.sets, next));
                    }
                    None => {
                        sent.keys.remove(&peer.node);
                    }
                },
                AssignmentChange::RemovePeer(gone) => {
                    sent.keys.remove(gone);
                }
                _ => {}
            }
        }
    }

    /// The node has applied the first `sets` sets. Returns the nodes whose next key it knows since then.
    pub fn applied(&mut self, node: NodeId, session: u64, sets: u64) -> Vec<NodeId> {
        let Some(sent) = self.nodes.get_mut(&node).filter(|sent| sent.session == session) else { return Vec::new() };
        let now = sets.max(sent.applied);
        let before = std::mem::replace(&mut sent.applied, now);
        let sent = &*sent;
        let news = sent.keys.iter().filter(|(_, (set, _))| (before + 1..=sent.applied).contains(set));
        news.map(|(subject, _)| *subject).collect()
    }

    /// Whether all nodes that count know `key` as the next key of `subject`. Not counted are nodes that do not encrypt,
    /// which includes those that left, and nodes that have been down for `down_counts` at the time `now`.
    pub fn is_known<'a>(
        &self,
        subject: NodeId,
        key: &Key,
        nodes: impl IntoIterator<Item = &'a Node>,
        now: Timestamp,
        down_counts: Duration,
    ) -> bool {
        let mut others = nodes.into_iter().filter(|node| {
            node.id != subject && node.description.wireguard.is_some() && !is_long_down(node, now, down_counts)
        });
        others.all(|node| {
            let sent = self.nodes.get(&node.id);
            sent.is_some_and(|sent| sent.keys.get(&subject).is_some_and(|(set, k)| *set <= sent.applied && k == key))
        })
    }
}

/// Only an operator changes the record of a node that is down, so the last change is when it went down, or later.
fn is_long_down(node: &Node, now: Timestamp, limit: Duration) -> bool {
    match node.state {
        NodeState::Down | NodeState::Disconnected => now >= node.meta.updated_at.after(limit),
        NodeState::Ready | NodeState::Unknown => false,
    }
}

/// Whether one of the keys belongs to another node. A node that announced it would take the other one off the network.
pub fn is_taken<'a>(of: NodeId, announced: &WireGuard, nodes: impl IntoIterator<Item = &'a Node>) -> bool {
    let keys = |own: &WireGuard| std::iter::once(own.key).chain(own.next);
    let others = nodes.into_iter().filter(|node| node.id != of).filter_map(|node| node.description.wireguard.as_ref());
    let taken: Vec<Key> = others.flat_map(keys).collect();
    keys(announced).any(|key| taken.contains(&key))
}

#[cfg(test)]
mod tests {
    use skep_proto::model::view::Peer;

    use super::*;
    use crate::dispatcher::fake;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);
    const NEXT: Key = [7; 32];
    const NOW: Timestamp = Timestamp(1_000_000_000);
    const LIMIT: Duration = Duration::from_secs(1000);

    fn known(keys: &Keys, key: &Key, nodes: &[Node]) -> bool {
        keys.is_known(A, key, nodes, NOW, LIMIT)
    }

    fn put(next: Option<Key>) -> Assignments {
        let wireguard = Some(WireGuard { port: 51820, key: [1; 32], next });
        let peer = Peer { node: A, index: 1, data_path: Vec::new(), wireguard, ipv4_only: false, serves_api: false };
        Assignments { index: 1, complete: false, changes: vec![AssignmentChange::PutPeer(peer)], prune_specs: false }
    }

    fn nodes() -> Vec<Node> {
        [A, B, C]
            .map(|id| {
                let mut node = fake::node(id.0);
                node.description.wireguard =
                    Some(WireGuard { port: 51820, key: [u8::try_from(id.0).unwrap(); 32], next: None });
                node
            })
            .to_vec()
    }

    #[test]
    fn a_key_is_known_when_every_other_node_has_applied_the_set_that_contains_it() {
        let (mut keys, nodes) = (Keys::default(), nodes());
        for node in [B, C] {
            keys.begin(node, 1);
            keys.record_sent(node, 1, &put(Some(NEXT)));
        }
        assert!(!known(&keys, &NEXT, &nodes), "sent is not applied");
        assert_eq!(keys.applied(B, 1, 1), [A]);
        assert_eq!(keys.applied(B, 1, 1), [], "reported already");
        assert!(!known(&keys, &NEXT, &nodes));
        assert_eq!(keys.applied(C, 0, 1), [], "belongs to another session");
        keys.applied(C, 1, 1);
        assert!(known(&keys, &NEXT, &nodes));
        assert!(!known(&keys, &[8; 32], &nodes), "another key");
    }

    #[test]
    fn a_key_waits_for_a_node_that_is_down_until_it_is_removed_or_long_down() {
        let (mut keys, mut nodes) = (Keys::default(), nodes());
        keys.begin(B, 1);
        keys.record_sent(B, 1, &put(Some(NEXT)));
        keys.applied(B, 1, 1);
        assert!(!known(&keys, &NEXT, &nodes));
        nodes[2].meta.updated_at = NOW;
        for state in [NodeState::Down, NodeState::Unknown, NodeState::Disconnected, NodeState::Ready] {
            nodes[2].state = state;
            assert!(!known(&keys, &NEXT, &nodes), "{state:?}");
        }
        assert!(known(&keys, &NEXT, &nodes[..2]), "it was removed");
        nodes[2].description.wireguard = None;
        assert!(known(&keys, &NEXT, &nodes), "it left");
        nodes[2].description.wireguard = nodes[1].description.wireguard.clone();
        nodes[2].state = NodeState::Down;
        let at = |after: Duration| keys.is_known(A, &NEXT, &nodes, NOW.after(after), LIMIT);
        assert_eq!([at(LIMIT - Duration::from_millis(1)), at(LIMIT)], [false, true]);
    }

    #[test]
    fn a_lost_node_keeps_the_keys_that_it_applied_and_a_new_session_starts_without_keys() {
        let (mut keys, mut nodes) = (Keys::default(), nodes());
        nodes.truncate(2);
        keys.begin(B, 1);
        keys.record_sent(B, 1, &put(Some(NEXT)));
        keys.applied(B, 1, 1);
        keys.record_sent(B, 1, &put(Some([9; 32])));
        keys.lost(B);
        assert!(!known(&keys, &[9; 32], &nodes), "sent, and perhaps not received");
        keys.begin(B, 2);
        keys.record_sent(B, 2, &put(Some(NEXT)));
        keys.applied(B, 2, 1);
        keys.lost(B);
        (nodes[1].state, nodes[1].meta.updated_at) = (NodeState::Down, NOW);
        assert!(known(&keys, &NEXT, &nodes));
        keys.retain(|node| node != B);
        assert!(!known(&keys, &NEXT, &nodes));
        keys.begin(B, 3);
        assert!(!known(&keys, &NEXT, &nodes));
        keys.record_sent(B, 3, &put(Some(NEXT)));
        keys.record_sent(B, 3, &put(None));
        keys.applied(B, 3, 2);
        assert!(!known(&keys, &NEXT, &nodes), "it was withdrawn");
    }

    #[test]
    fn a_node_cannot_announce_a_key_of_another() {
        let nodes = nodes();
        let mine = WireGuard { port: 51820, key: [1; 32], next: Some([9; 32]) };
        assert!(!is_taken(A, &mine, &nodes));
        assert!(is_taken(A, &WireGuard { key: [2; 32], ..mine.clone() }, &nodes));
        assert!(is_taken(A, &WireGuard { next: Some([3; 32]), ..mine }, &nodes));
    }
}
