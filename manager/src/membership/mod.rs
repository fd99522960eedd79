//! Decides which managers are members of the Raft group.
//!
//! A node's record says whether the node *should* be a member ([`skep_proto::model::Node::manager`]); the Raft group
//! says whether it *is*. On the leader, [`role`] repeatedly changes the group until it matches the records. If a leader
//! fails half-way, the next one continues.

pub mod admission;
pub(crate) mod removal;
pub mod role;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_identity::{Connector, Expect};
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::{NodeId, NodeRole};
use skep_rpc::membership::membership_client::MembershipClient;
use skep_wire::membership as wire;
use tokio::sync::Mutex;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::raft::{Member, Raft, RaftError, quorum};
use crate::store::{Change, Group, Outcome, Propose, Store};

pub use service::MembershipService;
use skep_backend::swarm::ManagerStatus;
use skep_proto::ControlError;

/// Metadata key of a refusal: the address of the leader.
const LEADER: &str = "skep-leader";
/// Time limit of a call to the leader.
const CALL: Duration = Duration::from_secs(10);
/// Time limit of a read barrier.
const READ: Duration = Duration::from_secs(5);
/// How long the list of managers waits for a leader: the time of an election.
const ELECTION: Duration = Duration::from_millis(1500);

/// How long the leader waits for the description of a node that joins.
const DESCRIPTION: Duration = Duration::from_secs(4);
/// Attempts to record a membership. The node's session changes the same record.
const TRIES: usize = 5;

/// Joins, departures and the list of managers. Works on any manager.
pub struct Membership {
    store: Arc<Store>,
    raft: Raft,
    proposer: Arc<dyn Propose>,
    connector: Connector,
    /// Held while a Raft id is assigned, so that no two nodes get the same one.
    raft_ids: Mutex<()>,
}

impl Membership {
    pub fn new(store: Arc<Store>, raft: Raft, proposer: Arc<dyn Propose>, connector: Connector) -> Self {
        Self { store, raft, proposer, connector, raft_ids: Mutex::new(()) }
    }

    /// The status of each manager. If the leader cannot be asked, a follower returns its own list, with no other
    /// reachable.
    pub async fn statuses(&self) -> BTreeMap<NodeId, ManagerStatus> {
        let members = match self.members(ELECTION).await {
            Ok(members) => members,
            Err(error) => {
                tracing::debug!(%error, "cannot get the status of the managers from the leader");
                self.known_members()
            }
        };
        members.into_iter().filter_map(|m| Some((m.node.parse().ok()?, status(&m)?))).collect()
    }

    /// Removes a manager from the group and waits until that is done.
    ///
    /// # Errors
    /// [`ControlError::FailedPrecondition`] when the others would lose their quorum.
    pub async fn remove_manager(&self, node: NodeId) -> Result<(), ControlError> {
        self.remove(node).await.map_err(|status| match status.code() {
            Code::FailedPrecondition => ControlError::FailedPrecondition(status.message().to_owned()),
            Code::DeadlineExceeded => ControlError::Timeout,
            Code::NotFound => ControlError::NotFound { kind: "node", reference: node.to_string() },
            _ => ControlError::NoLeader,
        })
    }

    /// Checks that the managers keep their quorum when `node` is demoted.
    ///
    /// # Errors
    /// [`ControlError::FailedPrecondition`] in swarmkit's words when they do not, [`ControlError::NoLeader`] when the
    /// members are unknown.
    pub async fn check_demotion(&self, node: NodeId) -> Result<(), ControlError> {
        let members = self.members(READ).await.map_err(|_| ControlError::NoLeader)?;
        let voters: BTreeSet<&str> = members.iter().filter(|m| m.voter).map(|m| m.node.as_str()).collect();
        let reachable = members.iter().filter(|m| m.reachable).map(|m| m.node.as_str()).collect();
        let node = node.to_string();
        quorum::check_removal(&voters, &reachable, node.as_str()).map_err(|_| {
            ControlError::FailedPrecondition(
                "can't remove member from the raft: this would result in a loss of quorum".into(),
            )
        })
    }

    /// Records this manager's own address. On the leader only.
    ///
    /// # Errors
    /// When the change is not committed.
    pub async fn announce(&self, node: NodeId, address: SocketAddr) -> Result<u64, Status> {
        self.join(node, address).await
    }

    /// Refuses another address for a manager that still answers at its present one: the caller is a copy of it.
    fn check_move(&self, node: NodeId, to: SocketAddr) -> Result<(), Status> {
        let node = node.to_string();
        let to = to.to_string();
        let stays = |m: &Member| m.peer.node_id == node && m.peer.address != to && m.reachable == Some(true);
        match self.raft.members().into_iter().find(stays) {
            Some(member) => Err(Status::failed_precondition(format!(
                "manager {node} answers at {}: a copy of its disk must leave with --force and join as a new node",
                member.peer.address
            ))),
            None => Ok(()),
        }
    }

    /// Assigns a node its Raft id. On the leader only.
    async fn join(&self, node: NodeId, address: SocketAddr) -> Result<u64, Status> {
        let _ = tokio::time::timeout(DESCRIPTION, self.described(node)).await;
        let _assigning = self.raft_ids.lock().await;
        let mut tries = 1;
        loop {
            match self.try_join(node, address).await {
                Err(status) if status.code() == Code::Aborted && tries < TRIES => tries += 1,
                outcome => return outcome,
            }
        }
    }

    /// Waits until the record of a node that is no member yet has its release.
    async fn described(&self, node: NodeId) {
        let (mut state, mut watch) = self.store.view_and_watch();
        while state.nodes().get(node).is_some_and(|node| node.manager.is_none() && !admission::is_described(node)) {
            let Some((next, _)) = watch.next().await else { return };
            state = next;
        }
    }

    async fn try_join(&self, node: NodeId, address: SocketAddr) -> Result<u64, Status> {
        self.raft.read_index(READ).await.map_err(no_leader)?;
        let state = self.store.view();
        let record = state
            .nodes()
            .get(node)
            .ok_or_else(|| Status::not_found("the cluster does not know this node: join again"))?;
        if record.spec.role != NodeRole::Manager {
            return Err(Status::permission_denied("this node is a worker; promote it first"));
        }
        if let Some(membership) = record.manager.filter(|m| m.address == address) {
            return Ok(membership.raft_id);
        }
        // The index only grows, and the change below uses the next one, so no id is assigned twice.
        let raft_id = record.manager.map_or(state.index() + 1, |m| m.raft_id);
        let group = admission::admit(&state, record, ManagerMembership { raft_id, address });
        self.commit(group.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?).await?;
        Ok(raft_id)
    }

    async fn remove(&self, node: NodeId) -> Result<(), Status> {
        if !self.raft.is_leader() {
            let mut leader = self.leader(READ).await?;
            let mut request = tonic::Request::new(wire::RemoveRequest { node: node.to_string() });
            request.set_timeout(CALL);
            return leader.remove(request).await.map(drop);
        }
        self.raft.read_index(READ).await.map_err(no_leader)?;
        let state = self.store.view();
        let Some(record) = state.nodes().get(node) else { return Err(Status::not_found("no such node")) };
        let Some(membership) = record.manager else { return Ok(()) };
        let members = self.raft.members();
        let voters = members.iter().filter(|m| m.voter).map(|m| m.id).collect();
        let reachable = members.iter().filter(|m| m.reachable == Some(true)).map(|m| m.id).collect();
        quorum::check_removal(&voters, &reachable, membership.raft_id)
            .map_err(|e| Status::failed_precondition(e.to_string()))?;
        let mut record = (**record).clone();
        record.manager = None;
        record.spec.role = NodeRole::Worker;
        self.commit(Group::of(Change::update(&record))).await?;
        if membership.raft_id == self.raft.id() {
            // The next leader removes this manager: see `role`.
            self.raft.transfer_leadership(None, CALL).await.map_err(raft_status)?;
            return Ok(());
        }
        self.raft.remove(membership.raft_id, CALL).await.map_err(raft_status)
    }

    async fn commit(&self, group: Group) -> Result<(), Status> {
        match self.proposer.propose(group).await {
            Ok(Outcome::Applied { .. }) => Ok(()),
            Ok(Outcome::Refused(refusal)) => Err(Status::aborted(refusal.to_string())),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    async fn members(&self, patience: Duration) -> Result<Vec<wire::Member>, Status> {
        if self.raft.is_leader() {
            return Ok(self.known_members());
        }
        let mut request = tonic::Request::new(wire::MembersRequest {});
        request.set_timeout(Duration::from_secs(1));
        Ok(self.leader(patience).await?.members(request).await?.into_inner().members)
    }

    fn known_members(&self) -> Vec<wire::Member> {
        let leader = self.raft.leader().borrow().as_ref().map(|l| l.id);
        let own = self.raft.id();
        let wire_form = |m: Member| wire::Member {
            node: m.peer.node_id,
            address: m.peer.address,
            leader: leader == Some(m.id),
            reachable: m.reachable.unwrap_or(m.id == own),
            voter: m.voter,
            lags: m.lags,
        };
        self.raft.members().into_iter().map(wire_form).collect()
    }

    /// Connects to the leader, which must be another manager.
    async fn leader(&self, patience: Duration) -> Result<MembershipClient<Channel>, Status> {
        let mut leader = self.raft.leader();
        let found = tokio::time::timeout(patience, leader.wait_for(Option::is_some)).await;
        let peer = match found {
            Ok(Ok(leader)) => leader.as_ref().map(|l| l.peer.clone()),
            Ok(Err(_)) | Err(_) => None,
        };
        let peer = peer.ok_or_else(|| Status::unavailable("the cluster has no leader"))?;
        let parsed = peer.address.parse::<SocketAddr>().ok().zip(peer.node_id.parse::<NodeId>().ok());
        let (address, node) = parsed.ok_or_else(|| Status::internal("the leader's address cannot be read"))?;
        Ok(MembershipClient::new(self.connector.channel(address, Expect::Node(node))))
    }
}

/// Requests this node's Raft id from `manager`, which may be any manager, or from the leader that it names.
///
/// # Errors
/// The refusal of the manager, or that it cannot be reached.
pub async fn ask_to_join(connector: &Connector, manager: SocketAddr, own: SocketAddr) -> Result<u64, Status> {
    match ask_one_to_join(connector, manager, own).await {
        Err(status) => match status.metadata().get(LEADER).and_then(|v| v.to_str().ok()?.parse().ok()) {
            Some(leader) if leader != manager => ask_one_to_join(connector, leader, own).await,
            _ => Err(status),
        },
        joined => joined,
    }
}

async fn ask_one_to_join(connector: &Connector, manager: SocketAddr, own: SocketAddr) -> Result<u64, Status> {
    let channel = connector.channel(manager, Expect::Role(NodeRole::Manager));
    let mut request = tonic::Request::new(wire::JoinRequest { address: own.to_string() });
    request.set_timeout(CALL);
    Ok(MembershipClient::new(channel).join(request).await?.into_inner().raft_id)
}

/// `None` for a learner, which is no manager yet.
fn status(member: &wire::Member) -> Option<ManagerStatus> {
    if !member.voter {
        return None;
    }
    let address = member.address.parse().ok()?;
    Some(ManagerStatus { leader: member.leader, reachable: member.reachable, lags: member.lags, address })
}

fn no_leader(error: RaftError) -> Status {
    Status::unavailable(error.to_string())
}

fn raft_status(error: RaftError) -> Status {
    match error {
        RaftError::QuorumLoss(_) | RaftError::Refused(_) => Status::failed_precondition(error.to_string()),
        RaftError::Timeout(_) => Status::deadline_exceeded(error.to_string()),
        RaftError::NotLeader(_) | RaftError::NoLeader | RaftError::AlreadyInitialized | RaftError::Stopped(_) => {
            Status::unavailable(error.to_string())
        }
    }
}
