//! Planners, and which of them the leader runs.
//!
//! A planner reads one version of the state and returns the changes that bring it closer to the desired one. Its
//! [`Runner`] proposes them and plans again. An event only names a key to plan again, so that start-up, failover and
//! normal operation use the same code.
//!
//! A key enters the planner's [`Queue`] at the start, when a change touches it, when [`Wakes`] names it, and at the
//! time that its last [`Plan`] has asked for.
//!
//! Guarantees:
//! - A key is in at most one round at a time. If it is touched during its round, it is planned again afterwards.
//! - Every key is queued again after each [`SWEEP`], so a missed event only delays a plan.
//! - On the leader, a panic in the plan of one key does not stop the other keys ([`isolate`]).

mod queue;
mod wakes;

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use skep_proto::model::{TaskId, Timestamp};

use crate::autoscale::{Autoscaler, Reports};
use crate::store::{Group, State, Touched};
use crate::volumes::protection::{LeaseWait, Protector};
use crate::{allocator, cron, orchestrator, reaper, scheduler, volumes};

pub use queue::Queue;
pub use wakes::Wakes;

/// How often every key is planned, whether or not it changed.
pub const SWEEP: Duration = Duration::from_secs(10);

/// A planner's only access to the outside.
pub struct Env<'a> {
    pub now: Timestamp,
    /// Source of new ids.
    pub rng: &'a mut dyn Rng,
}

impl Env<'_> {
    pub fn task_id(&mut self) -> TaskId {
        let mut bytes = [0; 16];
        self.rng.fill_bytes(&mut bytes);
        TaskId::for_containers(u128::from_le_bytes(bytes))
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
    /// Plans again at `at`, unless an earlier time is set already.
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
    /// It plans by the time of day, and not by the cluster's time.
    const FOLLOWS_TIME_OF_DAY: bool = false;
    fn keys(&self, state: &State) -> Vec<Self::Key>;
    /// The keys that a change may concern.
    fn touched(&self, touched: &Touched, state: &State) -> Vec<Self::Key>;
    fn wakes(&self) -> Option<Arc<Wakes<Self::Key>>> {
        None
    }

    /// Plans one key.
    fn plan(&mut self, state: &State, key: Self::Key, env: &mut Env<'_>) -> Plan;
    /// The changes that show an operator why `key` cannot be planned.
    fn report(&self, _state: &State, _key: Self::Key, _defect: &str) -> Vec<Group> {
        Vec::new()
    }
}

/// What runs planners: the leader on the replicated log, or a [`crate::world::World`] in memory.
pub trait Runner {
    fn run<P: Planner>(&mut self, planner: P);
}

/// Starts every planner of the core. A runner that runs one at a time keeps this order.
pub fn start_planners(runner: &mut impl Runner, lease_wait: LeaseWait, reports: Arc<Reports>) {
    runner.run(allocator::Allocator::default());
    runner.run(scheduler::Scheduler::default());
    runner.run(volumes::moves::Moves::default());
    runner.run(Protector::new(lease_wait));
    runner.run(cron::Schedules);
    runner.run(orchestrator::Orchestrator::default());
    runner.run(orchestrator::rebalance::Rebalancer::default());
    runner.run(Autoscaler::new(reports));
    runner.run(volumes::Recorder);
    runner.run(reaper::Reaper::default());
}

/// Runs a part of a plan, and returns the panic message if it panics. Every leader would fail on the same object, so
/// one object must not stop a planner.
pub fn isolate<T>(part: impl FnOnce() -> T) -> Result<T, String> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(part)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
        skep_proto::text::clip(text.unwrap_or("a panic without a message")).to_owned()
    })
}
