//! The authority and the nodes' roles, read from the replicated store.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_identity::{Identity, Revoked};
use skep_proto::model::{Annotations, Meta, Node, NodeDescription, NodeId, NodeRole, NodeSpec, NodeState, Timestamp};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{CaStore, CaStoreError, ClusterCa, NewNode, trust};
use crate::raft::{Leader, Raft};
use crate::rpc::Roles;
use crate::store::{Change, Group, Outcome, Propose, Refusal, State, Store, Watch};

/// Time limit of a read barrier.
const TIMEOUT: Duration = Duration::from_secs(5);

/// [`CaStore`] on any manager: reads after a barrier, writes through the proposer.
pub struct StoreCa {
    store: Arc<Store>,
    raft: Raft,
    proposer: Arc<dyn Propose>,
}

impl StoreCa {
    pub fn new(store: Arc<Store>, raft: Raft, proposer: Arc<dyn Propose>) -> Self {
        Self { store, raft, proposer }
    }

    async fn read(&self) -> Result<Arc<State>, CaStoreError> {
        self.raft.read_index(TIMEOUT).await.map_err(unavailable)?;
        Ok(self.store.view())
    }
}

#[async_trait]
impl CaStore for StoreCa {
    async fn cluster(&self) -> Result<ClusterCa, CaStoreError> {
        let state = self.read().await?;
        let cluster = state.cluster().ok_or_else(|| CaStoreError::Unavailable { reason: "it is being made".into() })?;
        Ok(ClusterCa::from(&**cluster))
    }

    async fn admit(&self, new: NewNode) -> Result<NodeRole, CaStoreError> {
        if let Some(known) = self.store.view().nodes().get(new.id) {
            return Ok(known.spec.role);
        }
        let group = Group::of(Change::create(&record(&new)));
        match self.proposer.propose(group).await.map_err(unavailable)? {
            Outcome::Applied { .. } => Ok(new.role),
            // The node joined through another manager, or a moment ago.
            Outcome::Refused(Refusal::Exists { .. }) => self.role(new.id).await,
            // The node was removed, and tries to join with the same key.
            Outcome::Refused(Refusal::NotFound { .. }) => Err(CaStoreError::NotAMember { node: new.id }),
            Outcome::Refused(refusal) => Err(unavailable(refusal)),
        }
    }

    async fn role(&self, node: NodeId) -> Result<NodeRole, CaStoreError> {
        let state = self.read().await?;
        state.nodes().get(node).map(|node| trust::certificate_role(node)).ok_or(CaStoreError::NotAMember { node })
    }

    async fn is_latest(&self, node: NodeId, not_after: Timestamp) -> Result<bool, CaStoreError> {
        let state = self.read().await?;
        let record = state.nodes().get(node).ok_or(CaStoreError::NotAMember { node })?;
        // A node may not have reported its certificate yet; one that has a session has a valid one.
        let reported = record.description.health.as_ref().map(|health| health.certificate_expires);
        Ok(reported.filter(|at| at.0 > 0).map_or(record.state != NodeState::Ready, |latest| not_after >= latest))
    }
}

fn record(new: &NewNode) -> Node {
    Node {
        id: new.id,
        meta: Meta::default(),
        spec: NodeSpec { annotations: Annotations::default(), role: new.role, availability: new.availability },
        index: 0,
        description: NodeDescription::default(),
        state: NodeState::Unknown,
        message: String::new(),
        address: None,
        manager: None,
    }
}

fn unavailable(error: impl std::error::Error) -> CaStoreError {
    CaStoreError::Unavailable { reason: error.to_string() }
}

/// The nodes' roles from the store. A manager that is being demoted keeps its role until it has left the Raft group.
pub struct StoreRoles {
    pub store: Arc<Store>,
    pub leader: watch::Receiver<Option<Leader>>,
}

impl Roles for StoreRoles {
    fn role(&self, certificate: &Identity) -> Option<NodeRole> {
        self.store.view().nodes().get(certificate.node).map(|node| trust::certificate_role(node))
    }

    fn is_current_without(&self, caller: NodeId) -> bool {
        let leader = self.leader.borrow().as_ref().map(|leader| leader.peer.node_id.clone());
        // The node id is empty while this member's configuration does not contain the leader yet.
        leader.is_some_and(|node| !node.is_empty() && node != caller.to_string())
    }
}

/// Refuses the certificates of removed nodes until `stop`. The state remembers these nodes, whether they were removed
/// before this manager started or since then.
pub async fn refuse_removed(store: Arc<Store>, revoked: Revoked, stop: CancellationToken) {
    let (mut known, mut watch) = store.view_and_watch();
    revoked.replace(known.removed_nodes());
    while let Some(state) = next(&mut watch, &stop).await {
        if !state.same_removed_nodes(&known) {
            let before = known.removed_nodes();
            let now = state.removed_nodes();
            for gone in now.difference(&before) {
                tracing::info!(node.id = %gone, "node was removed: its certificate is refused from now on");
            }
            revoked.replace(now);
        }
        known = state;
    }
}

async fn next(watch: &mut Watch, stop: &CancellationToken) -> Option<Arc<State>> {
    tokio::select! {
        () = stop.cancelled() => None,
        next = watch.next() => next.map(|(state, _)| state),
    }
}
