//! Changes the Raft group until it matches the nodes' records, one change at a time.
//!
//! A promoted node requests its Raft id ([`super::ask_to_join`]), which adds it to the members wanted here. It is added
//! as a learner and gets its vote when it has caught up. A demoted node is removed from the group first; then its
//! record loses the membership, and only then does it get a worker's certificate. A demoted leader transfers the
//! leadership, and its successor continues. Each step depends on records and group alone, so any leader can finish what
//! another one began.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::node::ManagerMembership;
use skep_proto::model::{Node, NodeId, NodeRole};
use tokio_util::sync::CancellationToken;

use crate::raft::types::{Peer, RaftId};
use crate::raft::{Member, Raft, RaftError};
use crate::store::{Change, Changes, Group, Kind, Outcome, Propose, Store, TouchedObject, Watch};

/// Time between two attempts while the group differs from the records: a member may not answer yet.
const RETRY: Duration = Duration::from_millis(500);
/// Time from a change of a record to the check. [`super::Membership`] removes a manager by changing first the record
/// and then the group, and its change of the group must not collide with the same change made here.
const GATHER: Duration = Duration::from_millis(250);
/// Time between two checks when nothing changes.
const SWEEP: Duration = Duration::from_secs(30);
/// Time for a member to catch up, before the next member is processed.
const CATCH_UP: Duration = Duration::from_secs(5);

/// One change of the group, or of a record that follows from the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Add a member without a vote.
    AddLearner(RaftId, Peer),
    /// Give a learner its vote when it has caught up: a voter that does not answer could cost the group its quorum.
    Promote(RaftId, Peer),
    ChangeAddress(RaftId, Peer),
    Remove(RaftId),
    /// Remove the membership from the record of a member that was removed.
    Forget(RaftId, NodeId),
    /// Cancel a demotion: the node that was to take over has been removed before it joined the group.
    Reinstate(NodeId),
}

/// The members that the nodes' records require.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wanted {
    pub members: BTreeMap<RaftId, Peer>,
    /// Demoted nodes whose record still contains a membership.
    pub leaving: BTreeMap<RaftId, NodeId>,
    /// A promoted node has not asked for its Raft id yet.
    pub awaits_member: bool,
}

/// The changes that the group needs, in order of urgency. Raft allows one at a time (raft dissertation, section 4.1).
pub fn plan(wanted: &Wanted, members: &[Member]) -> Vec<Action> {
    let present: BTreeMap<RaftId, &Member> = members.iter().map(|m| (m.id, m)).collect();
    let Wanted { members: wanted, leaving, awaits_member } = wanted;
    // It is also empty before a leader has applied the first entry of its cluster.
    if wanted.is_empty() {
        let is_fit = |member: &&Member| member.voter && member.reachable != Some(false);
        let last = members.iter().filter(is_fit).find_map(|member| leaving.get(&member.id));
        return if *awaits_member { Vec::new() } else { last.copied().map(Action::Reinstate).into_iter().collect() };
    }
    let forgotten = leaving.iter().filter(|(id, _)| !present.contains_key(id));
    let forgotten = forgotten.map(|(id, node)| Action::Forget(*id, *node));
    let moved = wanted.iter().filter_map(|(id, peer)| {
        let member = present.get(id)?;
        (member.peer != *peer).then(|| Action::ChangeAddress(*id, peer.clone()))
    });
    let learners = wanted.iter().filter(|(id, _)| present.get(id).is_some_and(|m| !m.voter));
    let promoted = learners.map(|(id, peer)| Action::Promote(*id, peer.clone()));
    let removed = present.keys().filter(|id| !wanted.contains_key(id)).map(|id| Action::Remove(*id));
    let added = wanted
        .iter()
        .filter(|(id, _)| !present.contains_key(id))
        .map(|(id, peer)| Action::AddLearner(*id, peer.clone()));
    forgotten.chain(moved).chain(promoted).chain(removed).chain(added).collect()
}

/// Reads the required members from the nodes' records.
pub fn wanted<'a>(nodes: impl Iterator<Item = &'a Arc<Node>>) -> Wanted {
    let mut wanted = Wanted::default();
    for node in nodes {
        match (node.manager, node.spec.role) {
            (Some(ManagerMembership { raft_id, address }), NodeRole::Manager) => {
                wanted.members.insert(raft_id, Peer { address: address.to_string(), node_id: node.id.to_string() });
            }
            (Some(membership), NodeRole::Worker) => {
                wanted.leaving.insert(membership.raft_id, node.id);
            }
            (None, NodeRole::Manager) => wanted.awaits_member = true,
            (None, NodeRole::Worker) => {}
        }
    }
    wanted
}

/// Changes the group until `stop`. Runs while this manager leads.
pub async fn run(store: Arc<Store>, raft: Raft, proposer: Arc<dyn Propose>, stop: CancellationToken) {
    let executor = Executor { store, raft, proposer };
    let mut last_error = String::new();
    let (_, mut records) = executor.store.view_and_watch();
    loop {
        let wanted = wanted(executor.store.view().nodes().values());
        let actions = plan(&wanted, &executor.raft.members());
        let is_settled = actions.is_empty() && !wanted.members.is_empty();
        for action in actions {
            if stop.is_cancelled() {
                break;
            }
            if let Err(error) = executor.execute(&action).await {
                // Each action is retried until it succeeds, so an error is logged only when it changes.
                let text = format!("{action:?}: {error}");
                if last_error != text {
                    tracing::info!(?action, %error, "the Raft group could not be changed yet");
                    last_error = text;
                }
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(if is_settled { SWEEP } else { RETRY }) => {}
            () = node_changed(&mut records), if is_settled => tokio::time::sleep(GATHER).await,
        }
    }
}

/// Waits until the record of any node changes.
async fn node_changed(records: &mut Watch) {
    while let Some((_, changes)) = records.next().await {
        let is_node = |object: &TouchedObject| object.kind == Kind::Node;
        match changes {
            Changes::Some(past) if !past.iter().any(|touched| touched.objects.iter().any(is_node)) => {}
            Changes::Some(_) | Changes::All => return,
        }
    }
    std::future::pending().await
}

/// Executes actions.
struct Executor {
    store: Arc<Store>,
    raft: Raft,
    proposer: Arc<dyn Propose>,
}

impl Executor {
    async fn execute(&self, action: &Action) -> Result<(), RaftError> {
        let raft = &self.raft;
        match action {
            Action::AddLearner(id, peer) => raft.add_learner(*id, peer.clone(), CATCH_UP).await,
            Action::Promote(id, peer) => {
                raft.add_learner(*id, peer.clone(), CATCH_UP).await?;
                raft.promote(*id, CATCH_UP).await
            }
            Action::ChangeAddress(id, peer) => raft.change_address(*id, peer.clone(), CATCH_UP).await,
            Action::Remove(id) if *id == raft.id() => raft.transfer_leadership(None, CATCH_UP).await,
            Action::Remove(id) => raft.remove(*id, CATCH_UP).await,
            Action::Forget(id, node) => self.forget(*id, *node).await,
            Action::Reinstate(node) => self.reinstate(*node).await,
        }
    }

    async fn forget(&self, id: RaftId, node: NodeId) -> Result<(), RaftError> {
        let Some(record) = self.store.view().nodes().get(node).cloned() else { return Ok(()) };
        if record.spec.role != NodeRole::Worker || record.manager.map(|m| m.raft_id) != Some(id) {
            return Ok(());
        }
        let mut record = (*record).clone();
        record.manager = None;
        self.update(&record).await
    }

    async fn reinstate(&self, node: NodeId) -> Result<(), RaftError> {
        let Some(mut record) = self.store.view().nodes().get(node).map(|record| Node::clone(record)) else {
            return Ok(());
        };
        tracing::warn!(node.id = %node, "a demoted node stays a manager, because the cluster has no other");
        record.spec.role = NodeRole::Manager;
        self.update(&record).await
    }

    async fn update(&self, record: &Node) -> Result<(), RaftError> {
        match self.proposer.propose(Group::of(Change::update(record))).await {
            Ok(Outcome::Applied { .. }) => Ok(()),
            Ok(Outcome::Refused(refusal)) => Err(RaftError::Refused(refusal.to_string())),
            Err(error) => Err(RaftError::Refused(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(n: u64) -> Peer {
        Peer { address: format!("10.0.0.{n}:2377"), node_id: n.to_string() }
    }

    fn member(n: u64, voter: bool) -> Member {
        Member { id: n, peer: peer(n), voter, reachable: Some(true), lags: false }
    }

    fn wanted(ids: &[u64]) -> Wanted {
        Wanted { members: ids.iter().map(|n| (*n, peer(*n))).collect(), ..Wanted::default() }
    }

    #[test]
    fn a_new_manager_is_first_added_without_a_vote() {
        assert_eq!(plan(&wanted(&[1, 7]), &[member(1, true)]), [Action::AddLearner(7, peer(7))]);
        assert_eq!(plan(&wanted(&[1, 7]), &[member(1, true), member(7, false)]), [Action::Promote(7, peer(7))]);
        assert_eq!(plan(&wanted(&[1, 7]), &[member(1, true), member(7, true)]), []);
    }

    #[test]
    fn members_are_removed_before_others_are_added() {
        let actions = plan(&wanted(&[1, 9]), &[member(1, true), member(2, true)]);
        assert_eq!(actions, [Action::Remove(2), Action::AddLearner(9, peer(9))]);
    }

    #[test]
    fn a_changed_address_is_applied() {
        let mut moved = wanted(&[1, 2]);
        moved.members.insert(2, peer(20));
        assert_eq!(plan(&moved, &[member(1, true), member(2, true)]), [Action::ChangeAddress(2, peer(20))]);
    }

    #[test]
    fn a_demoted_manager_leaves_the_group_before_its_record_loses_the_membership() {
        let demoted = Wanted { leaving: BTreeMap::from([(2, NodeId(22))]), ..wanted(&[1]) };
        assert_eq!(plan(&demoted, &[member(1, true), member(2, true)]), [Action::Remove(2)]);
        assert_eq!(plan(&demoted, &[member(1, true)]), [Action::Forget(2, NodeId(22))]);
        assert_eq!(plan(&wanted(&[1]), &[member(1, true)]), []);
    }

    #[test]
    fn the_last_manager_waits_for_its_successor_and_stays_if_that_is_removed() {
        let demoted =
            |awaits_member| Wanted { leaving: BTreeMap::from([(1, NodeId(11))]), awaits_member, ..wanted(&[]) };
        assert_eq!(plan(&demoted(true), &[member(1, true)]), []);
        assert_eq!(plan(&demoted(false), &[member(1, true)]), [Action::Reinstate(NodeId(11))]);
        assert_eq!(plan(&wanted(&[]), &[member(1, true)]), []);
    }
}
