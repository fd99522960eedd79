//! Backups, standbys and restores: what managers do for clients, and what they need from their daemon for it.

use async_trait::async_trait;
use skep_proto::model::backup::{
    BackupList, BackupRequest, NewTarget, RepositoryAccess, SavedBackup, StateBackupRequest,
};
use skep_proto::model::protection::Capture;
use skep_proto::model::recovery::RecoveryRequest;
use skep_proto::model::repository::{Backup, Catalog, Confidential, Removal, Retention};
use skep_proto::model::{Labels, NodeId};

use crate::ControlError;

/// A part of [`crate::ControlPlane`]. Without the name of a target, a call means the usual or the only one.
#[async_trait]
pub trait Protect: Send + Sync {
    /// Adds a target after writing to it, or changes its keys. Returns its recovery password.
    async fn add_target(&self, new: NewTarget) -> Result<Confidential, ControlError>;
    /// Its repositories stay. Without `force` it is refused while a schedule uses the target.
    async fn remove_target(&self, name: &str, force: bool) -> Result<(), ControlError>;
    /// Saves the managers' state now, and sets the schedule for that.
    async fn back_up_state(&self, request: StateBackupRequest) -> Result<SavedBackup, ControlError>;
    /// Lets a cluster that was restored from a backup write to its targets.
    async fn resume_backups(&self) -> Result<(), ControlError>;
    /// Those of a volume, which need not exist any longer; without one, those of the managers' state.
    async fn backups(&self, volume: Option<&str>, target: &str) -> Result<BackupList, ControlError>;
    /// Removes one of those, by its whole id.
    async fn remove_backup(&self, volume: Option<&str>, target: &str, id: &str) -> Result<(), ControlError>;

    /// Sets labels for the protection of a volume. An empty value removes one.
    async fn set_volume(&self, name: &str, settings: Labels) -> Result<(), ControlError>;
    /// Begins or cancels a backup or a verification. The volume's node carries it out.
    async fn back_up_volume(&self, name: &str, request: BackupRequest) -> Result<(), ControlError>;
    /// Begins or cancels a failover or a restore. The leader carries it out.
    async fn recover_volume(&self, name: &str, request: RecoveryRequest) -> Result<(), ControlError>;
    /// Where a volume is, and what a snapshot of it must include. `node` may be empty.
    async fn locate_volume(&self, name: &str, node: &str) -> Result<LocatedVolumes, ControlError>;
}

/// Volumes that tasks use together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedVolumes {
    pub node: NodeId,
    pub volumes: Vec<String>,
    pub capture: Capture,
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
    async fn save_state(
        &self,
        repository: &RepositoryAccess,
        state: Vec<u8>,
        sequence: u64,
        lineage: &str,
        keep: Retention,
    ) -> Result<(Backup, Result<(), String>), String>;
    async fn remove(&self, repository: &RepositoryAccess, removal: Removal) -> Result<(), String>;
    /// Reads all backups.
    async fn verify(&self, repository: &RepositoryAccess) -> Result<(), String>;
}
