//! Backups of volumes and of the managers' state: targets, what the managers record and assign, and the API's JSON.

use serde::{Deserialize, Serialize};

use super::document::Kind;
use super::protection::{Capture, Hooks};
use super::repository::{Backup, Bucket, Catalog, Confidential, DamagedBackup, RepositoryKey, Retention};
use super::transfer::{MoveFailure, MoveProgress, TransferPeer};
use super::{Labels, NodeId, Timestamp};
use crate::text::{DecodeError, clip, decode};

/// The repository of the managers' state, below a target.
pub const STATE_REPOSITORY: &str = "cluster";
/// In an endpoint, for servers that want the bucket in the host's name.
pub const BUCKET_IN_HOST: &str = "{bucket}.";
/// A regular verification reads one of so many parts of a repository's data.
pub const VERIFIED_PARTS: u32 = 20;

/// A place for repositories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupTarget {
    pub name: String,
    pub place: Place,
    /// It opens all repositories of the target, and never leaves the managers except to an administrator.
    pub password: Confidential,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    Bucket(Bucket),
    Folder(NodeFolder),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFolder {
    pub node: NodeId,
    /// For messages after the node was removed.
    pub hostname: String,
    pub path: String,
}

/// The backups of the managers' state. Only the leader makes them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StateBackups {
    pub target: String,
    /// In cron's format and UTC; empty for none.
    pub schedule: String,
    pub keep: Retention,
    pub history: BackupHistory,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupHistory {
    /// Scheduled times up to this one have had their run.
    pub decided_at: Timestamp,
    /// When the schedule began; 0 without one.
    pub scheduled_since: Timestamp,
    pub last: Option<SavedBackup>,
    /// Of the latest run.
    pub failure: Option<MoveFailure>,
    /// The end of the latest verification, or of the first backup.
    pub verified_at: Timestamp,
    /// The part that the next regular verification reads.
    pub next_part: u32,
    /// Why the latest verification failed; empty if it did not.
    pub damage: String,
    /// Of a volume's scheduled backups. It is drawn for the first one, and again when the volume has started empty.
    /// Stored since cluster version 13.
    pub lineage: String,
    /// Where a volume's backups go unless a label or a request names a target. Stored since cluster version 13.
    pub target: String,
    /// When a backup or a snapshot last replaced the volume's data; 0 for never. Stored since cluster version 17.
    #[serde(default, skip_serializing_if = "is_never")]
    pub restored_at: Timestamp,
}

/// What the schedule of a volume or a stack asks for at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupTurn {
    /// The schedule is new.
    Begin,
    /// The schedule was removed.
    End,
    /// A backup is due, or its retry.
    Due,
    /// Nothing is due before this time; `None` without a schedule.
    Wait(Option<Timestamp>),
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_never(at: &Timestamp) -> bool {
    at.0 == 0
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SavedBackup {
    pub id: String,
    pub sequence: u64,
    pub target: String,
    pub at: Timestamp,
    /// Bytes of its files, and those that it added to the repository.
    pub size: u64,
    pub added: u64,
    /// Why a dump may be missing or incomplete; empty otherwise.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub warning: String,
}

/// A backup or a verification in progress. Volumes that are saved at the same moment have the same one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupRun {
    /// An epoch. It names the run in reports, and orders the backups of a repository.
    pub sequence: u64,
    pub target: String,
    pub requested: bool,
    /// `None` for a backup.
    pub verification: Option<Verification>,
    pub hooks: Vec<Hooks>,
    /// For volumes on several nodes. This and the following fields are stored since cluster version 16.
    pub moment: Option<Moment>,
    /// Whose recovery point the backups are parts of.
    pub stack: Option<String>,
    /// The parts that are read while they change, after the others were captured.
    pub live: Vec<String>,
}

/// How several nodes capture one moment: none thaws its containers before all have frozen theirs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Moment {
    /// Until each has run its hooks and copied what it can, which it reports as `CaughtUp`.
    Preparing,
    /// Until each has reported `Fenced`.
    Freezing,
    Thawing,
}

/// Checks the structure of all backups, and reads one part of their data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verification {
    pub part: u32,
    pub parts: u32,
}

/// What a node needs to use one repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepositoryAccess {
    pub target: String,
    pub place: Place,
    /// The index of the node of a [`Place::Folder`].
    pub node_index: u16,
    /// Below the target.
    pub path: String,
    pub key: RepositoryKey,
}

/// A [`BackupRun`], as its node gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupOrder {
    pub sequence: u64,
    pub volumes: Vec<OrderedBackup>,
    pub verification: Option<Verification>,
    pub hooks: Vec<Hooks>,
    pub capture: Capture,
    pub moment: Option<Moment>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderedBackup {
    pub name: String,
    pub repository: RepositoryAccess,
    pub keep: Retention,
    /// See [`Backup::lineage`].
    pub lineage: String,
    /// Those for its protection, which a restored volume gets again.
    pub labels: Labels,
    /// The path of the node that is saved; `None` for a volume.
    pub folder: Option<String>,
    /// See [`BackupRun::live`].
    pub is_live: bool,
}

/// A target that this node serves to others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedFolder {
    pub target: String,
    pub path: String,
    pub clients: Vec<FolderClient>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FolderClient {
    pub node: NodeId,
    /// Empty for all.
    pub repository: String,
}

/// The request of `POST /skep/backup-targets`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct NewTarget {
    pub name: String,
    /// `s3://BUCKET/PREFIX` or `node://NODE/PATH`.
    pub url: String,
    pub endpoint: String,
    pub region: String,
    /// In a format of [`Bucket::set_keys`].
    pub keys: Confidential,
    /// The secret that has the keys instead.
    pub secret: String,
    /// PEM.
    pub certificates: String,
    /// The recovery password of repositories that exist; empty for a new one.
    pub password: Confidential,
    /// The name under which the target that has `name` now stays, with its place and password.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub retire_as: String,
}

/// A target as `GET /skep/backup-targets` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TargetSummary {
    pub name: String,
    pub url: String,
    pub endpoint: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TargetPassword {
    pub password: Confidential,
}

/// The request of `POST /skep/volumes/NAME/backups`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct BackupRequest {
    /// Empty for the volume's own.
    pub target: String,
    /// Reads all existing backups instead.
    pub verify: bool,
    /// Ends the run in progress instead.
    pub cancel: bool,
}

/// The request of `POST /skep/cluster/backups`, which also makes a backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct StateBackupRequest {
    pub target: String,
    /// `never` ends the schedule; empty leaves it.
    pub schedule: String,
    /// Like `daily=14`; empty leaves it.
    pub keep: String,
}

/// The backups in a repository, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct BackupList {
    pub target: String,
    /// As restic's `--repo` takes it.
    pub repository: String,
    /// The node on which that is a path; empty for a bucket.
    pub node: String,
    pub backups: Vec<Backup>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<DamagedBackup>,
}

/// The backups of a volume, as `GET /skep/volumes` shows them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BackupStatus {
    pub schedule: String,
    pub last: Option<SavedBackup>,
    /// Why the latest run failed.
    pub error: String,
    /// Why the latest verification failed.
    pub damage: String,
    pub is_running: bool,
    pub progress: Option<MoveProgress>,
}

impl BackupHistory {
    /// Records a decision of its schedule.
    pub fn record(&mut self, turn: BackupTurn, now: Timestamp) {
        match turn {
            BackupTurn::Begin => {
                self.scheduled_since = now;
                self.decided_at = now;
            }
            BackupTurn::End => {
                self.scheduled_since = Timestamp(0);
                self.decided_at = now;
                self.failure = None;
            }
            BackupTurn::Due => self.decided_at = self.decided_at.max(now),
            BackupTurn::Wait(_) => {}
        }
    }

    /// Records the end of a backup. It may have failed after it had saved the data.
    pub fn conclude(&mut self, saved: Option<SavedBackup>, error: Option<&str>, requested: bool, now: Timestamp) {
        if self.last.is_none() && saved.is_some() {
            self.verified_at = now;
        }
        self.last = saved.or(self.last.take());
        let attempts =
            self.failure.as_ref().map_or(0, |failure| failure.attempts).saturating_add(u32::from(!requested));
        self.failure =
            error.map(|error| MoveFailure { reason: clip(error).into(), at: now, to: None, attempts, requested });
    }

    /// A damaged repository is read again the next day, since the target may only have been away.
    pub fn next_verification(&self) -> Option<Timestamp> {
        const DAY: std::time::Duration = std::time::Duration::from_secs(24 * 3600);
        self.last.is_some().then(|| self.verified_at.after(if self.damage.is_empty() { 7 * DAY } else { DAY }))
    }

    /// Earlier releases have only recorded that of the last backup.
    pub fn usual_target(&self) -> Option<&str> {
        Some(&*self.target).filter(|target| !target.is_empty()).or(self.last.as_ref().map(|last| &*last.target))
    }
}

/// The path of the document that a restore of the managers' state adds. While it exists, nothing is written to a target:
/// the cluster may be a drill beside the one that uses them.
pub fn restored_path() -> String {
    Kind::Setting.path("", "restored")
}

/// The repository of a volume, below a target.
pub fn repository_of(volume: &str) -> String {
    format!("volumes/{volume}")
}

impl BackupTarget {
    pub fn summary(&self) -> TargetSummary {
        let (url, endpoint) = match &self.place {
            Place::Bucket(bucket) => (format!("s3://{}", bucket.path("")), bucket.endpoint.clone()),
            Place::Folder(folder) => (format!("node://{}{}", folder.hostname, folder.path), String::new()),
        };
        TargetSummary { name: self.name.clone(), url, endpoint }
    }
}

impl RepositoryAccess {
    /// The node that serves it.
    pub fn peer(&self) -> Option<TransferPeer> {
        match &self.place {
            Place::Bucket(_) => None,
            Place::Folder(folder) => Some(TransferPeer { node: folder.node, index: self.node_index }),
        }
    }

    pub fn list(&self, Catalog { backups, damaged }: Catalog) -> BackupList {
        let (repository, node) = match &self.place {
            Place::Bucket(bucket) if bucket.endpoint.is_empty() => {
                (format!("s3:s3.{}.amazonaws.com/{}", bucket.region, bucket.path(&self.path)), String::new())
            }
            Place::Bucket(bucket) => (
                format!("s3:{}/{}", bucket.endpoint.replace(BUCKET_IN_HOST, ""), bucket.path(&self.path)),
                String::new(),
            ),
            Place::Folder(folder) => (format!("{}/{}", folder.path, self.path), folder.hostname.clone()),
        };
        BackupList { target: self.target.clone(), repository, node, backups, damaged }
    }
}

impl SavedBackup {
    pub fn of(backup: Backup, target: &str) -> Self {
        let Backup { id, sequence, at, size, added, .. } = backup;
        Self { id, sequence, target: target.to_owned(), at, size, added, warning: String::new() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    #[error("a bucket is s3://BUCKET or s3://BUCKET/PREFIX, of letters, digits and _.- only, not {url:?}")]
    Url { url: String },
    #[error("the endpoint is a URL without a user, like https://s3.example.com")]
    Endpoint,
    #[error("the region is a name like eu-central-1, not {region:?}")]
    Region { region: String },
    #[error("the keys need exactly one line {name}=VALUE")]
    Key { name: &'static str },
    #[error("the keys cannot be read: {0}")]
    Encoding(DecodeError),
}

impl Bucket {
    /// Reads `s3://BUCKET/PREFIX`. The keys remain to be set.
    ///
    /// # Errors
    /// What is wrong with the URL, the endpoint or the region.
    pub fn parse(url: &str, endpoint: &str, region: &str) -> Result<Self, BucketError> {
        let is_word = |word: &str| {
            !matches!(word, "" | "." | "..") && word.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
        };
        let path = url.strip_prefix("s3://").map(|path| path.trim_end_matches('/'));
        let path = path
            .filter(|path| path.len() <= 512 && path.split('/').all(is_word))
            .ok_or_else(|| BucketError::Url { url: url.to_owned() })?;
        let host = ["https://", "http://"].iter().find_map(|scheme| endpoint.strip_prefix(scheme));
        let host = host.map(|host| host.trim_prefix(BUCKET_IN_HOST));
        let is_host =
            |host: &str| !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "_.-:[]/".contains(c));
        if !endpoint.is_empty() && !host.is_some_and(is_host) {
            return Err(BucketError::Endpoint);
        }
        if !region.is_empty() && !is_word(region) {
            return Err(BucketError::Region { region: region.to_owned() });
        }
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        Ok(Self {
            name: name.to_owned(),
            prefix: prefix.to_owned(),
            endpoint: endpoint.trim_end_matches('/').to_owned(),
            region: if region.is_empty() { "us-east-1" } else { region }.to_owned(),
            ..Self::default()
        })
    }

    /// Reads lines `AWS_ACCESS_KEY_ID=…` and `AWS_SECRET_ACCESS_KEY=…`, as in a file for the shell or in
    /// `~/.aws/credentials`.
    ///
    /// # Errors
    /// If a key is missing, or occurs twice. The text contains no key.
    pub fn set_keys(&mut self, content: &[u8]) -> Result<(), BucketError> {
        let text = decode(content).map_err(BucketError::Encoding)?;
        let value = |wanted: &'static str| {
            let pairs = text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
            let values = pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(wanted));
            match values.map(|(_, value)| value.trim().trim_matches(['"', '\''])).collect::<Vec<_>>()[..] {
                [one] if !one.is_empty() && one.chars().all(|c| c.is_ascii_graphic()) => Ok(one.to_owned()),
                _ => Err(BucketError::Key { name: wanted }),
            }
        };
        self.access_key = value("AWS_ACCESS_KEY_ID")?;
        self.secret_key = Confidential(value("AWS_SECRET_ACCESS_KEY")?);
        Ok(())
    }

    fn path(&self, below: &str) -> String {
        [&*self.name, &self.prefix, below].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_has_a_plain_name_and_prefix() {
        let bucket = Bucket::parse("s3://shop/prod/skep/", "http://[::1]:9000/", "").unwrap();
        assert_eq!((&*bucket.path("cluster"), &*bucket.endpoint), ("shop/prod/skep/cluster", "http://[::1]:9000"));
        for url in ["shop", "s3://", "s3:///x", "s3://shop/../x", "s3://shop//x", "s3://shop/a b", "https://shop"] {
            assert!(Bucket::parse(url, "", "").is_err(), "{url}");
        }
        for endpoint in ["s3.example.com", "https://", "https://key:secret@s3.example.com", "ftp://x"] {
            assert!(Bucket::parse("s3://shop", endpoint, "").is_err(), "{endpoint}");
        }
    }

    #[test]
    fn keys_are_read_from_files_for_the_shell_and_for_the_aws_client() {
        let read = |text: &str| {
            let mut bucket = Bucket::default();
            bucket.set_keys(text.as_bytes()).map(|()| (bucket.access_key, bucket.secret_key.0))
        };
        for text in [
            "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a/b=",
            "export AWS_ACCESS_KEY_ID='id'\nexport AWS_SECRET_ACCESS_KEY=\"a/b=\"\n",
            "\u{feff}[default]\r\naws_access_key_id = id\r\naws_secret_access_key = a/b=\r\n",
        ] {
            assert_eq!(read(text), Ok(("id".into(), "a/b=".into())), "{text}");
        }
        assert!(read("AWS_ACCESS_KEY_ID=id").is_err());
        assert!(read("[a]\naws_access_key_id=1\naws_secret_access_key=2\n[b]\naws_access_key_id=3").is_err());
    }
}
