//! The backup target of all machines. It accepts every key.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_backend::repositories;
use skep_backend::repositories::Repositories;
use skep_proto::model::backup::{OrderedBackup, RepositoryAccess, SavedBackup, repository_of};
use skep_proto::model::protection::retention::expired;
use skep_proto::model::recovery::Origin;
use skep_proto::model::repository::{Backup, Catalog, Removal, Retention};

use super::volumes::{Content, work};

/// By repository, ascending. A process runs one seed.
static BUCKET: Mutex<BTreeMap<String, Vec<Stored>>> = Mutex::new(BTreeMap::new());
/// The backups that have expired since the last look.
static EXPIRED: Mutex<Vec<Expired>> = Mutex::new(Vec::new());

pub struct Bucket;

pub struct Expired {
    pub volume: String,
    /// The sequence of the backup.
    pub removed: u64,
    /// The sequence of the run that has removed it.
    pub by: u64,
}

#[derive(Clone)]
pub struct Stored {
    pub backup: Backup,
    pub data: Data,
}

#[derive(Clone)]
pub enum Data {
    Volume { content: Content, frozen: RangeInclusive<Duration> },
    Bytes(Arc<[u8]>),
}

pub fn all(repository: &str) -> Vec<Stored> {
    BUCKET.lock().get(repository).cloned().unwrap_or_default()
}

fn backups(repository: &str) -> Vec<Backup> {
    all(repository).into_iter().map(|one| one.backup).collect()
}

/// As in a real repository, the first backup of a sequence stays.
fn add(repository: &str, backup: Backup, data: Data) -> Backup {
    let mut bucket = BUCKET.lock();
    let backup = Backup { id: format!("{}.{}", backup.sequence, repository.replace('/', ".")), ..backup };
    let all = bucket.entry(repository.to_owned()).or_default();
    let at = all.binary_search_by_key(&backup.sequence, |one| one.backup.sequence).unwrap_or_else(|at| {
        all.insert(at, Stored { backup, data });
        at
    });
    all[at].backup.clone()
}

fn remove(repository: &str, id: &str) {
    BUCKET.lock().entry(repository.to_owned()).or_default().retain(|one| one.backup.id != id);
}

/// Adds a backup, and applies the product's retention.
pub fn save_volume(
    volume: &OrderedBackup,
    sequence: u64,
    content: Content,
    frozen: RangeInclusive<Duration>,
) -> SavedBackup {
    let RepositoryAccess { path, target, .. } = &volume.repository;
    let saved = add(
        path,
        Backup { sequence, lineage: volume.lineage.clone(), ..Backup::default() },
        Data::Volume { content, frozen },
    );
    for old in expired(&volume.keep, &volume.lineage, &backups(path)) {
        remove(path, &old.id);
        EXPIRED.lock().push(Expired { volume: volume.name.clone(), removed: old.sequence, by: sequence });
    }
    SavedBackup::of(saved, target)
}

pub fn content(origin: &Origin) -> Option<Content> {
    match all(&repository_of(&origin.volume))
        .into_iter()
        .rfind(|one| origin.name.is_empty() || one.backup.id == origin.name)?
        .data
    {
        Data::Volume { content, .. } => Some(content),
        Data::Bytes(_) => None,
    }
}

pub fn take_expired() -> Vec<Expired> {
    std::mem::take(&mut EXPIRED.lock())
}

/// Of the backups that a volume has.
pub fn sequences(volume: &str) -> Vec<u64> {
    backups(&repository_of(volume)).iter().map(|backup| backup.sequence).collect()
}

#[async_trait]
impl Repositories for Bucket {
    async fn probe(&self, _: &RepositoryAccess) -> Result<(), String> {
        Ok(())
    }

    async fn list(&self, repository: &RepositoryAccess, _: &str) -> Result<Catalog, String> {
        work(300).await;
        Ok(Catalog { backups: backups(&repository.path), damaged: Vec::new() })
    }

    /// The answer is sometimes lost.
    async fn store(
        &self,
        repository: &RepositoryAccess,
        content: repositories::Content,
        backup: Backup,
        _: Retention,
    ) -> Result<(Backup, Result<(), String>), String> {
        let repositories::Content::Secret(bytes) = content else { return Err("images are not simulated".into()) };
        work(500).await;
        let saved = add(&repository.path, backup, Data::Bytes(bytes.into()));
        work(500).await;
        if rand::random_ratio(7, 8) { Ok((saved, Ok(()))) } else { Err("the target is away".into()) }
    }

    async fn read(&self, repository: &RepositoryAccess, id: &str) -> Result<Vec<u8>, String> {
        match all(&repository.path).into_iter().find(|one| one.backup.id == id).map(|one| one.data) {
            Some(Data::Bytes(bytes)) => Ok(bytes.to_vec()),
            Some(Data::Volume { .. }) | None => Err("no backup".into()),
        }
    }

    async fn fetch(&self, _: &RepositoryAccess, _: &str, _: PathBuf) -> Result<(), String> {
        Err("images are not simulated".into())
    }

    async fn remove(&self, repository: &RepositoryAccess, removal: Removal) -> Result<(), String> {
        work(1000).await;
        remove(&repository.path, &removal.id);
        Ok(())
    }

    async fn verify(&self, _: &RepositoryAccess) -> Result<(), String> {
        Ok(())
    }
}
