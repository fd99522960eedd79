//! The repositories of backups, as a manager reaches them through its own node.

use std::path::PathBuf;

use async_trait::async_trait;
use skep_proto::model::backup::RepositoryAccess;
use skep_proto::model::repository::{Backup, Catalog, Removal, Retention};

/// What a manager saves itself.
pub enum Content {
    /// It never touches the disk.
    Secret(Vec<u8>),
    Folder(PathBuf),
}

/// A manager's own access to repositories. The errors are texts for the user.
#[async_trait]
pub trait Repositories: Send + Sync + 'static {
    /// Writes, reads and deletes an object, and checks the key; a missing repository is created with it.
    async fn probe(&self, repository: &RepositoryAccess) -> Result<(), String>;
    /// `latest` is as in [`Removal`].
    async fn list(&self, repository: &RepositoryAccess, latest: &str) -> Result<Catalog, String>;
    /// Makes a backup, removes those of its [lineage](Backup::lineage) that are not to be kept, and reads it back. The
    /// inner result is that of the removal.
    /// `backup` has its sequence, time, lineage and labels.
    async fn store(
        &self,
        repository: &RepositoryAccess,
        content: Content,
        backup: Backup,
        keep: Retention,
    ) -> Result<(Backup, Result<(), String>), String>;
    /// Returns a [`Content::Secret`].
    async fn read(&self, repository: &RepositoryAccess, id: &str) -> Result<Vec<u8>, String>;
    /// Creates `into` from a [`Content::Folder`].
    async fn fetch(&self, repository: &RepositoryAccess, id: &str, into: PathBuf) -> Result<(), String>;
    async fn remove(&self, repository: &RepositoryAccess, removal: Removal) -> Result<(), String>;
    /// Reads all backups.
    async fn verify(&self, repository: &RepositoryAccess) -> Result<(), String>;
}
