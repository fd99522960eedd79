//! Keeps containers from writing to volumes: for the moment of a copy, or for good.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::OwnedRwLockWriteGuard;

use super::{RunError, Runner};

/// Volumes whose writers are frozen, and whose containers cannot start. Dropping it thaws them.
pub struct Frozen {
    containers: skep_engine::containers::Frozen,
    _locks: Vec<OwnedRwLockWriteGuard<()>>,
}

impl Runner {
    /// Freezes the containers that mount one of the volumes for writing. Their shims thaw them after `at_most`.
    /// It takes [`Self::lock_volume`] for each volume, so the caller must not hold that.
    ///
    /// # Errors
    /// When a container does not freeze within `at_most`, or its shim is of an earlier release. All are thawed then.
    pub async fn freeze_volumes(&self, names: &[String], at_most: Duration) -> Result<Frozen, RunError> {
        let mut locks = Vec::with_capacity(names.len());
        // In the order of `share_volumes`, so that a start and a freeze cannot wait for each other.
        for name in names.iter().collect::<BTreeSet<_>>() {
            locks.push(self.lock_volume(name).await);
        }
        Ok(Frozen { containers: self.containers.freeze_writers(names, at_most).await?, _locks: locks })
    }

    /// Kills all containers that mount the volume, frozen or not, and waits for their end. It takes no lock of the
    /// volume and prevents no later start.
    ///
    /// # Errors
    /// When a container does not end.
    pub async fn kill_volume_users(&self, volume: &str) -> Result<(), RunError> {
        Ok(self.containers.kill_volume_users(volume).await?)
    }
}

impl Frozen {
    /// # Errors
    /// When a container may have run since the freeze: the time ran out, it was stopped, or its shim is gone.
    pub async fn thaw(self) -> Result<(), RunError> {
        let Self { containers, _locks } = self;
        Ok(containers.thaw().await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only has to compile.
    fn _all_calls_can_be_spawned(runner: Runner) {
        tokio::spawn(async move {
            runner.renew_lease("data", Duration::ZERO).await;
            runner.require_lease("data", true).await?;
            runner.kill_volume_users("data").await?;
            runner.containers.was_frozen_since(skep_proto::model::ContainerId([0; 32]), Duration::ZERO).await;
            runner.freeze_volumes(&[], Duration::ZERO).await?.thaw().await
        });
    }
}
