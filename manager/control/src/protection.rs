//! Backups, standbys and restores: what managers do for clients.

use std::sync::Arc;

use async_trait::async_trait;
use skep_backend::repositories::Repositories;
use skep_core::reconcile::Env;
use skep_core::store::{Group, State};
use skep_core::volumes::parts::LocatedVolumes;
use skep_core::volumes::protection::{ProtectionError, targets};
use skep_proto::ControlError;
use skep_proto::model::backup::{
    BackupList, BackupRequest, NewTarget, RepositoryAccess, SavedBackup, StateBackupRequest,
};
use skep_proto::model::recovery::RecoveryRequest;
use skep_proto::model::repository::Confidential;
use skep_proto::model::{Labels, ServiceId};

use crate::Documents;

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

/// Returns what to change in a state, or `None` if nothing is left to do.
pub type StateEdit<'a> = &'a (dyn Fn(&State, &mut Env<'_>) -> Result<Option<Group>, ProtectionError> + Send + Sync);

/// What the leader needs to make and to restore [recovery points](skep_proto::model::stack::points).
#[async_trait]
pub trait PointWork: Documents {
    /// The term in which this manager leads.
    fn term_led(&self) -> Option<u64>;
    fn repositories(&self) -> &dyn Repositories;
    /// The state as this manager has it, with the content of secrets and the keys of targets.
    fn whole_state(&self) -> Arc<State>;
    /// Commits an edit. When another write comes first, the edit is made again from the new state.
    async fn commit(&self, edit: StateEdit<'_>) -> Result<(), ControlError>;
    /// Removes a service as a client would.
    async fn remove_service(&self, id: ServiceId) -> Result<(), ControlError>;
    /// As [`Protect::back_up_state`].
    async fn back_up_managers(&self, request: StateBackupRequest) -> Result<(), ControlError>;

    fn access(&self, target: &str, repository: &str) -> Result<RepositoryAccess, ControlError> {
        Ok(targets::access(&self.whole_state(), target, repository)?)
    }
}
