//! Containers of a task that are restarted in place while the task continues ([`pod::to_restart`]).
//!
//! Only this process knows the pauses: after a start of the daemon they begin at the shortest one.

use std::collections::HashMap;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::ContainerId;
use skep_proto::model::status::ContainerRun;
use tokio::time::Instant;
use tracing::{info, warn};

use super::lifecycle::restart_condition;
use super::{NodeExecutor, pod};
use crate::executor::{Executor, ExecutorError, TaskUnit};

/// The pauses before containers are restarted.
#[derive(Debug, Default)]
pub(super) struct Pauses(Mutex<HashMap<ContainerId, Pause>>);

#[derive(Debug, Clone, Copy, Default)]
struct Pause {
    /// Ends in a row.
    ends: u32,
    /// When the container is restarted; `None` while it runs.
    until: Option<Instant>,
    /// The engine forgets it at the next start.
    last_end: Option<ContainerRun>,
}

impl Pauses {
    fn all(&self) -> MutexGuard<'_, HashMap<ContainerId, Pause>> {
        self.0.lock()
    }

    pub fn last_end(&self, id: ContainerId) -> Option<ContainerRun> {
        self.all().get(&id)?.last_end
    }

    pub fn forget(&self, ids: impl IntoIterator<Item = ContainerId>) {
        let mut all = self.all();
        for id in ids {
            all.remove(&id);
        }
    }
}

/// What is left to do for the containers that are to be restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextRestart {
    None,
    /// One was started or stopped: observe the task again.
    Changed,
    /// The next pause ends then.
    At(Instant),
}

impl NodeExecutor {
    /// Stops the containers whose probes have failed, and restarts those that have ended, each after its pause.
    pub(super) async fn restart_ended(&self, unit: &TaskUnit) -> Result<NextRestart, ExecutorError> {
        let members = self.members(unit);
        let restart = restart_condition(unit);
        if let Some(index) = pod::failed_probes(&members, restart).first().copied() {
            let why = members[index].probed.failed.as_deref().unwrap_or_default();
            info!(task.id = %unit.task.id, container = members[index].name, why, "a container is stopped to be restarted");
            let stopped = self.stop_container(unit, index, Instant::now()).await;
            stopped.map_err(|error| ExecutorError::temporary(skep_proto::chain(&error)))?;
            return Ok(NextRestart::Changed);
        }
        let mut next = None;
        for index in pod::to_restart(&members, restart) {
            let id = unit.container_id(index);
            let mut new_end = None;
            let until = {
                let mut all = self.restart_pauses.all();
                let pause = all.entry(id).or_default();
                if pause.until.is_none() {
                    pause.ends = pod::ends_in_a_row(&members[index], pause.ends);
                    pause.last_end = members[index].last_run();
                    new_end = pause.last_end;
                }
                *pause.until.get_or_insert_with(|| Instant::now() + pod::restart_pause(pause.ends))
            };
            if let Some(run) = new_end {
                self.record_restart(unit, index, run, members[index].probed.failed.clone()).await;
            }
            if until > Instant::now() {
                next = Some(next.map_or(until, |known: Instant| known.min(until)));
                continue;
            }
            self.restart_pauses.all().entry(id).and_modify(|pause| pause.until = None);
            self.watchers.forget(id);
            if let Err(error) = self.restart_container(unit, index).await {
                // This counts as an end without a run, so that the next pause is longer.
                warn!(task.id = %unit.task.id, container = members[index].name, %error, "cannot restart a container");
            } else {
                info!(task.id = %unit.task.id, container = members[index].name, "a container was restarted");
            }
            return Ok(NextRestart::Changed);
        }
        Ok(next.map_or(NextRestart::None, NextRestart::At))
    }

    async fn restart_container(&self, unit: &TaskUnit, index: usize) -> Result<(), ExecutorError> {
        // An earlier process may have prepared the task.
        if self.prepared_of(unit).is_err() {
            self.prepare(unit).await?;
        }
        let prepared = self.prepared_of(unit)?;
        self.start_container(unit, &prepared, index, true).await
    }
}
