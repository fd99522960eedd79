//! The parts that run only while this manager leads.

use std::sync::Arc;

use skep_backend::authority::Authority;
use skep_io::task::erase;
use skep_io::thread::Workers;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::autoscale::Autoscaler;
use crate::clock::Clocks;
use crate::control::Control;
use crate::dispatcher::Dispatcher;
use crate::gateway::certificates::{self, Certificates};
use crate::gateway::way_in::keeper::Keeper;
use crate::raft::Raft;
use crate::reconcile::{self, Planner};
use crate::stacks::StackParts;
use crate::store::{Propose, Store};
use crate::volumes::protection::Protector;
use crate::volumes::protection::leases::Grants;
use crate::{allocator, membership, orchestrator, reaper, scheduler};

pub struct Leader {
    pub store: Arc<Store>,
    pub raft: Raft,
    pub proposer: Arc<dyn Propose>,
    pub clocks: Clocks,
    pub control: Arc<Control>,
    pub stacks: StackParts,
    pub grants: Arc<Grants>,
    pub workers: Workers,
    pub dispatcher: Arc<Dispatcher>,
    pub authority: Arc<dyn Authority>,
    pub way_in: Arc<dyn skep_backend::way_in::WayInClient>,
}

impl Leader {
    pub async fn run(self, stop: CancellationToken) {
        let mut tenure = self.raft.tenure();
        loop {
            let term = *tenure.borrow_and_update();
            let term_end = stop.child_token();
            let mut parts = JoinSet::new();
            if let Some(term) = term {
                tracing::info!(term, "this manager leads");
                self.start(&mut parts, &term_end);
            }
            let continues = tokio::select! {
                () = stop.cancelled() => false,
                changed = tenure.changed() => changed.is_ok(),
            };
            term_end.cancel();
            while parts.join_next().await.is_some() {}
            if !continues {
                return;
            }
        }
    }

    fn start(&self, parts: &mut JoinSet<()>, stop: &CancellationToken) {
        self.run_planner(parts, orchestrator::Orchestrator::default(), stop);
        // A job that is due at midnight must not run at another time of day.
        let (store, proposer, wall) =
            (Arc::clone(&self.store), Arc::clone(&self.proposer), Arc::clone(&self.clocks.wall));
        parts.spawn(erase(reconcile::run(crate::cron::Schedules, store, proposer, wall, stop.clone())));
        self.run_planner(parts, allocator::Allocator::default(), stop);
        self.run_planner(parts, scheduler::Scheduler::default(), stop);
        self.run_planner(parts, crate::volumes::Recorder, stop);
        self.run_planner(parts, crate::volumes::moves::Moves::default(), stop);
        self.grants.begin_term();
        self.run_planner(parts, Protector::new(Arc::clone(&self.grants)), stop);
        parts.spawn(erase(Arc::clone(&self.control).run_state_backups(stop.clone())));
        self.run_planner(parts, Autoscaler::new(self.dispatcher.reports()), stop);
        parts.spawn(erase(reconcile::drive(
            self.certificates(),
            Arc::clone(&self.store),
            Arc::clone(&self.clocks.wall),
            stop.clone(),
        )));
        let (store, proposer, clock) =
            (Arc::clone(&self.store), Arc::clone(&self.proposer), Arc::clone(&self.clocks.cluster));
        parts.spawn(erase(Keeper::new(store, proposer, Arc::clone(&self.way_in), clock).run(stop.clone())));
        self.run_planner(parts, reaper::Reaper::default(), stop);
        self.run_planner(parts, crate::ca::rotation::Rotation, stop);
        let (store, control, clock) =
            (Arc::clone(&self.store), Arc::clone(&self.control), Arc::clone(&self.clocks.cluster));
        parts.spawn(erase(crate::stacks::run(self.stacks.clone(), store, control, clock, self.workers, stop.clone())));
        let (store, proposer) = (Arc::clone(&self.store), Arc::clone(&self.proposer));
        parts.spawn(erase(membership::role::run(store, self.raft.clone(), proposer, stop.clone())));
    }

    fn certificates(&self) -> Certificates {
        let dispatcher = Arc::clone(&self.dispatcher);
        Certificates(Arc::new(certificates::Parts {
            store: Arc::clone(&self.store),
            proposer: Arc::clone(&self.proposer),
            authority: Arc::clone(&self.authority),
            clock: Arc::clone(&self.clocks.wall),
            delivered: Box::new(move |index| {
                let dispatcher = Arc::clone(&dispatcher);
                Box::pin(async move { dispatcher.delivered(index).await })
            }),
            registering: Default::default(),
        }))
    }

    fn run_planner<P: Planner>(&self, parts: &mut JoinSet<()>, planner: P, stop: &CancellationToken) {
        let (store, proposer, clock) =
            (Arc::clone(&self.store), Arc::clone(&self.proposer), Arc::clone(&self.clocks.cluster));
        parts.spawn(erase(reconcile::run(planner, store, proposer, clock, stop.clone())));
    }
}
