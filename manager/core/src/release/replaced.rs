//! What a release has replaced, and an undo puts back.

use std::collections::BTreeMap;

use skep_proto::model::survey::FoundContainer;
use skep_proto::model::{NetworkSpec, NodeId, ServiceSpec};

use super::StoredRelease;
use crate::view::View;

/// What open releases have replaced, by their numbers. The caller unpacks it, because the stored form holds networks in
/// Docker's JSON, which the core does not know.
pub type ReplacedByRelease = BTreeMap<u64, Vec<Replaced>>;

/// A plan needs what this release has replaced. The caller adds that, and asks again.
#[derive(Debug)]
pub struct NeedsReplaced(pub Box<StoredRelease>);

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
    /// Unique in a release. A network may have the name of a service, and containers on two nodes may share a name.
    pub fn key(&self) -> String {
        match &self.earlier {
            Earlier::Container { found, .. } => format!("container {}", found.id),
            Earlier::Network(_) => format!("network {}", self.name),
            Earlier::Service { .. } => format!("service {}", self.name),
        }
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

pub(super) fn of<'a>(one: &StoredRelease, unpacked: &'a ReplacedByRelease) -> Result<&'a [Replaced], NeedsReplaced> {
    match unpacked.get(&one.release.number) {
        Some(replaced) => Ok(replaced),
        None => Err(NeedsReplaced(Box::new(one.clone()))),
    }
}

/// The spec with the names of its networks in place of their ids, as files have them.
pub fn with_network_names(spec: &ServiceSpec, state: &View) -> ServiceSpec {
    let mut spec = spec.clone();
    for attachment in &mut spec.task.networks {
        if let Some(network) = attachment.target.parse().ok().and_then(|id| state.network(id)) {
            attachment.target.clone_from(&network.spec.annotations.name);
        }
    }
    spec
}
