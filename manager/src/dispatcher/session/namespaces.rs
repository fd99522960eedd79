//! Which namespaces of Kubernetes one node has been sent. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::labels::NETWORK_LABEL;
use skep_proto::model::session::AssignmentChange;
use skep_proto::model::{NetworkId, NodeId, Version, kube};

use crate::dispatcher::store_api::ClusterView;

/// The version of each namespace's document.
#[derive(Debug, Default)]
pub struct SentNamespaces(BTreeMap<String, Version>);

impl SentNamespaces {
    /// A node with pods gets all namespaces, because its pods may connect to those of any other.
    pub fn diff(
        &mut self,
        view: &dyn ClusterView,
        node: NodeId,
        networks: &BTreeSet<NetworkId>,
        out: &mut Vec<AssignmentChange>,
    ) {
        let mut networks = networks.iter().filter_map(|id| view.network(*id));
        let has_pods = networks.any(|network| network.spec.annotations.labels.contains_key(NETWORK_LABEL));
        let is_able = || view.node(node).is_some_and(|node| node.description.cluster_version >= kube::VERSION);
        let mut before = std::mem::take(&mut self.0);
        for document in if has_pods && is_able() { view.namespaces() } else { Vec::new() } {
            let (name, version) = (document.namespace(), document.meta.version);
            if before.remove(name) != Some(version) {
                let namespace = serde_json::from_slice(&document.content.0).ok();
                out.extend(namespace.map(|namespace| AssignmentChange::PutNamespace(Arc::new(namespace))));
            }
            self.0.insert(name.to_owned(), version);
        }
        out.extend(before.into_keys().map(AssignmentChange::RemoveNamespace));
    }
}
