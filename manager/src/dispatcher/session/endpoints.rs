//! Which endpoints and peers one node has been sent: references to versions in the directory, not copies. Pure.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use imbl::ordmap::DiffItem;
use skep_proto::model::session::{AssignmentChange, Position};
use skep_proto::model::{NetworkId, NodeId, ServiceId};
use skep_wire::convert::encode_change;

use crate::dispatcher::directory::{Directory, Endpoints, Owner, PeerMap, SharedEndpoint, SharedPeer};

#[derive(Debug, Default)]
pub struct SentEndpoints {
    endpoints: BTreeMap<Owner, Arc<Endpoints>>,
    /// The node's networks when `endpoints` were sent.
    networks: BTreeSet<NetworkId>,
    /// All peers for a hub, and the anchors for any other node.
    common: PeerMap,
    /// The node itself, and those with which it copies volumes.
    partners: Vec<Arc<SharedPeer>>,
    /// For how many reasons the node has each peer, by serial number.
    reasons: BTreeMap<u32, u32>,
    /// What the node has from an earlier session, until the first set is made.
    resumed: BTreeMap<ServiceId, u64>,
}

/// What a node needs.
pub struct Wanted<'a> {
    pub networks: &'a BTreeSet<NetworkId>,
    pub services: &'a BTreeSet<ServiceId>,
    pub is_hub: bool,
    pub partners: Vec<NodeId>,
}

/// The part of a set that comes from the directory.
#[derive(Debug, Default)]
pub struct SharedChanges {
    pub encoded: Vec<Bytes>,
    pub positions: Vec<Position>,
    pub kept: Vec<Position>,
}

/// One comparison. Peers are released at its end, so that one that the node still needs is not removed in between.
struct Comparison<'a> {
    reasons: &'a mut BTreeMap<u32, u32>,
    released: Vec<(u32, NodeId)>,
    added: Vec<NodeId>,
    out: SharedChanges,
}

type Version<'a> = Option<&'a Arc<SharedEndpoint>>;

impl SentEndpoints {
    pub fn resuming(positions: &[Position]) -> Self {
        Self { resumed: positions.iter().map(|at| (at.service, at.digest)).collect(), ..Self::default() }
    }

    /// Advances to `directory`. `changed` has every owner that has changed, or that the node starts or stops to need.
    pub fn diff(&mut self, directory: &Directory, wanted: &Wanted<'_>, mut changed: BTreeSet<Owner>) -> SharedChanges {
        let mut comparison =
            Comparison { reasons: &mut self.reasons, released: Vec::new(), added: Vec::new(), out: Default::default() };
        let toggled: BTreeSet<NetworkId> = &self.networks ^ wanted.networks;
        if !toggled.is_empty() {
            changed.extend(self.endpoints.keys());
        }
        for owner in changed {
            let is_wanted = owner.is_none_or(|id| wanted.services.contains(&id));
            let new = if is_wanted { directory.endpoints(owner) } else { None };
            let old = match new {
                Some(new) => self.endpoints.insert(owner, Arc::clone(new)),
                None => self.endpoints.remove(&owner),
            };
            let position = |service| Position { service, digest: new.map_or(0, |new| new.position(wanted.networks)) };
            let resumed = owner.and_then(|service| Some(Position { service, digest: self.resumed.remove(&service)? }));
            if let Some((new, kept)) = new.zip(resumed).filter(|(_, at)| position(at.service) == *at) {
                comparison.keep(new, wanted.networks);
                comparison.out.kept.push(kept);
                continue;
            }
            let mut has_changed = false;
            pairs(old.as_deref(), new.map(|new| &**new), &toggled, |old, new| {
                has_changed |= comparison.endpoint(old, &self.networks, new, wanted.networks);
            });
            if has_changed && let Some(service) = owner {
                comparison.out.positions.push(position(service));
            }
        }
        self.resumed.clear();
        self.networks.clone_from(wanted.networks);

        let common = if wanted.is_hub { &directory.peers.all } else { &directory.peers.anchors };
        for Sides { old, new } in self.common.diff(common).map(sides) {
            comparison.replace_peer(old, new);
        }
        self.common = common.clone();
        let partners = wanted.partners.iter().filter_map(|id| directory.peers.all.get(id)).cloned().collect();
        for old in std::mem::replace(&mut self.partners, partners) {
            comparison.replace_peer(Some(&old), None);
        }
        self.partners.iter().for_each(|new| comparison.replace_peer(None, Some(new)));
        comparison.finish()
    }
}

impl Comparison<'_> {
    /// The node has these endpoints and their peers already.
    fn keep(&mut self, endpoints: &Endpoints, networks: &BTreeSet<NetworkId>) {
        let visible = endpoints.by_handle.values().filter(|endpoint| endpoint.is_visible(networks));
        for peer in visible.filter_map(|endpoint| endpoint.peer.as_ref()) {
            *self.reasons.entry(peer.serial).or_default() += 1;
        }
    }

    /// Compares two versions of a task's row, each with the node's networks at its time. Returns whether the node is
    /// concerned.
    fn endpoint(
        &mut self,
        old: Version<'_>,
        before: &BTreeSet<NetworkId>,
        new: Version<'_>,
        now: &BTreeSet<NetworkId>,
    ) -> bool {
        let old = old.filter(|old| old.is_visible(before));
        let new = new.filter(|new| new.is_visible(now));
        self.replace_peer(old.and_then(|old| old.peer.as_ref()), new.and_then(|new| new.peer.as_ref()));
        if let Some(old) = old.filter(|old| new.is_none_or(|new| new.view.task != old.view.task)) {
            self.out.encoded.push(encode_change(&AssignmentChange::RemoveEndpoint(old.view.task)));
        }
        let put = new.map(|new| new.encoded(now));
        self.out.encoded.extend(put.filter(|put| old.is_none_or(|old| old.encoded(before) != put)));
        old.or(new).is_some()
    }

    fn replace_peer(&mut self, old: Option<&Arc<SharedPeer>>, new: Option<&Arc<SharedPeer>>) {
        if old == new {
            return;
        }
        self.released.extend(old.map(|old| (old.serial, old.peer.node)));
        let Some(new) = new else { return };
        let reasons = self.reasons.entry(new.serial).or_default();
        *reasons += 1;
        if *reasons == 1 {
            self.added.push(new.peer.node);
            self.out.encoded.push(new.encoded.clone());
        }
    }

    fn finish(mut self) -> SharedChanges {
        let mut added = None;
        for (serial, node) in self.released {
            let Entry::Occupied(mut reasons) = self.reasons.entry(serial) else { continue };
            *reasons.get_mut() -= 1;
            if *reasons.get() == 0 {
                reasons.remove();
                // Otherwise a newer version has replaced it.
                if !added.get_or_insert_with(|| self.added.iter().collect::<BTreeSet<_>>()).contains(&node) {
                    self.out.encoded.push(encode_change(&AssignmentChange::RemovePeer(node)));
                }
            }
        }
        self.out
    }
}

/// Visits the endpoints that differ, or all of them if the node has joined or left one of their networks.
fn pairs(
    old: Option<&Endpoints>,
    new: Option<&Endpoints>,
    toggled: &BTreeSet<NetworkId>,
    mut visit: impl FnMut(Version<'_>, Version<'_>),
) {
    let none = Endpoints::default();
    let old = old.unwrap_or(&none);
    let new = new.unwrap_or(&none);
    if old.networks().chain(new.networks()).any(|network| toggled.contains(network)) {
        old.by_handle.iter().for_each(|(handle, old)| visit(Some(old), new.by_handle.get(handle)));
        let added = new.by_handle.iter().filter(|(handle, _)| !old.by_handle.contains_key(*handle));
        added.for_each(|(_, new)| visit(None, Some(new)));
    } else {
        old.by_handle.diff(&new.by_handle).map(sides).for_each(|Sides { old, new }| visit(old, new));
    }
}

/// The value of a key in two versions of a map.
struct Sides<'a, V> {
    old: Option<&'a V>,
    new: Option<&'a V>,
}

fn sides<'a, K, V>(item: DiffItem<'a, 'a, K, V>) -> Sides<'a, V> {
    match item {
        DiffItem::Add(_, new) => Sides { old: None, new: Some(new) },
        DiffItem::Update { old: (_, old), new: (_, new) } => Sides { old: Some(old), new: Some(new) },
        DiffItem::Remove(_, old) => Sides { old: Some(old), new: None },
    }
}
