//! A stack that the cluster deploys from a git repository.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Timestamp;
use super::document::{Kind, Stored};
use super::repository::Confidential;
use super::stack::rights::{self, Rights};
use crate::command_line::quote;
use crate::digest::Digest;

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
    #[serde(default, skip_serializing_if = "is_default")]
    pub unreachable_since: Option<Timestamp>,
    /// The last deployment that has ended. Its commit is deployed again only on request, or at its `retry_at`.
    pub last: Option<Deployment>,
    /// The deployment in progress. A new leader repeats it, or waits for its release.
    #[serde(default, skip_serializing_if = "is_default")]
    pub current: Option<Deployment>,
    /// The last deployment whose apply was accepted, unless a later one may have changed the stack.
    #[serde(default, skip_serializing_if = "is_default")]
    pub released: Option<Deployment>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub retry: Option<Retry>,
    /// The last status that was sent to the repository.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reported: Option<CommitStatus>,
    /// Why the last attempt to send one has failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub status_problem: Option<String>,
}

/// The kind of server whose API takes the statuses of commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Forge {
    GitHub,
    GitLab,
    Gitea,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CommitStatus {
    pub commit: String,
    pub state: CommitState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommitState {
    Pending,
    Success,
    Failure,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Without user and password.
    pub url: String,
    pub user: String,
    /// A branch or a tag; empty for the repository's default.
    pub branch: String,
    /// Relative to the repository's root; empty for its Compose file.
    pub files: Vec<String>,
    /// Seconds between two looks; 0 for the webhook alone.
    pub interval: u64,
    /// Otherwise it has the rights of a token that is limited to the stack, and the approved ones.
    pub is_admin: bool,
    /// For HTTPS; may be empty.
    pub password: Confidential,
    /// PEM certificates that replace those of the manager's host; may be empty.
    pub certificates: String,
    /// A private key in place of the deploy key; may be empty.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ssh_key: Confidential,
    #[serde(default, skip_serializing_if = "is_default")]
    pub no_build: bool,
    /// The stack is `PROJECT-ENVIRONMENT`; empty for production. Stored since cluster version 17.
    #[serde(default, skip_serializing_if = "is_default")]
    pub environment: String,
    /// Commits get a status there, with `password` as the token.
    #[serde(default, skip_serializing_if = "is_default")]
    pub forge: Option<Forge>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    pub commit: Commit,
    /// Its end, or until then its start.
    pub at: Timestamp,
    /// The failure in full. Like `plan` and `warnings` it may quote the files, and is not for viewers.
    pub failure: Option<String>,
    /// 0.4.0 recorded only `failure`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cause: Option<Cause>,
    /// Counts the deployments of the stack.
    #[serde(default, skip_serializing_if = "is_default")]
    pub number: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub phase: Phase,
    /// `Some` if somebody asked for it, and no new commit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub flags: Option<ApplyFlags>,
    /// The start of the first attempt.
    #[serde(default, skip_serializing_if = "is_default")]
    pub since: Timestamp,
    #[serde(default, skip_serializing_if = "is_default")]
    pub retry_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub plan: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub warnings: Vec<String>,
    /// The number of its release; `None` if nothing had to be changed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub apply: Option<u64>,
    /// The stack's revision after it; `None` unless its apply was accepted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: Option<u64>,
    /// Identifies what the commit makes of the stack: specs, secrets, mounted files and the inputs of builds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub result: Option<Digest>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    Fetching,
    Planning,
    /// From here on its apply may have been stored.
    Building,
    Releasing,
    /// Ended without an apply: it has the result of a release that failed or was replaced.
    Held,
    #[default]
    Ended,
}

/// Why a commit was not deployed. It has names and no values, so viewers may read its text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Cause {
    Fetch,
    Limit,
    /// `places` are `FILE:LINE`.
    Files {
        places: Vec<String>,
    },
    Rights {
        #[serde(default)]
        rights: Rights,
    },
    Losses {
        names: Vec<String>,
    },
    Omissions,
    Refused,
    Images {
        services: Vec<String>,
    },
    Build {
        service: String,
    },
    Release,
    /// No fault of the commit.
    Interrupted,
}

/// A request to deploy the newest commit again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Retry {
    /// The commit that the user saw, and for which alone `flags` hold; empty for any.
    pub commit: String,
    pub flags: ApplyFlags,
}

/// Those of `skep apply`, for one deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct ApplyFlags {
    pub accept_loss: Vec<String>,
    pub send_files: Vec<String>,
    pub keep_data: Vec<String>,
    pub keep_files: Vec<String>,
    pub import: Vec<String>,
    pub force: bool,
    pub prune: bool,
    pub no_prune: bool,
    pub pull: bool,
    /// Builds also images whose inputs are unchanged.
    pub rebuild: bool,
    pub timeout: Option<String>,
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

impl Cause {
    /// The command that deploys the commit again, with what it lacked.
    pub fn command(&self, stack: &str) -> String {
        let mut words = vec![format!("skep stack retry {stack}")];
        if let Self::Rights { rights } = self {
            words.push(rights::flags(rights));
        }
        if let Self::Losses { names } = self {
            words.extend(names.iter().map(|name| format!("--accept-loss {}", quote(name))));
        }
        words.join(" ")
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fetch => f.write_str("it cannot be fetched"),
            Self::Limit => f.write_str("it is too large, or takes too long"),
            Self::Files { places } if places.is_empty() => f.write_str("its files cannot be used"),
            Self::Files { places } => write!(f, "its files have mistakes: {}", places.join(", ")),
            Self::Rights { .. } => f.write_str("it needs rights that no admin has approved"),
            Self::Losses { names } => write!(f, "it would lose {}", names.join(", ")),
            Self::Omissions => f.write_str("a part of it would not be done as its files say"),
            Self::Refused => f.write_str("the cluster refuses its plan"),
            Self::Images { services } => {
                write!(f, "an image or a download for {} is not available", services.join(", "))
            }
            Self::Build { service } => write!(f, "the build of {service} has failed"),
            Self::Release => f.write_str("its release has failed"),
            Self::Interrupted => f.write_str("its deployment was interrupted"),
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
