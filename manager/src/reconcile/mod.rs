//! Reconcilers: pure planners, and the driver that runs them.
//!
//! A planner reads one version of the state and returns the changes that bring it closer to the desired one. The driver
//! proposes them and plans again. An event only names a key to plan again, so that start-up, failover and normal
//! operation use the same code.

mod driver;
#[cfg(test)]
mod tests;
mod wakes;

use std::time::Duration;

use rand::RngCore;
use skep_proto::model::{TaskId, Timestamp};

use crate::store::{Group, State, Touched};

pub use driver::{Reconciler, Round, drive, run};
pub use skep_proto::model::Clock;
pub use wakes::Wakes;

/// How often every key is planned, whether or not it changed.
pub const SWEEP: Duration = Duration::from_secs(10);

/// A planner's only access to the outside.
pub struct Env<'a> {
    pub now: Timestamp,
    /// Source of new ids.
    pub rng: &'a mut dyn RngCore,
}

impl Env<'_> {
    pub fn task_id(&mut self) -> TaskId {
        let mut bytes = [0; 16];
        self.rng.fill_bytes(&mut bytes);
        TaskId(u128::from_le_bytes(bytes))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// Changes to propose, each group independently.
    pub groups: Vec<Group>,
    /// When to plan again without a change.
    pub recheck_at: Option<Timestamp>,
}

impl Plan {
    /// Plans again at `at`, unless it will earlier.
    pub fn recheck(&mut self, at: Timestamp) {
        self.recheck_at = Some(self.recheck_at.map_or(at, |earlier| earlier.min(at)));
    }
}

/// Decides without I/O, and without a clock or randomness of its own. It keeps nothing that cannot be rebuilt.
pub trait Planner: Send + 'static {
    /// What is decided independently: a service, or `()` if all decisions compete.
    type Key: Ord + Copy + Send + 'static;
    /// Name in log messages.
    const NAME: &'static str;
    fn keys(&self, state: &State) -> Vec<Self::Key>;
    /// The keys that a change may concern.
    fn touched(&self, touched: &Touched, state: &State) -> Vec<Self::Key>;
    fn wakes(&self) -> Option<std::sync::Arc<Wakes<Self::Key>>> {
        None
    }

    /// Plans one key.
    fn plan(&mut self, state: &State, key: Self::Key, env: &mut Env<'_>) -> Plan;
    /// The changes that show an operator why `key` cannot be planned.
    fn report(&self, _state: &State, _key: Self::Key, _defect: &str) -> Vec<Group> {
        Vec::new()
    }
}

/// Runs a part of a plan, and returns the message of its panic. Every leader would fail on the same object, so one
/// object must not end a planner.
pub fn isolate<T>(part: impl FnOnce() -> T) -> Result<T, String> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(part)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
        skep_proto::text::clip(text.unwrap_or("a panic without a message")).to_owned()
    })
}
