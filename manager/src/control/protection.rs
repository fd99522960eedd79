//! Requests about backup targets, and about the protection of volumes.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use skep_control::protection::{PointWork, Protect};
use skep_core::volumes::moves::request::MoveError;
use skep_core::volumes::parts::LocatedVolumes;
use skep_core::volumes::protection::{
    self, ProtectionError, backups, labels, last_backups, points, recovery, restored, retirement, targets,
};
use skep_identity::recovery::RecoveryPassword;
use skep_proto::ControlError;
use skep_proto::model::Labels;
use skep_proto::model::backup::{
    BackupHistory, BackupList, BackupRequest, BackupTarget, NewTarget, Place, RepositoryAccess, STATE_REPOSITORY,
    SavedBackup, StateBackupRequest, repository_of,
};
use skep_proto::model::protection::is_name;
use skep_proto::model::recovery::RecoveryRequest;
use skep_proto::model::repository::{Confidential, Removal};

use super::volumes::refused;
use super::{Control, lookup, nodes};
use crate::reconcile::Env;
use crate::store::{Change, Group, State};

/// The node of a new target may get its order a moment after the target is stored.
const PROBES: u32 = 4;
const PROBE_PAUSE: Duration = Duration::from_millis(500);

#[async_trait]
impl Protect for Control {
    async fn add_target(&self, new: NewTarget) -> Result<Confidential, ControlError> {
        let state = self.read().await?;
        if !new.retire_as.is_empty() {
            return self.replace_target(&state, new).await;
        }
        let target = describe(&state, &new)?;
        let before = targets::find(&state, &new.name).ok();
        let access = targets::access_to(&state, &target, STATE_REPOSITORY)?;
        let probe = || self.parts.repositories.probe(&access);
        if matches!(target.place, Place::Bucket(_)) {
            probe().await.map_err(ControlError::FailedPrecondition)?;
            self.put_target(&target).await?;
            return self.forget_missing(&state, &target).await.map(|()| target.password);
        }
        self.put_target(&target).await?;
        let mut probed = Ok(());
        for _ in 0..PROBES {
            tokio::time::sleep(PROBE_PAUSE).await;
            probed = probe().await;
            if probed.is_ok() {
                return self.forget_missing(&state, &target).await.map(|()| target.password);
            }
        }
        match before {
            Some(before) => self.put_target(before).await?,
            None => self.remove_target(&new.name, true).await?,
        }
        probed.map(|()| target.password).map_err(ControlError::FailedPrecondition)
    }

    async fn remove_target(&self, name: &str, force: bool) -> Result<(), ControlError> {
        self.change_latest(|state| {
            let name = &targets::find(state, name)?.name;
            if !force {
                targets::check_unused(state, name).map_err(refused)?;
            }
            let mut cluster = (**state.cluster().ok_or(ControlError::NotInSwarm)?).clone();
            cluster.backup_targets.retain(|target| target.name != *name);
            cluster.state_backups.take_if(|backups| backups.target == *name);
            Ok(Some(Change::update(&cluster)))
        })
        .await
    }

    async fn back_up_state(&self, request: StateBackupRequest) -> Result<SavedBackup, ControlError> {
        self.set_state_backups(&request).await?;
        self.save_state(Some(&request.target)).await
    }

    async fn resume_backups(&self) -> Result<(), ControlError> {
        self.change_latest(|state| Ok(state.restore_mark().map(|mark| Change::delete(&**mark)))).await
    }

    async fn backups(&self, volume: Option<&str>, target: &str) -> Result<BackupList, ControlError> {
        let state = self.read().await?;
        let access = repository(&state, volume, target)?;
        let catalog = self.parts.repositories.list(&access, &latest_backup(&state, volume)).await;
        Ok(access.list(catalog.map_err(ControlError::FailedPrecondition)?))
    }

    async fn remove_backup(&self, volume: Option<&str>, target: &str, id: &str) -> Result<(), ControlError> {
        let state = self.read().await?;
        restored::check_may_write(&state)?;
        let records = state.volumes_named(volume.unwrap_or_default());
        if let Some(record) = records.iter().find(|record| record.backup_run.is_some() || record.recovery.is_some()) {
            return Err(ProtectionError::Busy(record.name().to_owned()).into());
        }
        let access = repository(&state, volume, target)?;
        self.check_not_part(&access, id).await?;
        let removal = Removal { id: id.to_owned(), latest: latest_backup(&state, volume) };
        self.parts.repositories.remove(&access, removal).await.map_err(ControlError::FailedPrecondition)?;
        self.commit(&|state, _| Ok(points::forget_backup(state, id))).await
    }

    async fn set_volume(&self, name: &str, settings: Labels) -> Result<(), ControlError> {
        self.change_volume(|state| labels::set(state, name, &settings, &mut rand::rng())).await
    }

    async fn back_up_volume(&self, name: &str, request: BackupRequest) -> Result<(), ControlError> {
        self.change_volume(|state| backups::request(state, name, &request, &mut rand::rng())).await
    }

    async fn recover_volume(&self, name: &str, request: RecoveryRequest) -> Result<(), ControlError> {
        let state = self.read().await?;
        let node = (!request.node.is_empty()).then(|| nodes::find_present(&state, &request.node)).transpose()?;
        self.change_volume(|state| {
            let mut env = Env { now: (self.parts.clocks.cluster)(), rng: &mut rand::rng() };
            recovery::request(state, name, &request, node.as_deref(), &mut env)
        })
        .await
    }

    fn points(&self) -> &dyn PointWork {
        self
    }

    async fn locate_volume(&self, name: &str, node: &str) -> Result<LocatedVolumes, ControlError> {
        let locate = |state: &State| {
            let node = (!node.is_empty()).then(|| nodes::find_present(state, node)).transpose()?;
            Ok::<_, ControlError>(protection::locate(state, name, node.as_deref(), &mut rand::rng()))
        };
        self.wait_while(|state| locate(state).is_ok_and(|found| is_unknown(&found))).await;
        locate(&*self.read().await?)?.map_err(ControlError::from)
    }
}

impl Control {
    /// The successor is tried under the name that no schedule uses.
    async fn replace_target(&self, state: &State, new: NewTarget) -> Result<Confidential, ControlError> {
        let name = new.name.clone();
        let retired = new.retire_as.clone();
        let successor = NewTarget { name: retired.clone(), retire_as: String::new(), ..new };
        retirement::check_successor(state, &name, &retired)?;
        retirement::check_apart(state, &describe(state, &successor)?)?;
        let password = self.add_target(successor).await?;
        self.change_latest_together(|state| {
            retirement::retire(state, &name, &retired).map(Some).map_err(ControlError::from)
        })
        .await?;
        Ok(password)
    }

    /// Forgets the last backups that a target lacks after it was added again. Another place must show that it has them.
    async fn forget_missing(&self, before: &State, target: &BackupTarget) -> Result<(), ControlError> {
        let has_stayed =
            targets::find(before, &target.name).is_ok_and(|known| targets::is_same_place(&known.place, &target.place));
        let mut missing = BTreeSet::new();
        for last_backups::LastBackup { repository, id } in last_backups::in_target(before, &target.name) {
            let access = targets::access_to(before, target, &repository)?;
            let listed = self.parts.repositories.list(&access, &id).await;
            if !listed.map_or(has_stayed, |catalog| catalog.backups.iter().any(|backup| backup.id == id)) {
                missing.insert(id);
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        self.change_latest_together(|state| Ok(last_backups::forget(state, &missing))).await
    }

    async fn put_target(&self, target: &BackupTarget) -> Result<(), ControlError> {
        self.change_latest(|state| {
            let cluster = targets::put(state.cluster().ok_or(ControlError::NotInSwarm)?, target);
            Ok(Some(Change::update(&cluster?)))
        })
        .await
    }

    async fn change_volume(
        &self,
        change: impl Fn(&State) -> Result<Group, ProtectionError> + Send + Sync,
    ) -> Result<(), ControlError> {
        // A node may not have reported yet that the volume was created.
        self.wait_while(|state| is_unknown(&change(state))).await;
        self.change_latest_together(|state| change(state).map(Some).map_err(ControlError::from)).await
    }
}

/// That of a volume, or of the managers' state. Without a `target` it is in the usual one.
fn repository(state: &State, volume: Option<&str>, target: &str) -> Result<RepositoryAccess, ControlError> {
    let (path, usual) = match volume {
        Some(name) if !is_name(name) => {
            return Err(ControlError::InvalidArgument(format!("no volume can be named {name:?}")));
        }
        Some(name) => (repository_of(name), state.volumes_named(name).first().map(|v| backups::target_of(state, v))),
        None => (STATE_REPOSITORY.into(), state.cluster().and_then(|c| Some(c.state_backups.as_ref()?.target.clone()))),
    };
    let target = match usual {
        Some(usual) if target.is_empty() => usual,
        _ => target.to_owned(),
    };
    targets::access(state, &target, &path).map_err(ControlError::from)
}

/// The id of the last recorded backup of a volume, or of the managers' state. Empty without one.
fn latest_backup(state: &State, volume: Option<&str>) -> String {
    let last = |history: &BackupHistory| Some(history.last.as_ref()?.id.clone());
    let id = match volume {
        Some(name) => state.volumes_named(name).iter().find_map(|record| last(record.backups.as_ref()?)),
        None => state.cluster().and_then(|cluster| last(&cluster.state_backups.as_ref()?.history)),
    };
    id.unwrap_or_default()
}

fn is_unknown<T>(result: &Result<T, ProtectionError>) -> bool {
    matches!(result, Err(ProtectionError::Volume(MoveError::Unknown(_))))
}

fn describe(state: &State, new: &NewTarget) -> Result<BackupTarget, ControlError> {
    let keys = match (&*new.secret, &*new.keys.0) {
        ("", keys) => keys.to_owned(),
        (name, "") => {
            let secret = lookup::find(state.secrets(), "secret", name, |_| true)?;
            skep_proto::text::decode(&secret.spec.data.0)
                .map_err(|why| ControlError::InvalidArgument(format!("the secret {name}: {why}")))?
        }
        _ => return Err(ControlError::InvalidArgument("give the keys or a secret, not both".into())),
    };
    let node = targets::split_node_url(&new.url).map(|(node, _)| nodes::find_present(state, node)).transpose()?;
    targets::describe(state, new, &keys, node.as_deref(), &RecoveryPassword::generate(&mut rand::rng()))
        .map_err(ControlError::from)
}
