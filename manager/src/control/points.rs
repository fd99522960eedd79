//! The manager's part in the recovery points of stacks.

use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use skep_backend::repositories::Repositories;
use skep_control::protection::PointWork;
use skep_core::volumes::parts::{PartRestore, PointRun};
use skep_core::volumes::protection::{points, schedule, targets};
use skep_proto::ControlError;
use skep_proto::model::backup::{BackupHistory, BackupTurn, RepositoryAccess};
use skep_proto::model::protection::Protection;
use skep_proto::model::schedule::ScheduleError;
use skep_proto::model::stack::points::{REPOSITORY, Summary};
use skep_proto::model::{ClusterVolume, SecretSpec, Timestamp};

use super::Control;
use super::protection::to_control_error;
use crate::reconcile::Env;
use crate::store::Change;

#[async_trait]
impl PointWork for Control {
    fn term_led(&self) -> Option<u64> {
        self.parts.raft.term_led()
    }

    fn repositories(&self) -> &dyn Repositories {
        &*self.parts.repositories
    }

    fn access(&self, target: &str, repository: &str) -> Result<RepositoryAccess, ControlError> {
        targets::access(&self.parts.store.view(), target, repository).map_err(to_control_error)
    }

    fn turn(
        &self,
        history: &BackupHistory,
        protection: &Protection,
        now: Timestamp,
    ) -> Result<BackupTurn, ScheduleError> {
        let calendar = schedule::calendar(&protection.schedule, &protection.time_zone)?;
        Ok(schedule::turn(history, calendar.as_ref(), now))
    }

    fn secret(&self, name: &str) -> Option<SecretSpec> {
        Some(self.parts.store.view().secrets().named(name)?.spec.clone())
    }

    async fn save_parts(&self, run: &PointRun) -> Result<u64, ControlError> {
        let committed = AtomicU64::new(0);
        self.change_latest_together(|state| {
            let (changes, sequence) = points::save(state, run, &mut rand::rng()).map_err(to_control_error)?;
            committed.store(sequence, Ordering::Relaxed);
            Ok(Some(changes))
        })
        .await?;
        Ok(committed.into_inner())
    }

    async fn fetch_part(&self, part: &PartRestore) -> Result<(), ControlError> {
        self.change_latest_together(|state| {
            points::fetch(state, part, &mut Env { now: (self.parts.clocks.cluster)(), rng: &mut rand::rng() })
                .map_err(to_control_error)
        })
        .await
    }

    async fn replace_parts(&self, names: &[String]) -> Result<(), ControlError> {
        self.change_latest_together(|state| points::replace(state, names).map_err(to_control_error)).await
    }

    async fn forget_backup(&self, id: &str) -> Result<(), ControlError> {
        self.change_latest(|state| {
            let is_last = |history: &BackupHistory| history.last.as_ref().is_some_and(|last| last.id == id);
            let record = state.volumes().values().find(|record| record.backups.as_ref().is_some_and(is_last));
            Ok(record.map(|record| {
                let backups = record.backups.clone().map(|history| BackupHistory { last: None, ..history });
                Change::update(&ClusterVolume { backups, ..(**record).clone() })
            }))
        })
        .await
    }

    async fn cancel_parts(&self, stack: &str) -> Result<(), ControlError> {
        self.change_latest_together(|state| Ok(points::cancel(state, stack))).await
    }
}

impl Control {
    /// Refuses to remove a backup that a recovery point needs.
    pub(super) async fn check_not_part(&self, repository: &RepositoryAccess, id: &str) -> Result<(), ControlError> {
        let points = self.repositories().list(&self.access(&repository.target, REPOSITORY)?, "").await;
        for point in points.map_err(ControlError::FailedPrecondition)?.backups {
            if let Some(Summary { stack, parts, .. }) = Summary::of(&point)
                && parts.values().any(|part| part == id)
            {
                return Err(ControlError::FailedPrecondition(format!(
                    "it is a part of a recovery point: `skep stack backups {stack} --rm {:.8}` removes that",
                    point.id
                )));
            }
        }
        Ok(())
    }
}
