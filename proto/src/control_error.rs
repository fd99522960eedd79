//! Why a call to the cluster fails.

use crate::model::NodeId;
use crate::model::document::Unreadable;

/// Why the cluster refuses or fails. Clients show these texts, and match some: those keep Docker's words.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error(
        "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to \
         swarm and try again."
    )]
    NotInSwarm,
    #[error(
        "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this \
         command on a manager node or promote the current node to a manager."
    )]
    NotManager,
    /// This node is a manager, but cannot run as one at present.
    #[error("this node's manager has stopped: {0}. It keeps trying to start; until then use another manager")]
    ManagerStopped(String),
    /// The stored membership cannot be used at present.
    #[error("this node cannot return to its cluster: {0}")]
    CannotResume(String),
    #[error(
        "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one."
    )]
    AlreadyInSwarm,
    #[error(
        "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it."
    )]
    Locked,
    #[error("swarm is not locked")]
    NotLocked,
    #[error("swarm could not be unlocked: invalid key provided")]
    WrongUnlockKey,
    /// There is no leader, or this manager cannot reach it.
    #[error(
        "The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online."
    )]
    NoLeader,
    /// No answer in time; the change may have been committed.
    #[error(
        "the managers did not answer in time; the change may still take effect: check whether it has before you \
         repeat it. `skep doctor` names a full disk or a missing manager"
    )]
    Timeout,
    #[error("{kind} {reference} not found")]
    NotFound {
        /// `node`, `service`, `task`, `network`, `secret`, `config`.
        kind: &'static str,
        /// As the client gave it.
        reference: String,
    },
    /// A prefix matches several objects.
    #[error("{kind} {reference} is ambiguous ({matches} matches found)")]
    Ambiguous {
        /// As in [`Self::NotFound`].
        kind: &'static str,
        /// As the client gave it.
        reference: String,
        matches: usize,
    },
    #[error("{0}")]
    NameConflict(String),
    /// The object changed after the client read it.
    #[error("update out of sequence")]
    OutOfSequence,
    #[error("{0}")]
    InvalidArgument(String),
    #[error("{0}")]
    FailedPrecondition(String),
    /// An object cannot be removed while something uses it.
    #[error("{text}")]
    InUse {
        /// As in [`Self::NotFound`], or `volume`.
        kind: &'static str,
        text: String,
    },
    /// Not implemented yet.
    #[error("{0} is not supported by skep yet")]
    Unsupported(String),
    /// The managers refused this node.
    #[error("{0}")]
    JoinRefused(String),
    #[error("node {node} cannot be reached: {reason}")]
    NodeUnreachable { node: NodeId, reason: String },
    /// An internal failure; the log has the chain of causes.
    #[error("{context}")]
    Internal {
        /// What failed.
        context: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl ControlError {
    pub fn invalid_argument(why: impl ToString) -> Self {
        Self::InvalidArgument(why.to_string())
    }

    pub fn failed_precondition(why: impl ToString) -> Self {
        Self::FailedPrecondition(why.to_string())
    }
}

impl From<Unreadable> for ControlError {
    fn from(error: Unreadable) -> Self {
        Self::FailedPrecondition(error.to_string())
    }
}
