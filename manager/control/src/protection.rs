//! Backups, standbys and restores: what managers do for clients.

use async_trait::async_trait;
use skep_backend::repositories::Repositories;
use skep_core::volumes::parts::{LocatedVolumes, PartRestore, PointRun};
use skep_proto::ControlError;
use skep_proto::model::backup::{
    BackupHistory, BackupList, BackupRequest, BackupTurn, NewTarget, RepositoryAccess, SavedBackup, StateBackupRequest,
};
use skep_proto::model::protection::Protection;
use skep_proto::model::recovery::RecoveryRequest;
use skep_proto::model::repository::Confidential;
use skep_proto::model::schedule::ScheduleError;
use skep_proto::model::{Labels, SecretSpec, Timestamp};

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
    fn points(&self) -> &dyn PointWork;
}

/// What the leader needs to make and to restore [recovery points](skep_proto::model::stack::points).
#[async_trait]
pub trait PointWork: Send + Sync {
    /// The term in which this manager leads.
    fn term_led(&self) -> Option<u64>;
    fn repositories(&self) -> &dyn Repositories;
    fn access(&self, target: &str, repository: &str) -> Result<RepositoryAccess, ControlError>;
    /// What a schedule asks for now, by the rule that volumes follow too. Pure.
    fn turn(
        &self,
        history: &BackupHistory,
        protection: &Protection,
        now: Timestamp,
    ) -> Result<BackupTurn, ScheduleError>;
    /// With its content.
    fn secret(&self, name: &str) -> Option<SecretSpec>;
    /// Has the nodes save the parts, and returns the sequence of their backups. The records get the results.
    async fn save_parts(&self, run: &PointRun) -> Result<u64, ControlError>;
    /// Has a node fetch a part beside its present data. Can be repeated.
    async fn fetch_part(&self, part: &PartRestore) -> Result<(), ControlError>;
    /// Has the nodes put all these fetched parts in place, or none. Can be repeated.
    async fn replace_parts(&self, names: &[String]) -> Result<(), ControlError>;
    /// Keeps the record of a volume from showing a backup that is gone.
    async fn forget_backup(&self, id: &str) -> Result<(), ControlError>;
    /// Ends the saving and the fetching of a stack's parts.
    async fn cancel_parts(&self, stack: &str) -> Result<(), ControlError>;
}
