//! Addresses that tasks no longer use. Connections to them must be deleted, or clients hang until the connections time
//! out.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_proto::model::view::{EndpointView, NetworkView};
use skep_proto::model::{NetworkId, NodeId};

use super::change::ViewChange;
use crate::config::twin;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskAddresses {
    /// Addresses on overlays, to which sandboxes have connections.
    pub overlay: BTreeSet<(NetworkId, IpAddr)>,
    /// Addresses on task links and local bridges, to which only the node has connections.
    pub node: BTreeSet<IpAddr>,
}

impl TaskAddresses {
    pub fn is_empty(&self) -> bool {
        self.overlay.is_empty() && self.node.is_empty()
    }

    pub fn add(&mut self, mut others: Self) {
        self.overlay.append(&mut others.overlay);
        self.node.append(&mut others.node);
    }

    #[must_use]
    pub fn without(mut self, others: &Self) -> Self {
        self.overlay.retain(|address| !others.overlay.contains(address));
        self.node.retain(|address| !others.node.contains(address));
        self
    }

    /// The intersection with `others`.
    #[must_use]
    pub fn among(mut self, others: &Self) -> Self {
        self.overlay.retain(|address| others.overlay.contains(address));
        self.node.retain(|address| others.node.contains(address));
        self
    }

    /// The addresses on overlays of these networks.
    pub fn on(&self, networks: &BTreeSet<NetworkId>) -> BTreeSet<IpAddr> {
        self.overlay.iter().filter(|(network, _)| networks.contains(network)).map(|(_, address)| *address).collect()
    }
}

/// The addresses in `at` that belong to serving tasks.
pub fn serving(view: &NetworkView, at: &[&TaskAddresses]) -> TaskAddresses {
    let mut all = TaskAddresses::default();
    for endpoint in view.endpoints.values().filter(|endpoint| endpoint.serving) {
        all.overlay
            .extend(overlay(endpoint).filter(|address| at.iter().any(|searched| searched.overlay.contains(address))));
        all.node.extend(mesh(endpoint).filter(|address| at.iter().any(|searched| searched.node.contains(address))));
    }
    all
}

/// Addresses of changed tasks that accepted new connections before and no longer do.
pub fn drained(change: &ViewChange<'_>) -> TaskAddresses {
    let serves = |endpoint: &&&EndpointView| endpoint.serving;
    let before = change.endpoints.iter().filter_map(|(old, _)| old.as_ref()).filter(serves);
    let after: Vec<_> = change.endpoints.iter().filter_map(|(_, new)| new.as_ref()).filter(serves).collect();
    addresses_of(before).without(&addresses_of(after.iter().copied()))
}

/// Addresses that a task no longer has. This includes addresses that another task has taken over.
pub fn released(change: &ViewChange<'_>) -> TaskAddresses {
    let mut gone = TaskAddresses::default();
    for (old, new) in &change.endpoints {
        let old = addresses_of(old.iter());
        gone.add(old.without(&addresses_of(new.iter())));
    }
    gone
}

/// Addresses of the tasks that the view `before` had on other nodes which have booted since.
pub fn rebooted(before: &NetworkView, change: &ViewChange<'_>, own: Option<NodeId>) -> TaskAddresses {
    let pairs = change.peers.iter().filter_map(|(old, new)| old.zip(*new));
    let booted = pairs.filter(|(old, new)| old.boot != new.boot && old.boot != 0 && new.boot != 0);
    let nodes: BTreeSet<_> = booted.map(|(_, new)| new.node).filter(|node| Some(*node) != own).collect();
    if nodes.is_empty() {
        return TaskAddresses::default();
    }
    let tasks: Vec<_> = before.endpoints.values().filter(|endpoint| nodes.contains(&endpoint.node)).collect();
    addresses_of(tasks.iter())
}

/// Addresses of new or changed serving tasks. Only these can have taken over a released address.
pub fn new_owners(change: &ViewChange<'_>) -> TaskAddresses {
    addresses_of(change.endpoints.iter().filter_map(|(_, new)| new.as_ref()).filter(|endpoint| endpoint.serving))
}

pub fn addresses_of<'a>(endpoints: impl Iterator<Item = &'a &'a EndpointView> + Clone) -> TaskAddresses {
    TaskAddresses {
        overlay: endpoints.clone().flat_map(|e| overlay(e)).collect(),
        node: endpoints.flat_map(|e| mesh(e)).collect(),
    }
}

fn overlay(endpoint: &EndpointView) -> impl Iterator<Item = (NetworkId, IpAddr)> + '_ {
    endpoint.addresses.iter().map(|attachment| (attachment.network, attachment.address.addr()))
}

/// The address on the task link and its IPv6 twin.
fn mesh(endpoint: &EndpointView) -> impl Iterator<Item = IpAddr> + use<> {
    let twin = match endpoint.mesh {
        Some(IpAddr::V4(mesh)) => Some(IpAddr::V6(twin(mesh))),
        Some(IpAddr::V6(_)) | None => None,
    };
    endpoint.mesh.into_iter().chain(twin)
}
