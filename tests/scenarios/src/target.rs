//! The backup target of a scenario. It keeps its repositories in memory, and accepts every key.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use skep_backend::repositories::{Content, Repositories};
use skep_proto::model::backup::RepositoryAccess;
use skep_proto::model::protection::retention::expired;
use skep_proto::model::repository::{Backup, Catalog, Removal, Retention};
use skep_proto::model::stack::points::REPOSITORY;

const NO_IMAGES: &str = "a scenario has no files of images";

#[derive(Default)]
pub struct MemoryTarget {
    /// By their paths.
    repositories: Mutex<BTreeMap<String, Repository>>,
    pub is_away: AtomicBool,
}

#[derive(Default)]
struct Repository {
    /// Oldest first.
    backups: Vec<Backup>,
    /// Of all backups that it has ever had, by id.
    contents: BTreeMap<String, Vec<u8>>,
}

impl MemoryTarget {
    /// Recovery points get the ids `point-1`, `point-2` and so on.
    pub fn add(
        &self,
        access: &RepositoryAccess,
        backup: Backup,
        content: Vec<u8>,
        keep: &Retention,
    ) -> Result<Backup, String> {
        let mut all = self.reach()?;
        let repository = all.entry(access.path.clone()).or_default();
        let kind = if access.path == REPOSITORY { "point".to_owned() } else { access.path.replace('/', ".") };
        let backup = Backup { id: format!("{kind}-{}", repository.contents.len() + 1), ..backup };
        repository.contents.insert(backup.id.clone(), content);
        repository.backups.push(backup.clone());
        let old: Vec<_> = expired(keep, &backup.lineage, &repository.backups).into_iter().cloned().collect();
        repository.backups.retain(|one| !old.contains(one));
        Ok(backup)
    }

    pub fn content(&self, access: &RepositoryAccess, id: &str) -> Result<Vec<u8>, String> {
        let all = self.reach()?;
        let repository = all.get(&access.path).filter(|own| own.backups.iter().any(|backup| backup.id == id));
        Ok(repository.ok_or_else(|| format!("the target has no backup {id}"))?.contents[id].clone())
    }

    /// The number of backups in each repository.
    pub fn counts(&self) -> BTreeMap<String, usize> {
        self.repositories.lock().iter().map(|(path, repository)| (path.clone(), repository.backups.len())).collect()
    }

    fn reach(&self) -> Result<MutexGuard<'_, BTreeMap<String, Repository>>, String> {
        if self.is_away.load(Ordering::Relaxed) {
            return Err("the target does not answer".into());
        }
        Ok(self.repositories.lock())
    }
}

#[async_trait]
impl Repositories for MemoryTarget {
    async fn probe(&self, _: &RepositoryAccess) -> Result<(), String> {
        self.reach().map(drop)
    }

    async fn list(&self, access: &RepositoryAccess, _: &str) -> Result<Catalog, String> {
        let backups = self.reach()?.get(&access.path).map(|own| own.backups.clone()).unwrap_or_default();
        Ok(Catalog { backups, damaged: Vec::new() })
    }

    async fn store(
        &self,
        access: &RepositoryAccess,
        content: Content,
        backup: Backup,
        keep: Retention,
    ) -> Result<(Backup, Result<(), String>), String> {
        let Content::Secret(bytes) = content else { return Err(NO_IMAGES.into()) };
        Ok((self.add(access, backup, bytes, &keep)?, Ok(())))
    }

    async fn read(&self, access: &RepositoryAccess, id: &str) -> Result<Vec<u8>, String> {
        self.content(access, id)
    }

    async fn fetch(&self, _: &RepositoryAccess, _: &str, _: PathBuf) -> Result<(), String> {
        Err(NO_IMAGES.into())
    }

    async fn remove(&self, access: &RepositoryAccess, removal: Removal) -> Result<(), String> {
        self.reach()?.entry(access.path.clone()).or_default().backups.retain(|backup| backup.id != removal.id);
        Ok(())
    }

    async fn verify(&self, _: &RepositoryAccess) -> Result<(), String> {
        self.reach().map(drop)
    }
}
