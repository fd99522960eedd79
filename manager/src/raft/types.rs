//! The types that openraft is instantiated with, and their short names.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Id of a member of the Raft group. Never reused in a cluster; the member's [`Peer`] names the node.
pub type RaftId = u64;

/// The address and node of a member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// `host:port` of the cluster's port.
    pub address: String,
    /// The node's id as text.
    pub node_id: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.address, self.node_id)
    }
}

/// An encoded entry of the state machine. Clones share the buffer.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Payload(pub Bytes);

impl fmt::Debug for Payload {
    // Payloads may be large and contain secrets, so only the length is printed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes: Vec<u8> = Deserialize::deserialize(deserializer)?;
        Ok(Self(bytes.into()))
    }
}

openraft::declare_raft_types!(
    /// One leader per term (raft dissertation, section 3.4), opaque entries, opaque replies.
    pub TypeConfig:
        D = Payload,
        R = Payload,
        NodeId = RaftId,
        Node = Peer,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, RaftId>,
        AsyncRuntime = openraft::TokioRuntime,
);

pub(crate) type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;
pub(crate) type CommittedLeaderId = openraft::alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type EntryPayload = openraft::EntryPayload<Payload, Membership>;
pub(crate) type Membership = openraft::Membership<RaftId, Peer>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

/// The log id of an entry that the leader of `term` wrote at `index`.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: CommittedLeaderId { term }, index }
}

/// A vote of `term` for `voted_for`. It is `committed` when a quorum has granted it.
pub(crate) fn vote(term: u64, voted_for: RaftId, committed: bool) -> Vote {
    Vote { leader_id: LeaderId { term, voted_for }, committed }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    /// A joint configuration with a learner, as every release since 6d35e3e writes it to the log and sends it.
    const MEMBERSHIP: &[u8] =
        b"\x02\x01\x01\x02\x01\xac\x02\x03\x01\x03a:1\x02n1\x07\x03c:3\x02n3\xac\x02\x03b:2\x02n2";

    fn membership() -> Membership {
        let peer = |address: &str, node: &str| Peer { address: address.into(), node_id: node.into() };
        let nodes = BTreeMap::from([(1, peer("a:1", "n1")), (300, peer("b:2", "n2")), (7, peer("c:3", "n3"))]);
        Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 300])], nodes).unwrap()
    }

    /// These are openraft's own types in postcard, which has no field names: a release of the library that reorders a
    /// field would make stored logs unreadable.
    #[test]
    fn a_membership_has_the_bytes_of_the_first_release() {
        assert_eq!(postcard::to_vec(&membership()).unwrap(), MEMBERSHIP);
        assert_eq!(postcard::from_bytes::<Membership>(MEMBERSHIP).unwrap(), membership());
    }

    #[test]
    fn the_head_of_a_snapshot_has_the_bytes_of_the_first_release() {
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(5, 1000)),
            last_membership: StoredMembership::new(Some(log_id(4, 9)), membership()),
        };
        // The last byte is the empty id that snapshots once had.
        let bytes = [b"\x01\x05\xe8\x07\x01\x04\x09", MEMBERSHIP, b"\x00"].concat();
        assert_eq!(postcard::to_vec(&meta).unwrap(), bytes);
        assert_eq!(postcard::from_bytes::<SnapshotMeta>(&bytes).unwrap(), meta);
    }
}
