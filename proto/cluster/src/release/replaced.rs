//! What a release has replaced, and an undo puts back.

use std::sync::Arc;

use skep_proto::model::document::Kind;
use skep_proto::model::survey::FoundContainer;
use skep_proto::model::{Document, NetworkSpec, NodeId, ServiceSpec};

use super::StoredRelease;
use crate::state::ClusterState;

/// Reads a document of [`Kind::Undo`]. An API supplies it, since a network is stored in Docker's JSON.
pub type ReadReplaced = fn(&Document) -> Option<Replaced>;

/// An object as it was before a release changed or removed it.
#[derive(Clone)]
pub struct Replaced {
    pub name: String,
    pub earlier: Earlier,
}

#[derive(Clone)]
pub enum Earlier {
    Network(NetworkSpec),
    /// Its spec is [`with_network_names`].
    Service {
        spec: Box<ServiceSpec>,
        has_completed: bool,
        was_running: bool,
    },
    /// One of Compose, which the apply has stopped.
    Container {
        node: NodeId,
        found: Box<FoundContainer>,
    },
}

impl Replaced {
    pub fn all(state: &dyn ClusterState, of: &StoredRelease, read: ReadReplaced) -> Vec<(Arc<Document>, Self)> {
        let documents = state.documents(&Kind::Undo.path(of.stack(), &format!("{}.", of.release.number)));
        documents.into_iter().filter_map(|document| read(&document).map(|one| (document, one))).collect()
    }

    /// A network may have the name of a service.
    pub fn key(&self) -> (bool, String) {
        (self.service().is_some(), self.container().map_or(&self.name, |found| &found.id).clone())
    }

    pub fn service(&self) -> Option<&ServiceSpec> {
        match &self.earlier {
            Earlier::Service { spec, .. } => Some(spec),
            Earlier::Network(_) | Earlier::Container { .. } => None,
        }
    }

    pub fn container(&self) -> Option<&FoundContainer> {
        match &self.earlier {
            Earlier::Container { found, .. } => Some(found),
            Earlier::Network(_) | Earlier::Service { .. } => None,
        }
    }
}

/// The spec with the names of its networks in place of their ids, as files have them.
pub fn with_network_names(spec: &ServiceSpec, state: &dyn ClusterState) -> ServiceSpec {
    let mut spec = spec.clone();
    for attachment in &mut spec.task.networks {
        if let Some(network) = attachment.target.parse().ok().and_then(|id| state.network(id)) {
            attachment.target.clone_from(&network.spec.annotations.name);
        }
    }
    spec
}
