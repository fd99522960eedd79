//! What a caller can ask for, and the function that does it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_proto::model::backup::STATE_REPOSITORY;
use skep_proto::model::repository::{Backup, Bucket, RepositoryKey, Retention};
use skep_proto::model::{Labels, Timestamp};

use crate::error::FirstError;
use crate::format::Id;
use crate::session::Session;
use crate::store::{Kind, Name};
use crate::{Error, Progress, forget, restore, save, verify};

/// How long a small request may take. A person waits for a probe; other jobs should outlast a server's restart.
const PROBE_TIMEOUT: Duration = Duration::from_secs(12);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Storage {
    S3(Bucket),
    /// It is created by the first write.
    Folder(PathBuf),
    /// A Unix socket that leads to [`serve`](crate::serve). A job connects once.
    Socket(PathBuf),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    pub storage: Storage,
    /// Below the prefix or folder, like `volumes/shop_db` or `cluster`.
    pub path: String,
    pub key: RepositoryKey,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Save {
    /// Stored as `/data/_data`, with its own owner, mode and attributes.
    pub folder: PathBuf,
    /// If the repository has a backup with this number, that one is returned and nothing is read.
    pub sequence: u64,
    pub at: Timestamp,
    pub host: String,
    pub labels: Labels,
    /// See [`Backup::lineage`].
    pub lineage: String,
    pub stability: Stability,
    /// A file that is stored as `/data/dump`.
    pub dump: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stability {
    /// Nothing may write: a change that is seen before the backup exists fails it with [`Error::Changed`].
    Fixed,
    /// Files may change or vanish while they are read.
    Live,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Job {
    /// Writes, reads, deletes and lists, and checks that the key opens the repository. One that is missing is
    /// created, so that the place is never used with a second password.
    Probe,
    /// Creates the repository if it is missing.
    Save(Save),
    /// Creates `into` as a durable copy of the folder that was saved, without the dump. `backup` is a full id.
    Restore {
        backup: String,
        into: PathBuf,
    },
    List,
    /// Checks the structure of all backups, and reads one of `parts` parts of the packs. `part` starts at 0.
    Verify {
        part: u32,
        parts: u32,
    },
    /// Removes the backups of a lineage that the retention does not keep. Their data is deleted by a run at least a day
    /// later.
    Forget {
        keep: Retention,
        lineage: String,
    },
    /// The same for one backup, by its full id. It may be damaged.
    Remove(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    Saved(Backup),
    Restored(Backup),
    /// Ascending by sequence, then by time. Empty if the repository does not exist.
    Listed(Vec<Backup>),
}

/// Does the job in this process. It blocks, so it must not be called from an asynchronous task.
pub fn run(repository: &Repository, job: &Job, progress: &Progress) -> Result<Outcome, Error> {
    run_watched(repository, job, progress, Arc::default())
}

/// Sets `failure` as soon as the job cannot succeed, which may be long before all its threads have ended.
pub(crate) fn run_watched(
    repository: &Repository,
    job: &Job,
    progress: &Progress,
    failure: Arc<FirstError>,
) -> Result<Outcome, Error> {
    let session = Session::open(repository, if *job == Job::Probe { PROBE_TIMEOUT } else { REQUEST_TIMEOUT }, failure)?;
    match job {
        Job::Probe => probe(&session).map(|()| Outcome::Done),
        Job::List | Job::Forget { .. } if !session.exists => {
            Ok(if *job == Job::List { Outcome::Listed(Vec::new()) } else { Outcome::Done })
        }
        Job::Restore { .. } | Job::Verify { .. } | Job::Remove(_) if !session.exists => {
            Err(Error::NoRepository { repository: session.shown() })
        }
        // Its existence shows that the target is the one that was added.
        Job::Save(_) if !session.exists && repository.path == STATE_REPOSITORY => Err(Error::Emptied),
        Job::Save(request) => save::save(&session, request, progress).map(Outcome::Saved),
        Job::Restore { backup, into } => restore::restore(&session, backup, into, progress).map(Outcome::Restored),
        Job::List => Ok(Outcome::Listed(session.backups()?.into_iter().map(|(backup, _)| backup).collect())),
        Job::Verify { part, parts } => verify::verify(&session, *part, *parts, progress).map(|()| Outcome::Done),
        Job::Forget { keep, lineage } => forget::forget(&session, keep, lineage).map(|()| Outcome::Done),
        Job::Remove(id) => forget::remove(&session, id).map(|()| Outcome::Done),
    }
}

fn probe(session: &Session) -> Result<(), Error> {
    let id = Id(rand::random());
    let name = Name::probe(id);
    session.store.put(name, id.0.to_vec().into())?;
    let read = session.store.get(name, None);
    let removed = session.store.remove(name);
    if read?.as_deref() != Some(&id.0[..]) {
        return Err(Error::Refused { reason: "it did not return the test object that it had accepted".into() });
    }
    // Keys that cannot delete are a defence against ransomware. Only retention fails with them.
    removed.or_else(|error| if matches!(error, Error::Denied { .. }) { Ok(()) } else { Err(error) })?;
    session.create()?;
    if session.store.list(Kind::Key)?.is_empty() {
        let reason =
            "it does not list what it has stored; give an endpoint without the bucket, or with {bucket} for it";
        return Err(Error::Refused { reason: reason.into() });
    }
    Ok(())
}
