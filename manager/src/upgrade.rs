//! Brings a state that earlier releases have written to today's form, before anything reads or changes it.
//!
//! The migration is planned from the state alone and its steps name the versions that they have read. So it needs no
//! record of its progress, continues after a crash, and may run on two managers at once.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_core::admission::refusal::to_control_error;
use skep_core::admission::steps::admit;
use skep_core::stacks::Step;
use skep_core::view::View;
use skep_io::thread::Workers;
use skep_proto::ControlError;
use skep_proto::model::version::{CLUSTER_VERSION, OLDEST_VERSION, is_outdated};
use skep_proto::model::{Node, Timestamp};
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::clock::Clocks;
use crate::raft::{Raft, RaftId};
use crate::store::{Change, Group, Outcome, Propose, ProposeError, State, Store};

/// How long a call waits for the migration, and the migration for the other managers.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a round that has changed nothing.
const PAUSE: Duration = Duration::from_millis(100);
/// Rounds in a row whose first step is refused, before the rest is left as it is.
const REFUSED_ROUNDS: u32 = 20;

/// Returns the next transactions of the migration; none once the state has only today's forms.
pub type NextSteps = fn(&Arc<View>, Timestamp) -> Vec<Step>;

/// Whether the record of this member of the Raft group names a release that is too old.
pub fn is_outdated_member(state: &State, member: RaftId) -> bool {
    record_of(state, member).is_some_and(|node| is_outdated(&node.description.engine_version))
}

fn record_of(state: &State, member: RaftId) -> Option<&Arc<Node>> {
    state.managers().find(|node| node.manager.is_some_and(|manager| manager.raft_id == member))
}

/// Records the oldest supported version for each manager below it. No such manager takes part, and a dead one would
/// otherwise keep the rules of its release in force.
fn raise_versions(state: &State) -> Vec<Change> {
    let behind = state.managers().filter(|node| node.description.cluster_version < OLDEST_VERSION);
    let raise = |node: &Arc<Node>| {
        let mut node = Node::clone(node);
        node.description.cluster_version = OLDEST_VERSION;
        Change::update(&node)
    };
    behind.map(raise).collect()
}

pub struct Migration {
    pub store: Arc<Store>,
    pub raft: Raft,
    pub proposer: Arc<dyn Propose>,
    pub clocks: Clocks,
    pub workers: Workers,
    pub next_steps: NextSteps,
    /// Set once this manager has seen a state in today's form.
    pub done: SetOnce<()>,
}

/// What is left of the migration.
enum Work {
    None,
    Versions(Vec<Change>),
    Steps(Vec<Step>),
}

/// What has become of a round of the migration.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Applied,
    /// Another manager has changed the state since the plan, or the other managers have not answered.
    Unknown,
    Refused(String),
}

impl Progress {
    fn of_refusal(error: &ControlError) -> Self {
        match error {
            ControlError::OutOfSequence | ControlError::NameConflict(_) | ControlError::NotFound { .. } => {
                Self::Unknown
            }
            other => Self::Refused(other.to_string()),
        }
    }
}

impl Migration {
    /// Migrates until nothing is left. Each leader calls this before its planners begin, because a leader of the
    /// previous release may have written an old form since this manager started.
    pub async fn complete(&self) {
        let mut refused_rounds = 0;
        loop {
            let progress = match self.work().await {
                Work::None => break,
                Work::Versions(changes) => self.commit(changes.into()).await,
                Work::Steps(steps) => self.execute(steps).await,
            };
            match progress {
                Progress::Applied => refused_rounds = 0,
                Progress::Unknown => sleep(PAUSE).await,
                Progress::Refused(reason) if refused_rounds == REFUSED_ROUNDS => {
                    // A defect in the migration of one stack must not stop the whole cluster.
                    tracing::error!(reason, "a part of the stored state was not migrated");
                    break;
                }
                Progress::Refused(_) => {
                    refused_rounds += 1;
                    sleep(PAUSE).await;
                }
            }
        }
        let _ = self.done.set(());
    }

    /// Runs on every manager: waits for the migration, and then takes a snapshot whenever the cluster version has
    /// risen, so that the next start replays no entry of an earlier release.
    pub async fn follow(self: Arc<Self>, stop: CancellationToken) {
        stop.run_until_cancelled(self.keep_snapshot()).await;
    }

    async fn keep_snapshot(&self) {
        tokio::select! {
            biased;
            _ = self.done.wait() => {}
            () = self.await_leader() => {}
        }
        let mut rises = self.store.version_rises();
        loop {
            let risen_at = *rises.borrow_and_update();
            if self.raft.snapshot_index() < risen_at {
                // An error means that the member has stopped, which is reported elsewhere.
                let _ = self.raft.snapshot().await;
            }
            if rises.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until the leader has migrated the state. A leader of the previous release never does, so this manager
    /// does it in its place.
    async fn await_leader(&self) {
        loop {
            if self.raft.read_index(TIMEOUT).await.is_ok()
                && (self.is_led_by_previous_release() || matches!(self.work().await, Work::None))
            {
                return self.complete().await;
            }
            sleep(PAUSE).await;
        }
    }

    fn is_led_by_previous_release(&self) -> bool {
        let state = self.store.view();
        let leader = self.raft.leader().borrow().as_ref().map(|leader| leader.id);
        let leader = leader.filter(|leader| *leader != self.raft.id());
        let Some(leader) = leader.and_then(|leader| record_of(&state, leader)) else { return false };
        leader.description.cluster_version < CLUSTER_VERSION && !is_outdated(&leader.description.engine_version)
    }

    fn state(&self) -> Arc<State> {
        Arc::new(self.store.view().at((self.clocks.cluster)(), (self.clocks.wall)()))
    }

    async fn work(&self) -> Work {
        let state = self.state();
        let versions = raise_versions(&state);
        if !versions.is_empty() {
            return Work::Versions(versions);
        }
        let now = state.now();
        let next_steps = self.next_steps;
        let view = Arc::new(View::new(state));
        match self.workers.run(move || next_steps(&view, now)).await {
            Ok(steps) if steps.is_empty() => Work::None,
            Ok(steps) => Work::Steps(steps),
            Err(error) => {
                tracing::error!(%error, "the migration of the stored state cannot be planned");
                Work::None
            }
        }
    }

    /// Executes the steps in their order. A step may rely on those before it, so the first failure ends the round.
    async fn execute(&self, steps: Vec<Step>) -> Progress {
        tracing::info!(steps = steps.len(), "migrating the state that an earlier release has stored");
        for (position, step) in steps.into_iter().enumerate() {
            let admitted = admit(step.into(), &self.state(), &mut rand::rng());
            let progress = match admitted {
                Ok(group) => self.commit(group).await,
                Err(error) => Progress::of_refusal(&error),
            };
            if progress != Progress::Applied {
                return if position == 0 { progress } else { Progress::Applied };
            }
        }
        Progress::Applied
    }

    async fn commit(&self, group: Group) -> Progress {
        match self.proposer.propose(group).await {
            Ok(Outcome::Applied { .. }) => Progress::Applied,
            Ok(Outcome::Refused(refusal)) => Progress::of_refusal(&to_control_error(refusal)),
            Err(ProposeError::Refused(reason)) => Progress::Refused(reason),
            Err(ProposeError::NoLeader | ProposeError::Timeout) => Progress::Unknown,
        }
    }

    /// # Errors
    /// When the migration does not end in time.
    pub async fn wait(&self) -> Result<(), ProposeError> {
        match timeout(TIMEOUT, self.done.wait()).await {
            Ok(()) => Ok(()),
            Err(_) if self.raft.leader().borrow().is_none() => Err(ProposeError::NoLeader),
            Err(_) => Err(ProposeError::Refused(
                "the managers are migrating what an earlier release has stored: try again in a moment".into(),
            )),
        }
    }
}

/// The changes of clients wait for the migration.
#[async_trait]
impl Propose for Migration {
    async fn propose(&self, group: Group) -> Result<Outcome, ProposeError> {
        self.wait().await?;
        self.proposer.propose(group).await
    }
}

#[cfg(test)]
mod tests {
    use skep_core::world::World;
    use skep_proto::model::node::ManagerMembership;

    use super::*;

    fn add_manager(world: &mut World, raft_id: u64, release: &str, version: u32) {
        world.add_node(&format!("m{raft_id}"), |node| {
            node.manager = Some(ManagerMembership { raft_id, address: ([192, 0, 2, 1], 2377).into() });
            node.description.engine_version = release.into();
            node.description.cluster_version = version;
        });
    }

    #[test]
    fn a_dead_manager_keeps_no_old_rules_in_force_and_stays_refused() {
        let mut world = World::new();
        add_manager(&mut world, 1, "0.7.0", 18);
        add_manager(&mut world, 2, "0.6.0", 17);
        add_manager(&mut world, 3, "0.4.0", 15);
        world.propose(vec![raise_versions(&world.view()).into()]);
        let state = world.view();
        assert_eq!(state.cluster_version(), Some(17));
        assert_eq!(raise_versions(&state), []);
        assert_eq!([1, 2, 3, 4].map(|member| is_outdated_member(&state, member)), [false, false, true, false]);
    }
}
