//! The leader's work that reaches beyond the store: to nodes, git hosts and backup targets.
//!
//! A [`Duty`] is a planner with a shell. The planner lists the jobs that a state has, and says when each is due. The
//! shell runs one job once. A [`Roster`] does the rest, under the leader's driver.
//!
//! Guarantees:
//! - Jobs run only on the leader, after the migration of the stored state. They are cancelled when its term ends.
//! - A job has one run at a time. It is planned again after each run, so its planner decides on retries.
//! - A job that has panicked is not run again while it stays listed in this term.
//!
//! A new leader knows no [`Runs`], and repeats what was interrupted. So a shell must be safe to repeat, and stores all
//! that must not be lost.

mod roster;

pub use self::roster::Roster;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_core::view::View;
use skep_proto::model::Timestamp;

/// The time of a job that waits for nothing.
pub const AT_ONCE: Timestamp = Timestamp(0);

#[async_trait]
pub trait Duty: Send + Sync + 'static {
    /// Identifies a piece of work for as long as it stays the same.
    type Job: Ord + Clone + Send + Sync + 'static;
    /// What a successful run leaves for the planner and for the next run.
    type Note: Clone + Send + Sync + 'static;
    /// Name in log messages.
    const NAME: &'static str;
    /// The shortest time between two plans, which limits their cost in a cluster that keeps changing.
    const PLAN_INTERVAL: Duration = Duration::from_secs(1);
    /// Whether a run is cancelled when its job is no longer listed.
    const CAN_CANCEL: bool = true;

    /// The jobs that exist in this state, whether or not they are due. Pure.
    fn jobs(&self, state: &Arc<View>) -> BTreeSet<Self::Job>;

    /// When a job is to run next, or `None` if it waits for a change of the state. Pure.
    fn due_at(&self, state: &Arc<View>, job: &Self::Job, runs: Runs<Self::Note>) -> Option<Timestamp>;

    /// Runs a job once, and logs its failure. The state may have changed since the plan.
    ///
    /// # Cancel safety
    /// It may be dropped at any point.
    async fn run(self: Arc<Self>, job: Self::Job, runs: Runs<Self::Note>) -> Outcome<Self::Note>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome<N> {
    Done(N),
    Failed,
}

/// How the runs of a job have ended in this term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Runs<N> {
    /// The last run that succeeded.
    pub done: Option<Done<N>>,
    /// The end of the last run, if that failed.
    pub failed_at: Option<Timestamp>,
    /// The number of failures since the last success.
    pub failures: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Done<N> {
    pub at: Timestamp,
    pub note: N,
}

impl<N> Default for Runs<N> {
    fn default() -> Self {
        Self { done: None, failed_at: None, failures: 0 }
    }
}

impl<N> Runs<N> {
    /// With one more run, which has ended at `at`.
    #[must_use]
    pub fn with(self, outcome: Outcome<N>, at: Timestamp) -> Self {
        match outcome {
            Outcome::Done(note) => Self { done: Some(Done { at, note }), failed_at: None, failures: 0 },
            Outcome::Failed => Self { done: self.done, failed_at: Some(at), failures: self.failures.saturating_add(1) },
        }
    }

    /// The earliest time of the next run, if a failure is to be followed by `pause`.
    pub fn retry_at(&self, pause: Duration) -> Timestamp {
        self.failed_at.map_or(AT_ONCE, |at| at.after(pause))
    }
}
