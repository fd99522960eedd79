//! Filters the managers' view for this node, and reports nodes that are unreachable.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::model::NodeId;
use skep_proto::model::doctor::Check;
use skep_proto::model::view::NetworkView;

use super::{Inner, NodeNetwork};
use crate::doctor::{self, Families};
use crate::plan::reachability::UnreachableNode;

impl NodeNetwork {
    /// Whether the tasks on this node have their assigned IPv6 addresses, for the managers.
    pub fn speaks_ipv6(&self) -> bool {
        self.inner.state().speaks_ipv6()
    }

    /// Checks whether all nodes support the same IP versions. `name` returns the name of a node.
    pub fn examine_families(&self, name: impl Fn(NodeId) -> String) -> Vec<Check> {
        let state = self.inner.state();
        let full = state.reachability.full_view();
        let other = |node: &NodeId| Some(*node) != state.identity.node;
        let network = |id| full.networks.get(&id).map_or_else(String::new, |network| network.name.clone());
        let cut_off = state.reachability.unreachable().into_iter().map(|(node, on)| (name(node), on.map(network)));
        doctor::judge_families(&Families {
            has_ipv6: state.ipv6,
            lacks: state.ipv6 && !state.speaks_ipv6(),
            others_have: full.peers.values().any(|peer| other(&peer.node) && !peer.ipv4_only),
            own: state.identity.underlay(),
            cut_off: cut_off.collect(),
        })
    }
}

impl Inner {
    /// Filters a view for this node. Logs nodes that have become unreachable.
    pub(super) fn filter_view(&self, full: Arc<NetworkView>) -> Arc<NetworkView> {
        let mut state = self.state();
        let from = state.local_node();
        let before = state.reachability.unreachable();
        let view = state.reachability.filter(full, from);
        let now = state.reachability.unreachable();
        drop(state);
        log_unreachable(&now.difference(&before).copied().collect(), &view);
        view
    }
}

fn log_unreachable(cut_off: &BTreeSet<UnreachableNode>, view: &NetworkView) {
    for (node, network) in cut_off {
        match network.and_then(|network| view.networks.get(&network)) {
            Some(network) => tracing::warn!(
                node.id = %node, network.name = network.name,
                "the network is not encrypted, and the data paths of this node and the other one have different IP \
                 versions: tasks of the network on the other node are unreachable from here and receive no traffic"
            ),
            None => tracing::warn!(
                node.id = %node,
                "the data paths of this node and the other one have no IP version in common: tasks on the other node \
                 are unreachable from here and receive no traffic"
            ),
        }
    }
}
