//! Proposes groups of changes: how they become entries of the log, and how their outcomes return.

use async_trait::async_trait;
use bytes::Bytes;
use skep_proto::model::NodeId;

use super::{FORMAT, Group, Outcome};
use crate::raft::{self, EntryCodec, Proposer};

/// Commits changes to the replicated log.
#[async_trait]
pub trait Propose: Send + Sync + 'static {
    /// Commits a group and waits until this manager has applied it.
    async fn propose(&self, group: Group) -> Result<Outcome, ProposeError>;
}

/// A group was not committed, as far as this manager knows.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("the cluster has no leader that this manager can reach")]
    NoLeader,
    /// There was no answer in time. The group may have been committed.
    #[error("the managers did not answer in time")]
    Timeout,
    /// The group can never be committed.
    #[error("{0}")]
    Refused(String),
}

/// Encodes entries and decodes outcomes.
#[derive(Debug, Clone, Copy)]
pub struct Codec {
    pub proposer: NodeId,
}

impl EntryCodec for Codec {
    /// Each group is encoded once, by its proposer. An entry is its header followed by the groups, as postcard encodes
    /// a struct.
    fn encode(&self, at_ms: u64, groups: &[Bytes]) -> Bytes {
        let mut out = vec![FORMAT];
        postcard::to_extend(&(at_ms, self.proposer, groups.len()), &mut out)
            .expect("writing to memory cannot fail and every type has a known length");
        groups.iter().for_each(|group| out.extend_from_slice(group));
        out.into()
    }

    fn split(&self, reply: &Bytes, groups: usize) -> Option<Vec<Bytes>> {
        let outcomes: Vec<Outcome> = postcard::from_bytes(reply).ok()?;
        if outcomes.len() != groups {
            return None;
        }
        outcomes.iter().map(|outcome| postcard::to_vec(outcome).ok().map(Bytes::from)).collect()
    }
}

/// Proposes groups through Raft.
#[derive(Clone)]
pub struct Proposals(pub Proposer);

#[async_trait]
impl Propose for Proposals {
    async fn propose(&self, group: Group) -> Result<Outcome, ProposeError> {
        let bytes = postcard::to_vec(&group).expect("writing to memory cannot fail and every type has a known length");
        let group = raft::Group { bytes: bytes.into(), changes: group.changes.len() };
        match self.0.propose(group).await {
            Ok(applied) => postcard::from_bytes(&applied.outcome).map_err(|_| ProposeError::Timeout),
            Err(raft::ProposeError::NoLeader(_)) => Err(ProposeError::NoLeader),
            Err(raft::ProposeError::Timeout) => Err(ProposeError::Timeout),
            Err(raft::ProposeError::Refused(reason)) => Err(ProposeError::Refused(reason)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Entry;

    #[test]
    fn an_entry_of_encoded_groups_is_the_entry_of_the_groups() {
        let groups = vec![Group { request: Some(7), changes: Vec::new() }, Group::default()];
        let encoded: Vec<Bytes> = groups.iter().map(|g| postcard::to_vec(g).unwrap().into()).collect();
        let proposer = NodeId(5);
        let entry = Entry { at_ms: 123_456, proposer, groups };
        assert_eq!(Codec { proposer }.encode(123_456, &encoded), entry.encode());
    }
}
