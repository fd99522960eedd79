//! A stack that the cluster deploys from a git repository.

use serde::{Deserialize, Serialize};

use super::Timestamp;
use super::document::{Kind, Stored};
use super::repository::Confidential;

/// The name of the document in its stack's namespace.
pub const NAME: &str = "source";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follow {
    pub source: Source,
    /// The seed of the Ed25519 key for SSH, in hexadecimal digits.
    pub deploy_key: Confidential,
    /// The keys of the SSH server. While there is none, the first one that it shows is recorded.
    pub known_hosts: String,
    /// Signs the requests of the webhook.
    pub hook_secret: Confidential,
    /// Counts the requests to look at the repository now.
    pub requests: u64,
    /// The value of `requests` before the last look that has ended.
    pub served: u64,
    /// Why that look found no commit.
    pub unreachable: Option<String>,
    /// No commit is deployed twice in a row, so a failure is not repeated and a rollback holds.
    pub last: Option<Deployment>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Without user and password.
    pub url: String,
    pub user: String,
    /// Empty for the repository's default.
    pub branch: String,
    /// Relative to the repository's root; empty for its Compose file.
    pub files: Vec<String>,
    /// Seconds between two looks; 0 for the webhook alone.
    pub interval: u64,
    /// Otherwise it has the rights of a token that is limited to the stack.
    pub is_admin: bool,
    /// For HTTPS; may be empty.
    pub password: Confidential,
    /// PEM certificates that replace those of the manager's host; may be empty.
    pub certificates: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    pub commit: Commit,
    /// Its end.
    pub at: Timestamp,
    pub failure: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub id: String,
    /// Empty, like `subject`, for a commit that could not be fetched.
    pub author: String,
    pub subject: String,
}

impl Stored for Follow {
    const KIND: Kind = Kind::Follow;
}

impl Follow {
    pub fn path(stack: &str) -> String {
        Self::KIND.path(stack, NAME)
    }
}

impl Commit {
    pub fn short_id(&self) -> &str {
        self.id.get(..7).unwrap_or(&self.id)
    }
}
