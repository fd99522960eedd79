//! Backups of the managers' state to a target: on request by any manager, and on a schedule by the leader.

use std::sync::Arc;

use skep_backend::repositories::Content;
use skep_core::volumes::protection::{restored, schedule, targets};
use skep_proto::ControlError;
use skep_proto::model::Timestamp;
use skep_proto::model::backup::{STATE_REPOSITORY, SavedBackup, StateBackupRequest, StateBackups};
use skep_proto::model::repository::Backup;
use skep_proto::text::clip;
use tokio_util::sync::CancellationToken;

use super::Control;
use crate::reconcile::SWEEP;
use crate::store::{Change, State};

impl Control {
    /// Makes the scheduled backups, until `stop`. For the leader.
    pub async fn run_state_backups(self: Arc<Self>, stop: CancellationToken) {
        let clock = &self.parts.clocks.cluster;
        let work = async {
            loop {
                let Some(due) = self.next_state_backup().await else { return };
                if due <= clock()
                    && let Err(error) = self.save_state(None).await.map(drop).and(self.verify_state().await)
                {
                    tracing::warn!(%error, "the backup of the managers' state has failed");
                }
                tokio::time::sleep(if due > clock() { due.since(clock()).min(SWEEP) } else { SWEEP }).await;
            }
        };
        stop.run_until_cancelled(work).await;
    }

    /// Waits until there is a schedule.
    async fn next_state_backup(&self) -> Option<Timestamp> {
        let (mut state, mut watch) = self.parts.store.view_and_watch();
        loop {
            let next = settings(&state).and_then(|settings| {
                if state.restore_mark().is_some() {
                    return None;
                }
                schedule::next_run(&settings.history, &schedule::calendar(&settings.schedule, "").ok()??)
            });
            if next.is_some() {
                return next;
            }
            state = watch.next().await?.0;
        }
    }

    pub(super) async fn set_state_backups(&self, request: &StateBackupRequest) -> Result<(), ControlError> {
        self.change_state_backups(|state, settings| {
            restored::check_may_write(state)?;
            let target = targets::usual(state, &request.target, Some(&settings.target));
            let target = &targets::find(state, target)?.name;
            // One backup to another target does not move the schedule.
            if settings.schedule.is_empty() || !request.schedule.is_empty() {
                settings.target.clone_from(target);
            }
            if !request.keep.is_empty() {
                settings.keep =
                    request.keep.parse().map_err(|why| ControlError::InvalidArgument(format!("--keep: {why}")))?;
            }
            if !request.schedule.is_empty() {
                let schedule = if request.schedule == "never" { "" } else { &request.schedule };
                let calendar = schedule::calendar(schedule, "").map_err(ControlError::invalid_argument)?;
                schedule.clone_into(&mut settings.schedule);
                settings.history.scheduled_since = calendar.map_or(Timestamp(0), |_| (self.parts.clocks.cluster)());
                settings.history.decided_at = (self.parts.clocks.cluster)();
            }
            Ok(())
        })
        .await
    }

    /// Makes a backup, and records the result. `asked` is the target of a request, which is empty for the usual one.
    pub(super) async fn save_state(&self, asked: Option<&str>) -> Result<SavedBackup, ControlError> {
        let state = self.read().await?;
        let requested = asked.is_some();
        let StateBackups { target: usual, keep, history, .. } = settings(&state).cloned().unwrap_or_default();
        let target = asked.filter(|name| !name.is_empty()).unwrap_or(&usual);
        let lineage = match state.cluster() {
            Some(cluster) if !requested => cluster.id.to_string(),
            _ => String::new(),
        };
        let sequence = (self.parts.clocks.cluster)().0.max(history.last.map_or(0, |last| last.sequence) + 1);
        let bytes = self.backup().await?;
        let repositories = &self.parts.repositories;
        let mut saved = None;
        let run = async {
            let access = targets::access(&state, target, STATE_REPOSITORY).map_err(|error| error.to_string())?;
            let backup = Backup { sequence, at: (self.parts.clocks.wall)(), lineage, ..Backup::default() };
            let (backup, forgotten) = repositories.store(&access, Content::Secret(bytes), backup, keep).await?;
            let backup = SavedBackup::of(backup, target);
            saved = Some(backup.clone());
            forgotten.map(|()| backup)
        };
        let result = run.await;
        if target == usual {
            self.change_state_backups(|_, settings| {
                let history = &mut settings.history;
                let error = result.as_ref().err().map(String::as_str);
                history.conclude(saved.clone(), error, requested, (self.parts.clocks.cluster)());
                history.decided_at =
                    history.decided_at.max(if requested { Timestamp(0) } else { (self.parts.clocks.cluster)() });
                Ok(())
            })
            .await?;
        }
        result.map_err(ControlError::FailedPrecondition)
    }

    /// Reads the whole repository if that is due, and records the result.
    async fn verify_state(&self) -> Result<(), ControlError> {
        let state = self.read().await?;
        let clock = &self.parts.clocks.cluster;
        let is_due = |settings: &&StateBackups| settings.history.next_verification().is_some_and(|at| at <= clock());
        let Some(StateBackups { target, .. }) = settings(&state).filter(is_due) else { return Ok(()) };
        let access = targets::access(&state, target, STATE_REPOSITORY)?;
        let damage = self.parts.repositories.verify(&access).await.err().unwrap_or_default();
        self.change_state_backups(|_, settings| {
            settings.history.verified_at = clock();
            settings.history.damage = clip(&damage).to_owned();
            Ok(())
        })
        .await
    }

    async fn change_state_backups(
        &self,
        change: impl Fn(&State, &mut StateBackups) -> Result<(), ControlError> + Send + Sync,
    ) -> Result<(), ControlError> {
        self.change_latest(|state| {
            let mut cluster = (**state.cluster().ok_or(ControlError::NotInSwarm)?).clone();
            change(state, cluster.state_backups.get_or_insert_default())?;
            Ok(Some(Change::update(&cluster)))
        })
        .await
    }
}

fn settings(state: &State) -> Option<&StateBackups> {
    state.cluster()?.state_backups.as_ref()
}
