//! Which roots and issuer nodes should trust, and which they do. Pure. While the root is being replaced, every node
//! first trusts both roots and gets a certificate of the new one. The old root is removed when all nodes have done so.

use rustls_pki_types::CertificateDer;
use skep_backend::swarm::NodeTls;
use skep_identity::{RootDigest, pem};
use skep_proto::model::node::NodeTrust;
use skep_proto::model::{Cluster, Node, NodeRole};

/// The roots that nodes should trust, PEM. The first one signs.
pub fn roots(cluster: &Cluster) -> String {
    cluster.trusted_roots()
}

/// What every node should report of itself. `None` if the cluster's roots cannot be read.
pub fn wanted(cluster: &Cluster) -> Option<NodeTrust> {
    let roots: Vec<String> = pem::certificates(&roots(cluster)).ok()?.iter().map(digest).collect();
    Some(NodeTrust { issuer: roots.first()?.clone(), roots })
}

fn digest(root: &CertificateDer<'_>) -> String {
    RootDigest::of(root).to_string()
}

/// What a node trusts, as PEM texts for the API.
pub fn of_node(cluster: &Cluster, node: &Node) -> NodeTls {
    let known = pem::certificates(&roots(cluster)).unwrap_or_default();
    let text = |wanted: &String| {
        let root = known.iter().find(|root| digest(root) == *wanted);
        root.map(|root| pem::encode_certificates(std::slice::from_ref(root))).unwrap_or_default()
    };
    let signing = known.last().map(digest).unwrap_or_default();
    let own = node.description.trust.clone();
    let trust = own.unwrap_or_else(|| NodeTrust { roots: vec![signing.clone()], issuer: signing.clone() });
    if trust.roots == [signing] {
        // Exactly the text of the cluster's record, because clients compare the texts.
        return NodeTls { trust_root: cluster.root_ca.certificates.clone(), issuer: text(&trust.issuer) };
    }
    NodeTls { trust_root: trust.roots.iter().map(text).collect(), issuer: text(&trust.issuer) }
}

/// The role that a node's certificate should have. A manager that is being demoted keeps its role until it has left the
/// Raft group: without it, the manager could not take part in its own removal.
pub fn certificate_role(node: &Node) -> NodeRole {
    if node.manager.is_some() { NodeRole::Manager } else { node.spec.role }
}
