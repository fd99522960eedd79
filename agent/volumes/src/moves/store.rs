//! The border between a node's part in a move and its disk and network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use skep_proto::model::NodeId;
use skep_proto::model::transfer::TransferPeer;

use crate::TransferError;

/// The volumes of a node, and their copying. A *replica* is a copy that is no volume: no container or manager sees it.
///
/// Each operation can be repeated, and is durable when it returns. One whose future is dropped may still complete, but
/// does so before the next one on the same name begins.
#[async_trait]
pub trait VolumeStore: Send + Sync + 'static {
    /// Lets containers use the volume again, if it was sealed before `epoch`.
    async fn open(&self, name: &str, epoch: u64) -> Result<(), TransferError>;

    /// The epoch of the last seal of each volume that was opened again.
    async fn epochs(&self) -> BTreeMap<String, u64>;

    /// Lets a node read the volume until the result is dropped. Its last pass waits for the seal at `epoch`.
    async fn offer(&self, name: &str, epoch: u64, to: NodeId) -> Result<Box<dyn Send>, TransferError>;

    /// Keeps all containers from using the volume. `false` while one still runs.
    async fn seal(&self, name: &str, epoch: u64) -> Result<bool, TransferError>;

    async fn is_sealed(&self, name: &str, epoch: u64) -> bool;

    /// Connects the replica of that name, which may be missing or damaged, to the volume on `from`.
    async fn download(&self, name: &str, epoch: u64, from: TransferPeer) -> Result<Box<dyn Download>, TransferError>;

    /// Turns the volume into a replica, if it is sealed at `epoch`. Unless `keep` is set, deletes the replica.
    async fn retire(&self, name: &str, epoch: u64, keep: bool) -> Result<(), TransferError>;

    /// Kills the containers that use the volume, and turns it into a snapshot. Another node has taken over at `epoch`.
    async fn set_aside(&self, name: &str, epoch: u64) -> Result<(), TransferError>;

    /// Deletes old replicas, except those of these names. Returns the time until the next one is old.
    async fn collect(&self, in_use: BTreeSet<String>) -> Result<Option<Duration>, TransferError>;
}

#[async_trait]
pub trait Download: Send {
    /// Fetches what differs, while containers may write.
    async fn pass(&mut self) -> Result<(), TransferError>;

    /// Fetches the rest once the source is sealed, verifies the replica, and makes it a volume that is sealed at the
    /// same epoch.
    async fn finish(self: Box<Self>) -> Result<(), TransferError>;
}
