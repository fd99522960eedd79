//! Runs the leader's planners one after the other.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_proto::model::Timestamp;

use super::{MAX_ROUNDS, World};
use crate::allocator::Allocator;
use crate::reconcile::{Env, Plan, Planner, Queue, Runner, SWEEP, start_planners};
use crate::store::{Outcome, State, Touched};

pub(super) struct Planners {
    all: Vec<Box<dyn Queued>>,
    next_sweep: Timestamp,
}

/// A planner with the keys that wait for it.
trait Queued: Send {
    fn name(&self) -> &'static str;
    fn add_all(&mut self, state: &State);
    fn add_touched(&mut self, touched: &Touched, state: &State);
    /// Plans the keys that are due.
    fn plan(&mut self, state: &State, env: &mut Env<'_>) -> Plan;
    fn wait(&self, now: Timestamp) -> Option<Duration>;
}

impl<P: Planner> Queued for (P, Queue<P::Key>) {
    fn name(&self) -> &'static str {
        P::NAME
    }

    fn add_all(&mut self, state: &State) {
        self.1.add(self.0.keys(state));
    }

    fn add_touched(&mut self, touched: &Touched, state: &State) {
        self.1.add(self.0.touched(touched, state));
    }

    fn plan(&mut self, state: &State, env: &mut Env<'_>) -> Plan {
        let (planner, queue) = self;
        let keys = queue.take(usize::MAX, env.now);
        let mut all = Plan::default();
        let mut again = Vec::new();
        for &key in &keys {
            let plan = planner.plan(state, key, env);
            all.groups.extend(plan.groups);
            if let Some(at) = plan.recheck_at {
                all.recheck(at);
                again.push((key, at));
            }
        }
        queue.finish(&keys, again, env.now);
        all
    }

    fn wait(&self, now: Timestamp) -> Option<Duration> {
        self.1.wait(now)
    }
}

impl Runner for Planners {
    fn run<P: Planner>(&mut self, planner: P) {
        self.all.push(Box::new((planner, Queue::default())));
    }
}

impl Planners {
    pub fn new(lease_wait: Arc<Mutex<Duration>>) -> Self {
        let mut planners = Self { all: Vec::new(), next_sweep: Timestamp(0) };
        start_planners(&mut planners, Arc::new(move |_| *lease_wait.lock()), Arc::default());
        planners
    }

    fn active<'a>(&'a mut self, paused: &'a [&str]) -> impl Iterator<Item = &'a mut Box<dyn Queued>> {
        self.all.iter_mut().filter(|planner| !paused.contains(&planner.name()))
    }
}

impl World {
    /// The plans of all planners for all keys of the present state.
    pub fn plans(&mut self) -> Plan {
        let state = self.view();
        let allocated = self.allocator.plan_missing(&state);
        assert_eq!(allocated, Allocator::default().plan_missing(&state), "a new leader plans the same");
        *self.shared_lease_wait.lock() = self.lease_wait;
        self.touched.clear();
        let mut env = Env { now: self.now, rng: &mut self.rng };
        let mut all = Plan::default();
        for planner in self.planners.active(&self.paused) {
            planner.add_all(&state);
            let plan = planner.plan(&state, &mut env);
            all.groups.extend(plan.groups);
            if let Some(at) = plan.recheck_at {
                all.recheck(at);
            }
        }
        all
    }

    /// Does what the leader does after a change or a timer: it plans only the keys that are due, until nothing is left.
    /// No agent acts. Returns when to call it again without a change.
    pub fn react(&mut self) -> Timestamp {
        for _ in 0..MAX_ROUNDS {
            self.run_due_planners();
            if !self.settle_stacks() {
                let now = self.now;
                let sweep = self.planners.next_sweep;
                let waits = self.planners.active(&self.paused).filter_map(|planner| planner.wait(now));
                let next = waits.map(|wait| now.after(wait)).chain(self.stacks.next()).fold(sweep, Timestamp::min);
                return next.max(Timestamp(now.0 + 1));
            }
        }
        panic!("the stacks do not settle");
    }

    pub(super) fn run_due_planners(&mut self) {
        *self.shared_lease_wait.lock() = self.lease_wait;
        if self.now >= self.planners.next_sweep {
            self.planners.next_sweep = self.now.after(SWEEP);
            self.planners.active(&self.paused).for_each(|planner| planner.add_all(&self.state));
        }
        for _ in 0..MAX_ROUNDS {
            let index = self.state.index();
            (0..self.planners.all.len()).for_each(|position| self.run_planner(position));
            if self.state.index() == index {
                return;
            }
        }
        panic!("planning does not settle: {:?}", self.plans());
    }

    fn run_planner(&mut self, position: usize) {
        for touched in std::mem::take(&mut self.touched) {
            self.planners.active(&self.paused).for_each(|planner| planner.add_touched(&touched, &self.state));
        }
        let plan = self.planners.all[position].plan(&self.state, &mut Env { now: self.now, rng: &mut self.rng });
        if !plan.groups.is_empty() && self.propose(plan.groups).iter().any(|one| matches!(one, Outcome::Refused(_))) {
            self.planners.all[position].add_all(&self.state);
        }
    }
}
