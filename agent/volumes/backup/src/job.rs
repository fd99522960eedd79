//! What a caller can ask for, and the function that does it.

use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use skep_proto::model::backup::STATE_REPOSITORY;
use skep_proto::model::repository::{Backup, Bucket, Catalog, Removal, RepositoryKey, Retention};
use skep_proto::model::{Labels, Timestamp};

use crate::backups::Snapshots;
use crate::error::FirstError;
use crate::format::Id;
use crate::lock::{self, Purpose};
use crate::session::Session;
use crate::store::{Kind, Name, Patience};
use crate::{Error, Progress, check, forget, restore, save};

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
    /// If the repository has a backup with this number, that one is read back and returned.
    pub sequence: u64,
    pub at: Timestamp,
    pub host: String,
    pub labels: Labels,
    /// See [`Backup::lineage`].
    pub lineage: String,
    /// Applies to the lineage, once the new backup has been read back.
    pub keep: Retention,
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
    /// Creates the repository if it is missing. It succeeds only if the backup can be read back at the end.
    Save(Save),
    /// Creates `into` as a durable copy of the folder that was saved, without the dump. `backup` is a full id.
    Restore { backup: String, into: PathBuf },
    /// `latest` is the id of a backup that is looked for even if the store does not list it, or empty.
    List { latest: String },
    /// Checks the structure of all backups, and reads one of `parts` parts of the packs. `part` starts at 0.
    Verify { part: u32, parts: u32 },
    /// Removes the backups of a lineage that the retention does not keep. Their data is deleted by a run at least a day
    /// later.
    Forget { keep: Retention, lineage: String },
    /// The same for one backup, by its full id. It may be damaged.
    Remove(Removal),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    Saved(Backup),
    /// The backup is intact, but old ones were not removed.
    SavedOnly(Backup, Error),
    Restored(Backup),
    /// Empty if the repository does not exist.
    Listed(Catalog),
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
    let patience = match job {
        Job::Probe => Patience::PROBE,
        Job::Restore { .. } => Patience::RESTORE,
        Job::Save(_) | Job::List { .. } | Job::Verify { .. } | Job::Forget { .. } | Job::Remove(_) => Patience::JOB,
    };
    let session = Session::open(repository, patience, failure)?;
    run_in(&session, job, progress)
}

pub(crate) fn run_in(session: &Session, job: &Job, progress: &Progress) -> Result<Outcome, Error> {
    match job {
        Job::Probe => probe(session).map(|()| Outcome::Done),
        Job::List { .. } if !session.exists => Ok(Outcome::Listed(Catalog::default())),
        Job::Forget { .. } if !session.exists => Ok(Outcome::Done),
        Job::Restore { .. } | Job::Verify { .. } | Job::Remove(_) if !session.exists => {
            Err(Error::NoRepository { repository: session.shown() })
        }
        // Its existence shows that the target is the one that was added.
        Job::Save(_) if !session.exists && session.repository.path == STATE_REPOSITORY => Err(Error::Emptied),
        Job::Save(request) => save::run(session, request, progress),
        Job::Restore { backup, into } => {
            lock::hold(session, Purpose::Restore, |_| restore::restore(session, backup, into, progress))
                .map(Outcome::Restored)
        }
        Job::List { latest } => {
            session.seen().expect_snapshots(Id::parse(latest));
            let mut snapshots = Snapshots::load(session)?;
            // A restore takes the last one, so one listing must not decide that.
            snapshots.update(session)?;
            Ok(Outcome::Listed(snapshots.catalog()))
        }
        Job::Verify { part, parts } => {
            lock::hold(session, Purpose::Verify, |_| check::verify(session, *part, *parts, progress))
                .map(|()| Outcome::Done)
        }
        Job::Forget { keep, lineage } => forget::forget(session, keep, lineage, None).map(|()| Outcome::Done),
        Job::Remove(removal) => forget::remove(session, removal).map(|()| Outcome::Done),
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
