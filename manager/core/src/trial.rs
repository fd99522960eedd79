//! Tries the steps of a release on a copy of the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::StdRng;
use skep_cluster::ControlError;
use skep_cluster::admission::Trial;
use skep_cluster::stacks::{Action, Failure, Resolve, StackPlan, StackPlanner, Step};
use skep_cluster::state::ClusterState;
use skep_proto::model::{ServiceSpec, Timestamp};

use crate::admission::refusal::to_control_error;
use crate::admission::{addresses, ports, routes, steps};
use crate::stacks::{Executor, settle_at_once};
use crate::store::{Change, Group, State};
use crate::view::View;

pub struct StateCopy {
    state: Arc<State>,
    /// The ids of a copy are never stored.
    ids: StdRng,
}

impl StateCopy {
    pub fn of(state: Arc<State>) -> Self {
        Self { ids: StdRng::seed_from_u64(!state.index()), state }
    }
}

impl Trial for StateCopy {
    fn execute(&mut self, action: Action) -> Result<(), ControlError> {
        let network =
            if let Step::CreateNetwork(spec) = &action.step { Some(spec.annotations.name.clone()) } else { None };
        let mut next = self.state.after(steps::admit(action, &self.state, &mut self.ids)?).map_err(to_control_error)?;
        // The leader waits for the subnets of a new network before its next step.
        if let Some(network) = network.and_then(|name| next.networks().named(&name))
            && network.vni.is_none()
        {
            let text = "no subnet is free for it: remove unused networks, or name a subnet";
            let network = crate::allocator::with_subnets(&next, network, next.claims());
            let network = network.ok_or_else(|| ControlError::FailedPrecondition(text.into()))?;
            next = next.after(Group::of(Change::update(&network))).map_err(to_control_error)?;
        }
        self.state = Arc::new(next);
        Ok(())
    }

    fn settle(&mut self, planner: &dyn StackPlanner, stack: &str) -> Vec<Failure> {
        let mut turn = Turn { copy: self, planner, stack, refused: Vec::new() };
        settle_at_once(&mut turn);
        turn.refused
    }

    fn state(&self) -> Arc<dyn ClusterState> {
        Arc::new(View(Arc::clone(&self.state)))
    }

    fn rivals(&self, spec: &ServiceSpec) -> BTreeSet<String> {
        let state = &self.state;
        let all = [ports::rivals(spec, state), routes::rivals(spec, state), addresses::rivals(spec, state)];
        let names = all.into_iter().flatten().map(|service| &service.spec.annotations.name);
        names.filter(|name| **name != spec.annotations.name).cloned().collect()
    }
}

struct Turn<'a> {
    copy: &'a mut StateCopy,
    planner: &'a dyn StackPlanner,
    stack: &'a str,
    refused: Vec<Failure>,
}

impl Executor for Turn<'_> {
    fn index(&self) -> u64 {
        self.copy.state.index()
    }

    fn now(&self) -> Timestamp {
        self.copy.state.now()
    }

    async fn plan(&mut self) -> Option<StackPlan> {
        Some(self.planner.plan(&self.copy.state(), self.stack, self.now()))
    }

    async fn report(&mut self, failures: Vec<Failure>) -> Vec<Action> {
        self.refused = failures;
        Vec::new()
    }

    async fn execute(&mut self, actions: Vec<Action>, _: Resolve, _: Option<Arc<str>>) -> Vec<Result<(), Failure>> {
        let execute = |action: Action| {
            let concerns = Some(action.concerns.clone());
            self.copy.execute(action).map_err(|error| Failure { concerns, error })
        };
        actions.into_iter().map(execute).collect()
    }
}
