//! Repositories of backups: where one is, what opens it, and what it contains.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Labels, Timestamp};
use crate::quantity::bytes;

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

/// A backup whose own file cannot be read, so that its time is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DamagedBackup {
    pub id: String,
    /// The sequence of the first backup that is known to be newer.
    pub before: Option<u64>,
}

/// The backups of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Catalog {
    /// Ascending by sequence, then by time.
    pub backups: Vec<Backup>,
    pub damaged: Vec<DamagedBackup>,
}

/// An order to remove one backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Removal {
    pub id: String,
    /// The id of the last backup that the managers know of, or empty. It counts even if the target does not list it.
    pub latest: String,
}

/// Why the latest backup is not restored unless the user names it with `option`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LatestError {
    #[error(
        "backup {damaged:.8} is damaged, and may be newer than backup {id:.8}: to restore that one, name it with \
         {option} {id:.8}"
    )]
    MaybeOutdated { damaged: String, id: String, option: String },
    #[error("backup {damaged:.8} is damaged, and no other can take its place")]
    OnlyDamaged { damaged: String },
    #[error(
        "the volume may have started empty between backup {earlier:.8} ({}) and the latest, {latest:.8} ({}): choose \
         one with {option} ID",
        bytes(*.earlier_size),
        bytes(*.latest_size)
    )]
    MaybeEmptied { earlier: String, earlier_size: u64, latest: String, latest_size: u64, option: String },
}

/// Refuses to take `chosen` for the latest backup, or to say that there is none, while a damaged one may be newer.
///
/// # Errors
/// [`LatestError`].
pub fn check_latest(chosen: Option<&Backup>, damaged: &[DamagedBackup], option: &str) -> Result<(), LatestError> {
    let is_older =
        |other: &DamagedBackup| other.before.zip(chosen).is_some_and(|(before, chosen)| before <= chosen.sequence);
    let Some(damaged) = damaged.iter().find(|other| !is_older(other)) else { return Ok(()) };
    Err(match chosen {
        Some(Backup { id, .. }) => {
            LatestError::MaybeOutdated { damaged: damaged.id.clone(), id: id.clone(), option: option.to_owned() }
        }
        None => LatestError::OnlyDamaged { damaged: damaged.id.clone() },
    })
}

/// Which backup a user wants to restore. Without an id, it is the latest one.
#[derive(Debug, Clone, Copy, Default)]
pub struct BackupChoice<'a> {
    /// The beginning of its id.
    pub id: Option<&'a str>,
    /// It must not be later than this second.
    pub at: Option<Timestamp>,
}

#[derive(Debug, thiserror::Error)]
pub enum BackupChoiceError {
    #[error("several backups have such an id: give more characters of the id")]
    Ambiguous,
    #[error("backup {0} is damaged: choose another")]
    Damaged(String),
    #[error("{}", crate::text::printable(&.0.to_string()))]
    Latest(LatestError),
}

impl BackupChoice<'_> {
    /// `option` is the flag with which the user can name another backup.
    ///
    /// # Errors
    /// For an ambiguous id, and for a damaged backup. That is never passed over unless an id names another one.
    pub fn among<'a>(
        self,
        backups: &'a [Backup],
        damaged: &[DamagedBackup],
        option: &str,
    ) -> Result<Option<&'a Backup>, BackupChoiceError> {
        let has_id = |whole: &str| self.id.is_none_or(|id| is_backup_id(id) && whole.starts_with(id));
        let is_in_time = |backup: &Backup| self.at.is_none_or(|at| backup.at.0 / 1000 <= at.0 / 1000);
        let mut fitting = backups.iter().rev().filter(|backup| has_id(&backup.id) && is_in_time(backup));
        let chosen = fitting.next();
        let Some(id) = self.id else {
            check_latest(chosen, damaged, option).map_err(BackupChoiceError::Latest)?;
            return Ok(chosen);
        };
        if fitting.next().is_some() {
            return Err(BackupChoiceError::Ambiguous);
        }
        if damaged.iter().any(|other| has_id(&other.id)) {
            return Err(BackupChoiceError::Damaged(id.to_owned()));
        }
        Ok(chosen)
    }
}

/// Whether the text can be the beginning of a backup's id.
pub fn is_backup_id(text: &str) -> bool {
    text.len() >= 4 && text.chars().all(|c| c.is_ascii_hexdigit())
}

/// The last backup from before the lineage of `chosen` began, if it is larger: the volume may have started empty
/// in between.
pub fn larger_before<'a>(all: &'a [Backup], chosen: &Backup) -> Option<&'a Backup> {
    let mut earlier = all.iter().rev().skip_while(|other| other.id != chosen.id).skip(1);
    earlier
        .find(|other| other.lineage != chosen.lineage || other.lineage.is_empty())
        .filter(|other| other.size > chosen.size)
}

/// Refuses to take the latest backup unasked if it seems to be of a volume that has started empty.
///
/// # Errors
/// [`LatestError`].
pub fn check_not_emptied(all: &[Backup], option: &str) -> Result<(), LatestError> {
    let Some(latest) = all.last() else { return Ok(()) };
    let Some(earlier) = larger_before(all, latest) else { return Ok(()) };
    // A backup by hand has no lineage, so it may be of the same volume, which has only shrunk.
    let margin = if earlier.lineage.is_empty() || latest.lineage.is_empty() { latest.size } else { latest.size / 10 };
    if earlier.size - latest.size <= margin {
        return Ok(());
    }
    Err(LatestError::MaybeEmptied {
        earlier: earlier.id.clone(),
        earlier_size: earlier.size,
        latest: latest.id.clone(),
        latest_size: latest.size,
        option: option.to_owned(),
    })
}

impl fmt::Debug for Confidential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Confidential")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backup_of_an_empty_successor_is_not_taken_unasked() {
        let backup = |id: &str, lineage: &str, size| Backup {
            id: id.into(),
            lineage: lineage.into(),
            size,
            ..Backup::default()
        };
        for (lineage, size, is_taken) in
            [("old", 1, true), ("new", 95, true), ("new", 60, false), ("", 60, true), ("", 1, false)]
        {
            let all = [backup("aa", "old", 100), backup("bb", lineage, size)];
            assert_eq!(check_not_emptied(&all, "--from").is_ok(), is_taken, "{lineage} {size}");
        }
    }
}
