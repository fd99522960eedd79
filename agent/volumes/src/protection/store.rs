//! The border between the protection of volumes and the node's disk, containers and network.

use std::time::Duration;

use async_trait::async_trait;
use skep_proto::model::backup::{BackupOrder, ServedFolder};
use skep_proto::model::recovery::RestoreOrder;
use skep_proto::model::standby::{CopyCheck, StandbyCopy, StandbyPeer};
use skep_proto::model::transfer::{TransferPeer, TransferReport, VolumeOrders};

use super::{Barrier, StandbyGrants};
use crate::TransferError;

/// The copies of volumes that protect them. `volumes` is a group, sorted and not empty.
///
/// Each operation can be repeated, and is durable when it returns. One whose future is dropped may still complete, but
/// does so before the next one on the same names begins.
#[async_trait]
pub trait CopyStore: Send + Sync + 'static {
    /// The clock of leases. It also counts while the host is suspended.
    fn boot_time(&self) -> Duration;
    /// The volumes whose containers run only under a lease.
    async fn leased(&self) -> Vec<String>;
    /// Applies to running containers too, and holds after a restart.
    async fn require_lease(&self, name: &str, is_required: bool) -> Result<(), TransferError>;
    async fn renew_lease(&self, name: &str, until: Duration);
    /// Keeps the volume off the node's list while its disk does not write, until the future is dropped. It never ends.
    async fn watch_disk(&self, name: &str);
    /// Kills the containers that use the volume, without letting frozen ones run.
    async fn kill_users(&self, name: &str) -> Result<(), TransferError>;
    /// Lets a standby fetch rounds until the result is dropped.
    fn offer_rounds(&self, volumes: &[String], standby: StandbyPeer, max_pause: Duration) -> Box<dyn Send>;
    /// Whether the standby grants a lease.
    async fn ask_standby(&self, standby: StandbyPeer) -> bool;

    /// What answers such requests of other nodes.
    fn grants(&self) -> &StandbyGrants;
    /// Gives a group the copies that this node has of its volumes from an earlier group. `taken` are the first names of
    /// all present groups.
    async fn adopt_copies(&self, volumes: &[String], taken: Vec<String>) -> Result<(), TransferError>;
    /// Records on the disk that a lease for them was granted just now.
    async fn record_grant(&self, volumes: &[String]);
    /// Whether the node's daemon answers at all.
    async fn answers(&self, node: TransferPeer) -> bool;
    /// Connects this node's standby copies to their owner, and records that on the disk.
    async fn follow(
        &self,
        volumes: &[String],
        epoch: u64,
        owner: TransferPeer,
    ) -> Result<Box<dyn Follower>, TransferError>;
    /// The latest complete round, if it has any of these volumes. It first looks for damage that shows quickly.
    async fn standby_copy(&self, volumes: &[String]) -> Result<Option<StandbyCopy>, TransferError>;
    /// What scrubs have found out about that round. It does not wait for other operations.
    async fn copy_check(&self, volumes: &[String]) -> Result<Option<CopyCheck>, TransferError>;
    /// Turns the standby copies into volumes that are sealed at `epoch`. One that has no copy starts empty.
    async fn promote(&self, volumes: &[String], epoch: u64) -> Result<(), TransferError>;

    /// Returns a report for each volume, in their order.
    async fn back_up(&self, order: &BackupOrder, barrier: Barrier) -> Vec<TransferReport>;
    /// Brings the data of a restore to this node, beside the volume.
    async fn fetch(&self, order: &RestoreOrder) -> Result<(), TransferError>;
    /// Makes that data the volume, sealed at the order's epoch, and the old data a snapshot. `false` while a container runs.
    async fn replace(&self, order: &RestoreOrder) -> Result<bool, TransferError>;
    /// Sets the backup targets that other nodes may use.
    fn serve(&self, folders: &[ServedFolder]);

    /// Deletes old copies that the orders do not need. Returns the time until the next one is old.
    async fn collect_copies(&self, orders: &VolumeOrders) -> Result<Option<Duration>, TransferError>;
}

/// After any failure, a new connection repairs what differs.
#[async_trait]
pub trait Follower: Send {
    /// Brings the copies to the present. After a failure they are as before.
    async fn round(&mut self) -> Result<(), TransferError>;
    /// Compares the copies with the disk at a bounded rate, until the future is dropped or they differ.
    async fn scrub(&mut self) -> Result<!, TransferError>;
    /// Fails if the copies have damage that shows quickly, such as a missing file.
    async fn inspect(&mut self) -> Result<(), TransferError>;
}

#[async_trait]
pub trait Leader: Send + Sync + 'static {
    /// Whether the leader grants this node a lease for these volumes.
    async fn grants_lease(&self, volumes: &[String]) -> bool;
}
