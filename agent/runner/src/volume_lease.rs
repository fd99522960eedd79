//! Leases of volumes: a container writes to a leased volume only until a reading of [`boot_time`](crate::boot_time).
//!
//! Invariant: a shim has a lease only for a volume that is marked on disk, so that a restarted daemon knows of it.

use std::time::Duration;

use skep_proto::chain;
use skep_proto::model::engine::Container;
use tokio::sync::OwnedRwLockReadGuard;

use super::{RunError, Runner, volumes_of};

/// How long a start waits for a lease: several attempts to renew it.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a renewal waits for the shims. It continues in the background, so that the next one is not late.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(250);

impl Runner {
    /// Puts the containers that write to the volume under its lease, or releases them; also those that start later,
    /// and after a restart. Without an earlier [`Self::renew_lease`] they freeze at once.
    ///
    /// # Errors
    /// When a shim does not answer or is of an earlier release. The lease is required then: repeat the call.
    ///
    /// # Cancel safety
    /// The change continues.
    pub async fn require_lease(&self, volume: &str, is_required: bool) -> Result<(), RunError> {
        let lock = self.lease_locks.lock(volume.to_owned()).await;
        let runner = self.clone();
        let volume = volume.to_owned();
        let change = skep_io::task::spawn(async move {
            let _lock = lock;
            if is_required { runner.begin_lease(&volume).await } else { runner.end_lease(&volume).await }
        });
        change.await.map_err(|_| RunError::Stopping)?
    }

    pub fn requires_lease(&self, volume: &str) -> bool {
        self.volumes.leases().end(volume).is_some()
    }

    /// Extends the lease, which thaws containers that its expiry has frozen. An earlier end changes nothing.
    pub async fn renew_lease(&self, volume: &str, until: Duration) {
        self.volumes.leases().renew(volume, until);
        if !self.requires_lease(volume) {
            return;
        }
        let containers = self.containers.clone();
        let volume = volume.to_owned();
        let sending = skep_io::task::spawn(async move {
            if let Err(error) = containers.send_leases(&volume).await {
                tracing::warn!(%volume, error = %chain(&error), "cannot renew the lease of a container");
            }
        });
        let _ = tokio::time::timeout(RENEWAL_TIMEOUT, sending).await;
    }

    /// [`Self::share_volumes`] for a start, when the container has the leases that it needs.
    pub(super) async fn share_leased_volumes(
        &self,
        container: &Container,
    ) -> Result<Vec<OwnedRwLockReadGuard<()>>, RunError> {
        // A running container is not started again.
        let written = container.mounts.iter().filter(|m| m.kind == "volume" && m.writable && container.state.pid == 0);
        let written: Vec<&str> = written.map(|mount| mount.name.as_str()).collect();
        // Without the locks, which a move or a freeze may need during the wait.
        self.volumes.leases().wait_for(&written, START_TIMEOUT).await?;
        let shared = self.share_volumes(volumes_of(container).map(str::to_owned).collect()).await;
        self.volumes.leases().wait_for(&written, Duration::ZERO).await?;
        Ok(shared)
    }

    async fn begin_lease(&self, volume: &str) -> Result<(), RunError> {
        if !self.requires_lease(volume) {
            self.volumes.mark_leased(volume, true).await?;
        }
        Ok(self.containers.send_leases(volume).await?)
    }

    async fn end_lease(&self, volume: &str) -> Result<(), RunError> {
        if !self.requires_lease(volume) {
            return Ok(());
        }
        self.volumes.leases().set_required(volume, false);
        let release = async {
            self.containers.send_leases(volume).await?;
            Ok::<(), RunError>(self.volumes.mark_leased(volume, false).await?)
        };
        release.await.inspect_err(|_| self.volumes.leases().set_required(volume, true))
    }
}
