//! Standby copies of volumes, and the lease under which a volume with automatic failover is written.
//!
//! The owner's containers run only while it has a lease, which the leader grants, or all standbys together. A standby
//! takes over only after the leader and that standby have stopped granting, and have each waited [`LEASE_WAIT`]. It
//! must have been offered rounds under its present [`Standby::epoch`], which proves that the owner knew both of the
//! lease and of this standby.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::protection::Protection;
use super::transfer::{TaskImage, TransferPeer};
use super::{NodeId, Timestamp};

/// How long a grant lets containers run, from the moment at which it was requested.
pub const LEASE: Duration = Duration::from_secs(15);
/// How long a grantor waits after its last grant: a tenth more for the rates of clocks, and 2 s for the freeze.
pub const LEASE_WAIT: Duration = Duration::from_millis(18_500);

/// Volumes that are used together have the same standbys, and are copied at the same moments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standby {
    pub node: NodeId,
    /// New whenever the owner, the volumes or the need for a lease change.
    pub epoch: u64,
    /// A copy from this epoch on is an earlier moment of the present data; 0 if only one of `epoch` is. This and the
    /// following field are stored since cluster version 17.
    pub earliest: u64,
    /// Its copy was within the allowed loss for as long as a leader had the owner.
    pub is_current: bool,
}

impl Standby {
    pub fn new(node: NodeId, epoch: u64) -> Self {
        Self { node, epoch, earliest: 0, is_current: false }
    }

    /// The first epoch whose copy is an earlier moment of the present data; `None` while no copy is.
    pub fn valid_from(&self) -> Option<u64> {
        [self.earliest, self.epoch].into_iter().find(|epoch| *epoch > 0)
    }
}

/// Volumes of this node that have standbys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrimaryOrder {
    /// Sorted; at least one.
    pub volumes: Vec<String>,
    pub standbys: Vec<StandbyPeer>,
    pub is_leased: bool,
    pub max_pause: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StandbyPeer {
    pub peer: TransferPeer,
    pub epoch: u64,
}

/// Volumes of another node, of which this one keeps copies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandbyOrder {
    /// Sorted; at least one. Reports have the first name.
    pub volumes: Vec<String>,
    pub epoch: u64,
    /// `None` if it was removed from the cluster.
    pub owner: Option<TransferPeer>,
    pub interval: Duration,
    pub is_leased: bool,
    /// They are fetched ahead of a failover.
    pub images: Vec<TaskImage>,
    /// The epoch of a failover: stop copying and granting, and report the copy.
    pub fence: Option<u64>,
    /// Make the copies volumes that are sealed at that epoch.
    pub is_promoted: bool,
    /// The owner has sealed the volumes at this epoch: begin a round now, and report its end under it.
    pub last_round: Option<u64>,
}

/// The complete copy that a standby has.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StandbyCopy {
    /// The [`Standby::epoch`] under which it was made.
    pub epoch: u64,
    /// It has everything that was written up to this long ago, by the standby's clock.
    pub age: Duration,
    /// The volumes that have joined the group since. They would start empty. This and the following field are stored
    /// since cluster version 17.
    pub missing: Vec<String>,
    pub contact: Option<Contact>,
}

/// What a standby has recorded on its disk about the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contact {
    /// The last [`Standby::epoch`] under which the owner has offered rounds.
    pub epoch: u64,
    /// How long after the moment of its copy the standby has granted its last lease.
    pub granted_for: Duration,
}

/// What the scrubs of a standby and of the owner have found out. The times are by the standby's clock.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CopyCheck {
    /// Since then, each block of the volumes was compared with the standby's disk, or was sent to it.
    pub verified_at: Option<Timestamp>,
    /// The latest one, until a day after its repair.
    pub difference: Option<CopyDifference>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyDifference {
    pub at: Timestamp,
    /// For people.
    pub what: String,
    pub is_repaired: bool,
}

impl CopyCheck {
    /// The difference that keeps the copy from taking over by itself.
    pub fn damage(&self) -> Option<&CopyDifference> {
        self.difference.as_ref().filter(|difference| !difference.is_repaired)
    }

    /// Whether it says the same as `earlier`, but for a verification that is at most ten minutes later.
    pub fn is_close_to(&self, earlier: &Self) -> bool {
        let is_close = match (self.verified_at, earlier.verified_at) {
            (Some(new), Some(old)) => new.since(old) < Duration::from_mins(10),
            (new, old) => new == old,
        };
        is_close && self.difference == earlier.difference
    }
}

/// How old a standby's copy gets, as the standby measures it. Both are rounded up to a [step](Self::step), since each
/// change is a write to the managers' log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lag {
    /// The copy is younger. The standby raises this shortly before it would be wrong.
    pub bound: Duration,
    /// The highest bound of the last day, since the standby's daemon started.
    pub worst: Duration,
}

impl Lag {
    /// The bound is raised this long before the copy reaches it, so that the managers have it in time.
    pub const AHEAD: Duration = Duration::from_secs(2);

    /// The first step above `age`.
    pub fn step(age: Duration) -> Duration {
        Self::steps().find(|step| *step > age).unwrap_or(Duration::MAX)
    }

    /// Whether the copy gets older than `limit`, whatever the rounding has added.
    pub fn exceeds(self, limit: Duration) -> bool {
        Self::steps().any(|step| (limit..self.bound).contains(&step))
    }

    /// The age from which a copy is late: a minute for the default interval.
    pub fn late(interval: Duration) -> Duration {
        2 * interval + Duration::from_secs(40)
    }

    /// Whether the copy is too old to take over by itself, and also older than its interval explains.
    pub fn is_behind(self, protection: &Protection) -> bool {
        self.exceeds(protection.max_loss.max(Self::step(protection.interval + Self::AHEAD)))
    }

    fn steps() -> impl Iterator<Item = Duration> {
        let seconds = [5, 10, 15, 20, 30, 45, 60, 90, 120, 180, 300, 420, 600, 900, 1200, 1800, 2700];
        let hours = (0..16).flat_map(|doublings| [3600 << doublings, 5400 << doublings]);
        seconds.into_iter().chain(hours).map(Duration::from_secs)
    }
}

/// A standby as `GET /skep/volumes` shows it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StandbyStatus {
    /// Host name.
    pub node: String,
    /// `None` before its first copy is complete, and while it does not answer.
    pub behind_seconds: Option<u64>,
    /// Why it is not updated.
    pub error: String,
}
