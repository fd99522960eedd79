//! Repositories of backups: where one is, what opens it, and what it contains.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Labels, Timestamp};

/// Text that `Debug` does not show.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Confidential(pub String);

/// A folder in a bucket of S3, or of a server with its API.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Bucket {
    pub name: String,
    /// Without a slash at either end; may be empty.
    pub prefix: String,
    /// A URL; empty for Amazon's.
    pub endpoint: String,
    pub region: String,
    pub access_key: String,
    pub secret_key: Confidential,
    /// PEM certificates that are trusted for the endpoint, in addition to those of the host; may be empty.
    pub certificates: String,
}

/// What opens one repository, and no other of its target.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RepositoryKey {
    /// restic's master key, as JSON.
    pub master: Confidential,
    /// restic's key file: the master key, encrypted with the target's recovery password.
    pub file: String,
}

/// Which backups are kept: the `last` ones, and the newest of so many hours, days and so on that have one, in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Retention {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

/// A backup in a repository, as `GET /skep/volumes/NAME/backups` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Backup {
    /// Of restic's snapshot, in hexadecimal.
    pub id: String,
    /// Orders the backups of a repository, whatever the nodes' clocks showed.
    pub sequence: u64,
    /// The moment whose data it has.
    pub at: Timestamp,
    pub files: u64,
    /// Bytes of the files.
    pub size: u64,
    /// Bytes that it added to the repository.
    pub added: u64,
    /// Of the volume.
    pub labels: Labels,
    /// The same for the scheduled backups of one volume or cluster, and only those expire each other. Empty for a backup
    /// that somebody has asked for, and for one of an earlier release.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub lineage: String,
}

impl fmt::Debug for Confidential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Confidential")
    }
}
