//! The versions of the cluster's state, for APIs that follow its changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::stream::BoxStream;
use skep_core::view::View;
use skep_proto::model::{ConfigId, DocumentId, NetworkId, NodeId, SecretId, ServiceId, TaskId};

/// A version of the state, and the changes that follow it.
pub struct Followed {
    pub state: Arc<View>,
    /// Changes that come quickly one after the other arrive together. Does not end when this manager stops.
    pub changes: BoxStream<'static, StateChange>,
}

/// A later version, and what is different in it.
pub struct StateChange {
    pub state: Arc<View>,
    pub changed: Changed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changed {
    /// The reader was too far behind: everything may have changed.
    All,
    /// Exactly these objects. A removed one is in the earlier version only.
    Some(BTreeSet<ObjectId>),
}

/// An object that changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectId {
    Cluster,
    Node(NodeId),
    Service(ServiceId),
    Network(NetworkId),
    Secret(SecretId),
    Config(ConfigId),
    Document(DocumentId),
    Task {
        id: TaskId,
        /// `None` for the attachment of a plain container.
        service: Option<ServiceId>,
    },
}
