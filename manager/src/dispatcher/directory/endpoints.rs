//! The endpoints of one service, or of all plain containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use sha2::{Digest, Sha256};
use skep_proto::model::NetworkId;
use skep_proto::model::session::AssignmentChange;
use skep_proto::model::view::EndpointView;
use skep_wire::convert::encode_change;

use super::SharedPeer;

#[derive(Debug, Clone, Default)]
pub struct Endpoints {
    /// By the position of the task's row.
    pub by_handle: OrdMap<u32, Arc<SharedEndpoint>>,
    /// The number of addresses on each network.
    networks: BTreeMap<NetworkId, usize>,
    /// The sum of the endpoints' digests, which is independent of the order of changes.
    digest: u64,
}

/// A task with all its addresses.
#[derive(Debug)]
pub struct SharedEndpoint {
    pub view: EndpointView,
    /// Its node, which is sent with it.
    pub peer: Option<Arc<SharedPeer>>,
    whole: Bytes,
    /// For nodes on none of its networks; `None` if it is not in the routing mesh.
    mesh_only: Option<Bytes>,
    digest: u64,
}

impl Endpoints {
    pub fn networks(&self) -> impl Iterator<Item = &NetworkId> {
        self.networks.keys()
    }

    /// Identifies what a node with these networks has of the endpoints and their peers. Never 0.
    pub fn position(&self, networks: &BTreeSet<NetworkId>) -> u64 {
        let mut hash = Sha256::new().chain_update(self.digest.to_be_bytes());
        self.networks().filter(|id| networks.contains(id)).for_each(|id| hash.update(id.0.to_be_bytes()));
        shorten(hash).max(1)
    }

    pub(super) fn set(&mut self, handle: u32, new: Option<Arc<SharedEndpoint>>) {
        if let Some(old) = self.by_handle.remove(&handle) {
            self.digest = self.digest.wrapping_sub(old.digest);
            old.view.addresses.iter().for_each(|own| *self.networks.entry(own.network).or_insert(1) -= 1);
            self.networks.retain(|_, addresses| *addresses > 0);
        }
        if let Some(new) = new {
            self.digest = self.digest.wrapping_add(new.digest);
            new.view.addresses.iter().for_each(|own| *self.networks.entry(own.network).or_default() += 1);
            self.by_handle.insert(handle, new);
        }
    }
}

impl SharedEndpoint {
    pub(super) fn new(view: EndpointView, peer: Option<Arc<SharedPeer>>) -> Self {
        let whole = encode(&view, |_| true);
        let mesh_only = view.mesh.map(|_| encode(&view, |_| false));
        let of_peer = peer.as_ref().map_or(&[][..], |peer| &peer.encoded);
        let digest = shorten(Sha256::new().chain_update(&whole).chain_update(of_peer));
        Self { view, peer, whole, mesh_only, digest }
    }

    /// Whether a node with these networks is sent the endpoint.
    pub fn is_visible(&self, networks: &BTreeSet<NetworkId>) -> bool {
        self.view.mesh.is_some() || self.view.addresses.iter().any(|own| networks.contains(&own.network))
    }

    /// The change that adds it on a node with these networks. The node gets no address on other networks.
    pub fn encoded(&self, networks: &BTreeSet<NetworkId>) -> Bytes {
        let visible = self.view.addresses.iter().filter(|own| networks.contains(&own.network)).count();
        match &self.mesh_only {
            _ if visible == self.view.addresses.len() => self.whole.clone(),
            Some(mesh_only) if visible == 0 => mesh_only.clone(),
            _ => encode(&self.view, |network| networks.contains(network)),
        }
    }

    /// Whether its task may get connections that it must not get once `next` has its position.
    pub(super) fn is_withdrawn_by(&self, next: Option<&Self>) -> bool {
        let serves = |view: &EndpointView| view.serving || view.is_canary;
        match next.map(|next| &next.view).filter(|next| next.task == self.view.task) {
            Some(next) if serves(next) => false,
            Some(next) if next.is_starting => serves(&self.view),
            _ => serves(&self.view) || self.view.is_starting,
        }
    }
}

/// Each change makes a new value, so comparing two versions of a map needs to read none.
impl PartialEq for SharedEndpoint {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

fn encode(view: &EndpointView, is_visible: impl Fn(&NetworkId) -> bool) -> Bytes {
    let mut view = view.clone();
    view.addresses.retain(|own| is_visible(&own.network));
    encode_change(&AssignmentChange::PutEndpoint(view))
}

fn shorten(hash: Sha256) -> u64 {
    u64::from_be_bytes(*hash.finalize().first_chunk().expect("a digest has 32 bytes"))
}
