//! Points in time in the cluster's state.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// Milliseconds since the Unix epoch, UTC. Times in the store come from the log entry, never from the clock of the
/// manager that applies it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Timestamp(pub u64);

/// The source of the time of day, which simulations and tests replace.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

impl From<SystemTime> for Timestamp {
    fn from(at: SystemTime) -> Self {
        Self(0).after(at.duration_since(UNIX_EPOCH).unwrap_or_default())
    }
}

impl Timestamp {
    /// The time `duration` after this one; the maximum on overflow.
    pub fn after(self, duration: std::time::Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }

    /// The duration since `earlier`; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> std::time::Duration {
        std::time::Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}
