//! Runs the planners of stacks.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::ControlError;
use skep_proto::model::Timestamp;

use super::World;
use crate::admission::refusal::to_control_error;
use crate::admission::steps::admit;
use crate::stacks::{Action, Executor, Failure, Resolve, StackPlan, StackPlanner, settle_at_once};
use crate::store::{Group, Outcome, State};
use crate::view::View;

/// What was last seen of each stack, by the position of its planner and its name.
#[derive(Default)]
pub(super) struct Survey {
    index: u64,
    stacks: BTreeMap<(usize, String), Seen>,
}

#[derive(Clone, Copy)]
struct Seen {
    fingerprint: u64,
    due: Option<Timestamp>,
}

impl Survey {
    pub fn next(&self) -> Option<Timestamp> {
        self.stacks.values().filter_map(|seen| seen.due).min()
    }
}

impl World {
    /// The state as APIs and the planners of stacks see it, at the present time.
    pub fn cluster_state(&self) -> Arc<View> {
        Arc::new(View(Arc::new(self.state.at(self.now, self.now))))
    }

    /// Admits and commits one step.
    pub fn execute(&mut self, action: Action) -> Result<(), ControlError> {
        self.commit(|state, rng| admit(action, state, rng))
    }

    /// Commits what a function of the admission returns for the present state.
    pub fn commit(
        &mut self,
        admit: impl FnOnce(&State, &mut dyn rand::Rng) -> Result<Group, ControlError>,
    ) -> Result<(), ControlError> {
        self.commit_if_any(|state, rng| admit(state, rng).map(Some))
    }

    /// The same for a function that may find nothing to do.
    pub fn commit_if_any(
        &mut self,
        admit: impl FnOnce(&State, &mut dyn rand::Rng) -> Result<Option<Group>, ControlError>,
    ) -> Result<(), ControlError> {
        let Some(group) = admit(&self.state.at(self.now, self.now), &mut self.rng)? else { return Ok(()) };
        match self.propose(vec![group]).remove(0) {
            Outcome::Applied { .. } => Ok(()),
            Outcome::Refused(refusal) => Err(to_control_error(refusal)),
        }
    }

    /// Settles the stacks that have changed, or whose time has come. Returns whether that has changed the state.
    pub fn settle_stacks(&mut self) -> bool {
        let index = self.state.index();
        let now = self.now;
        if std::mem::replace(&mut self.stacks.index, index) != index {
            let known = std::mem::take(&mut self.stacks.stacks);
            for (position, planner) in self.stack_planners.iter().enumerate() {
                for (stack, fingerprint) in planner.fingerprints(&self.cluster_state()) {
                    let key = (position, stack);
                    let same = known.get(&key).filter(|seen| seen.fingerprint == fingerprint);
                    self.stacks.stacks.insert(key, same.copied().unwrap_or(Seen { fingerprint, due: Some(now) }));
                }
            }
        }
        let mut stacks = std::mem::take(&mut self.stacks.stacks);
        for ((position, stack), seen) in stacks.iter_mut().filter(|(_, seen)| seen.due.is_some_and(|at| at <= now)) {
            let planner = Arc::clone(&self.stack_planners[*position]);
            seen.due = settle_at_once(&mut Turn { world: self, planner, stack });
        }
        self.stacks.stacks = stacks;
        self.state.index() != index
    }
}

struct Turn<'a> {
    world: &'a mut World,
    planner: Arc<dyn StackPlanner>,
    stack: &'a str,
}

impl Executor for Turn<'_> {
    fn index(&self) -> u64 {
        self.world.state.index()
    }

    fn now(&self) -> Timestamp {
        self.world.now
    }

    async fn plan(&mut self) -> Option<StackPlan> {
        Some(self.planner.plan(&self.world.cluster_state(), self.stack, self.now()))
    }

    async fn report(&mut self, failures: Vec<Failure>) -> Vec<Action> {
        self.planner.report(&self.world.cluster_state(), self.stack, &failures, self.now())
    }

    /// Executes the actions in reverse, so that no code comes to rely on their order.
    async fn execute(&mut self, actions: Vec<Action>, _: Resolve) -> Vec<Result<(), Failure>> {
        let execute = |action: Action| {
            let concerns = Some(action.concerns.clone());
            self.world.execute(action).map_err(|error| Failure { concerns, error })
        };
        actions.into_iter().rev().map(execute).collect()
    }
}
