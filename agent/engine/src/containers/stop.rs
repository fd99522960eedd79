//! Stops, signals and pauses containers.

use std::time::Duration;

use futures_util::future::join_all;
use skep_io::task::boxed;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::ContainerStatus;
use skep_shim::protocol::{Kill, Op, Pause};

use super::entry::Entry;
use super::freeze::restart_needed;
use super::shim::{ANSWER_TIMEOUT, Connection, ShimError};
use super::{ContainerError, Containers, EventKind, blocking};

/// Docker's grace period between the stop signal and SIGKILL.
pub(super) const STOP_GRACE: Duration = Duration::from_secs(10);
/// How long a container may take to end after SIGKILL: the kernel may be writing its memory to disk.
pub(super) const KILL_TIMEOUT: Duration = Duration::from_secs(30);

impl Containers {
    /// Sends the stop signal, then SIGKILL after the grace period, and waits for the end. `Ok(false)`: it was not
    /// running.
    ///
    /// # Errors
    /// When the container does not end after SIGKILL either.
    #[boxed]
    pub async fn stop(
        &self,
        id: ContainerId,
        signal: Option<i32>,
        grace: Option<Duration>,
    ) -> Result<bool, ContainerError> {
        let was_running = self.end(id, signal, grace).await?;
        if was_running {
            self.publish(id, EventKind::Stop);
        }
        Ok(was_running)
    }

    /// Whether its last run was ended from outside, so that its exit code says nothing about its work.
    pub fn was_stopped(&self, id: ContainerId) -> bool {
        self.entry(id).is_ok_and(|entry| entry.record().was_stopped)
    }

    /// Like [`Self::stop`], without its event.
    pub(super) async fn end(
        &self,
        id: ContainerId,
        signal: Option<i32>,
        grace: Option<Duration>,
    ) -> Result<bool, ContainerError> {
        let entry = self.entry(id)?;
        if entry.state().status == ContainerStatus::Restarting && self.stop_restarting(&entry).await {
            return Ok(true);
        }
        // Before the state is read, so that an end in between is not missed.
        let mut progress = entry.progress.subscribe();
        let exits = progress.borrow_and_update().exits;
        entry.mark_stopped();
        let record = entry.record();
        if record.state.pid == 0 {
            return Ok(record.state.status == ContainerStatus::Restarting && self.stop_restarting(&entry).await);
        }
        let signal = signal.unwrap_or(record.process.stop_signal);
        let grace = grace.or(record.config.spec.stop_grace).unwrap_or(STOP_GRACE);
        if record.state.status == ContainerStatus::Paused {
            // A frozen process handles no signal until it is thawed.
            self.unpause_to_end(id).await?;
        }
        match self.signal(&entry, signal, true).await {
            // The container may have exited already, which the wait below reports.
            Ok(()) | Err(ContainerError::Conflict(_)) => {}
            Err(error) => return Err(error),
        }
        let ended = async |progress: &mut tokio::sync::watch::Receiver<_>| {
            let over = |p: &super::entry::Progress| p.exits > exits || p.removed;
            progress.wait_for(over).await.map(drop)
        };
        if tokio::time::timeout(grace, ended(&mut progress)).await.is_err() {
            let _ = self.signal(&entry, libc::SIGKILL, true).await;
            if tokio::time::timeout(KILL_TIMEOUT, ended(&mut progress)).await.is_err() {
                let text = format!("cannot stop container: {id}: it did not end after SIGKILL");
                return Err(ContainerError::internal("stopping a container", std::io::Error::other(text)));
            }
        }
        // It may have ended by itself, and its restart was decided, before it was marked as stopped.
        if entry.state().status == ContainerStatus::Restarting {
            self.stop_restarting(&entry).await;
        }
        Ok(true)
    }

    #[boxed]
    pub async fn kill(&self, id: ContainerId, signal: i32) -> Result<(), ContainerError> {
        let entry = self.entry(id)?;
        let ends = signal == libc::SIGKILL || signal == entry.record().process.stop_signal;
        while ends && entry.state().status == ContainerStatus::Restarting {
            if self.stop_restarting(&entry).await {
                self.publish(id, EventKind::Kill { signal });
                return Ok(());
            }
        }
        let record = entry.record();
        if record.state.pid == 0 {
            return Err(ContainerError::Conflict(format!("Container {id} is not running")));
        }
        if ends {
            entry.mark_stopped();
        }
        self.signal(&entry, signal, ends).await?;
        if signal == libc::SIGKILL && record.state.status == ContainerStatus::Paused {
            self.unpause_to_end(id).await?;
        }
        if signal == libc::SIGKILL {
            let mut progress = entry.progress.subscribe();
            // As Docker: the container has ended when this returns.
            let _ = tokio::time::timeout(STOP_GRACE, progress.wait_for(|p| !p.running || p.removed)).await;
        }
        Ok(())
    }

    /// Kills all containers that have the volume, frozen or not, and waits for their end.
    ///
    /// # Errors
    /// When a container does not end.
    pub async fn kill_volume_users(&self, volume: &str) -> Result<(), ContainerError> {
        let mut users = self.entries();
        users.retain(|entry| entry.read(|record| record.has_volume(volume)));
        let kills = users.into_iter().map(|entry| async move {
            tokio::time::timeout(KILL_TIMEOUT, self.kill_and_wait(&entry)).await.unwrap_or_else(|_| {
                let text = format!("the container {} did not end after SIGKILL", entry.record().config.name);
                Err(ContainerError::internal("killing a container", std::io::Error::other(text)))
            })
        });
        join_all(kills).await.into_iter().collect()
    }

    async fn kill_and_wait(&self, entry: &Entry) -> Result<(), ContainerError> {
        // A start in progress ends first.
        drop(entry.run_state.lock().await);
        let mut progress = entry.progress.subscribe();
        let exits = progress.borrow().exits;
        match self.kill(entry.id, libc::SIGKILL).await {
            // It does not run, or has just ended.
            Ok(()) | Err(ContainerError::Conflict(_) | ContainerError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        // The entry keeps the sender.
        let _ = progress.wait_for(|p| !p.running || p.exits > exits).await;
        Ok(())
    }

    /// The container may end at any moment, which is no error here.
    async fn unpause_to_end(&self, id: ContainerId) -> Result<(), ContainerError> {
        match self.pause(id, false).await {
            Err(ContainerError::Conflict(_) | ContainerError::NotFound(_)) => Ok(()),
            other => other,
        }
    }

    #[boxed]
    async fn signal(&self, entry: &Entry, signal: i32, is_stop: bool) -> Result<(), ContainerError> {
        if !(1..=libc::SIGRTMAX()).contains(&signal) {
            return Err(ContainerError::Invalid(format!("invalid signal: {signal}")));
        }
        let kill = Op::Kill(Kill { exec: String::new(), signal, is_stop });
        self.publish(entry.id, EventKind::Kill { signal });
        match Connection::open(&entry.paths.run()).await {
            Ok(mut shim) => match shim.ask(kill).await {
                Ok(_) | Err(ShimError::Disconnected(_)) => Ok(()),
                Err(ShimError::Refused(text)) if text.contains("invalid signal") => Err(restart_needed(entry)),
                Err(e) => Err(ContainerError::Conflict(format!("Container {} is not running: {e}", entry.id))),
            },
            // The container has just ended.
            Err(_) => Ok(()),
        }
    }

    /// Freezes or thaws a container.
    ///
    /// # Errors
    /// [`ContainerError::Conflict`] if the container is not running, or already in the requested state.
    pub async fn pause(&self, id: ContainerId, paused: bool) -> Result<(), ContainerError> {
        let entry = self.entry(id)?;
        let _run_state = entry.run_state.lock().await;
        let conflict = match (entry.state().status, paused) {
            (ContainerStatus::Running, true) | (ContainerStatus::Paused, false) => None,
            (ContainerStatus::Paused, true) => Some(format!("Container {id} is already paused")),
            (_, true) => Some(format!("Container {id} is not running")),
            (_, false) => Some(format!("Container {id} is not paused")),
        };
        if let Some(text) = conflict {
            return Err(ContainerError::Conflict(text));
        }
        if let Err(error) = self.set_paused(&entry, paused).await {
            if paused {
                // Otherwise the processes that did freeze would stay frozen.
                let _ = self.set_paused(&entry, false).await;
            }
            return Err(error);
        }
        let status = if paused { ContainerStatus::Paused } else { ContainerStatus::Running };
        entry.update(|r| r.state.status = status);
        self.publish(id, if paused { EventKind::Pause } else { EventKind::Unpause });
        Ok(())
    }

    /// Through the shim, which has other reasons to keep the container frozen.
    #[boxed]
    async fn set_paused(&self, entry: &Entry, is_paused: bool) -> Result<(), ContainerError> {
        let failed = |e| ContainerError::internal("freezing or thawing the container", e);
        let ask = async { Connection::open(&entry.paths.run()).await?.ask(Op::Pause(Pause { is_paused })).await };
        match tokio::time::timeout(ANSWER_TIMEOUT, ask).await.map_err(|e| failed(e.into()))? {
            Ok(_) => Ok(()),
            Err(error) if error.is_unsupported() && is_paused => Err(restart_needed(entry)),
            // It may have been paused before an upgrade, and could not be restarted otherwise.
            Err(error) if error.is_unsupported() => {
                let cgroups = self.cgroups_of(entry);
                let name = entry.id.to_string();
                blocking(move || cgroups.freeze(&name, false).map_err(failed)).await
            }
            Err(ShimError::Disconnected(_)) => {
                Err(ContainerError::Conflict(format!("Container {} is not running", entry.id)))
            }
            Err(error) => Err(failed(std::io::Error::other(error))),
        }
    }
}
