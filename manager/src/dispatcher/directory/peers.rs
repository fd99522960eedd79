//! The nodes as peers of each other.
//!
//! In a large cluster, two nodes are peers if they have tasks on one network, if they copy a volume between them, or if
//! one of them is a hub. Hubs are the nodes with a task in the routing mesh, and the anchors.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use skep_proto::model::backup::Place;
use skep_proto::model::node::WireGuard;
use skep_proto::model::session::{AssignmentChange, ManagerPeer};
use skep_proto::model::view::Peer;
use skep_proto::model::{Node, NodeId};
use skep_wire::convert::encode_change;

use super::Update;
use crate::dispatcher::session::derive;
use crate::store::State;

/// A public key of WireGuard.
pub type Key = [u8; 32];
pub type PeerMap = OrdMap<NodeId, Arc<SharedPeer>>;

/// One version of a peer.
#[derive(Debug)]
pub struct SharedPeer {
    /// Differs for each version of each peer.
    pub serial: u32,
    pub peer: Peer,
    /// The change that adds it.
    pub encoded: Bytes,
}

#[derive(Debug, Clone, Default)]
pub struct Peers {
    pub all: PeerMap,
    /// Peers of every node: the managers, the nodes with a folder for backups, and one node of each [`Kind`].
    pub anchors: PeerMap,
    managers: OrdMap<NodeId, SocketAddr>,
    candidates: OrdSet<Candidate>,
    keys: OrdSet<(Key, NodeId)>,
    serial: u32,
    full_mesh: usize,
}

/// A node that may be the anchor of its kind. Ordered by index within a kind, so that a new node seldom replaces an anchor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    kind: Kind,
    index: u16,
    node: NodeId,
}

/// The IP versions of a node and of its tasks, as three bits. Nodes derive the MTU from the kinds of their peers, and
/// must agree on it.
type Kind = u8;
const KINDS: Kind = 8;

impl Peers {
    pub(super) fn new(full_mesh: usize) -> Self {
        Self { full_mesh, ..Self::default() }
    }

    pub fn is_full_mesh(&self) -> bool {
        self.all.len() <= self.full_mesh
    }

    /// Ordered by node.
    pub fn managers(&self) -> Vec<ManagerPeer> {
        self.managers.iter().map(|(&node, &address)| ManagerPeer { node, address }).collect()
    }

    /// Whether one of the keys belongs to another node. A node that announced it would take the other one off the network.
    pub fn is_taken(&self, node: NodeId, announced: &WireGuard) -> bool {
        let owners = |key| self.keys.range((key, NodeId(0))..=(key, NodeId(u128::MAX)));
        keys(Some(announced)).flat_map(owners).any(|(_, owner)| *owner != node)
    }

    /// Reads `nodes` again. Returns those that changed as peers.
    pub(super) fn update(
        &mut self,
        [before, view]: [&State; 2],
        nodes: &BTreeSet<NodeId>,
        has_cluster_changed: bool,
        update: &mut Update,
    ) -> BTreeSet<NodeId> {
        let was_full_mesh = self.is_full_mesh();
        let mut changed = BTreeSet::new();
        for &id in nodes {
            let node = view.nodes().get(id);
            self.update_keys(id, before.nodes().get(id).map(Arc::as_ref), node.map(Arc::as_ref));
            let membership = node.and_then(|node| node.manager);
            let was_manager = self.managers.remove(&id).is_some();
            self.managers.extend(membership.map(|membership| (id, membership.address)));
            if was_manager || membership.is_some() {
                update.common_nodes.push(id);
            }
            let old = self.all.get(&id).map(|old| &old.peer);
            let new = node.and_then(|node| derive::peer(node));
            if old != new.as_ref() {
                let next = |peer: Option<&Peer>| peer?.wireguard.as_ref()?.next;
                if next(old) != next(new.as_ref()) {
                    update.next_keys.push((id, next(new.as_ref())));
                }
                self.set(id, new);
                changed.insert(id);
            }
        }
        if has_cluster_changed || !nodes.is_empty() {
            let anchors = self.choose_anchors(view);
            if anchors != self.anchors {
                update.common_nodes.extend(anchors.keys().chain(self.anchors.keys()));
                self.anchors = anchors;
            }
        }
        if was_full_mesh != self.is_full_mesh() {
            update.common_nodes.extend(&changed);
        }
        changed
    }

    fn update_keys(&mut self, id: NodeId, old: Option<&Node>, new: Option<&Node>) {
        for key in keys(old.and_then(|old| old.description.wireguard.as_ref())) {
            self.keys.remove(&(key, id));
        }
        self.keys.extend(keys(new.and_then(|new| new.description.wireguard.as_ref())).map(|key| (key, id)));
    }

    fn set(&mut self, id: NodeId, new: Option<Peer>) {
        if let Some(old) = self.all.remove(&id) {
            self.candidates.remove(&Candidate { kind: kind(&old.peer), index: old.peer.index, node: id });
        }
        let Some(peer) = new else { return };
        self.serial = self.serial.wrapping_add(1);
        self.candidates.insert(Candidate { kind: kind(&peer), index: peer.index, node: id });
        let encoded = encode_change(&AssignmentChange::PutPeer(peer.clone()));
        self.all.insert(id, Arc::new(SharedPeer { serial: self.serial, peer, encoded }));
    }

    fn choose_anchors(&self, view: &State) -> PeerMap {
        let cluster = view.cluster();
        let targets = cluster.iter().flat_map(|cluster| &cluster.backup_targets);
        let folders = targets.filter_map(|target| match &target.place {
            Place::Folder(folder) => Some(folder.node),
            Place::Bucket(_) => None,
        });
        let with_peer = |id: NodeId| Some((id, Arc::clone(self.all.get(&id)?)));
        let mut anchors: PeerMap = self.managers.keys().copied().chain(folders).filter_map(with_peer).collect();
        for wanted in 0..KINDS {
            if anchors.values().all(|anchor| kind(&anchor.peer) != wanted) {
                let lowest = |kind| Candidate { kind, index: 0, node: NodeId(0) };
                let first = self.candidates.range(lowest(wanted)..lowest(wanted + 1)).next();
                anchors.extend(first.and_then(|first| with_peer(first.node)));
            }
        }
        anchors
    }
}

impl PartialEq for SharedPeer {
    fn eq(&self, other: &Self) -> bool {
        self.serial == other.serial
    }
}

fn kind(peer: &Peer) -> Kind {
    let has = |version: fn(&IpAddr) -> bool| u8::from(peer.data_path.iter().any(version));
    has(IpAddr::is_ipv4) | has(IpAddr::is_ipv6) << 1 | u8::from(peer.ipv4_only) << 2
}

fn keys(own: Option<&WireGuard>) -> impl Iterator<Item = Key> + '_ {
    own.into_iter().flat_map(|own| std::iter::once(own.key).chain(own.next))
}
