//! The parts that run only while this manager leads.

use std::sync::Arc;

use skep_backend::authority::Authority;
use skep_io::task::erase;
use skep_io::thread::Workers;
use skep_proto::model::NodeId;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::clock::Clocks;
use crate::control::Control;
use crate::dispatcher::Dispatcher;
use crate::gateway::certificates::{self, Certificates};
use crate::gateway::way_in::keeper::Keeper;
use crate::leases::Grants;
use crate::membership;
use crate::raft::Raft;
use crate::reconcile::{self, DutyDriver, Planner, Runner, start_planners};
use crate::stacks::StackParts;
use crate::store::{Propose, Store};
use crate::upgrade::Migration;

pub struct Leader {
    pub node: NodeId,
    pub store: Arc<Store>,
    pub raft: Raft,
    pub proposer: Arc<dyn Propose>,
    pub clocks: Clocks,
    pub control: Arc<Control>,
    pub stacks: StackParts,
    pub migration: Arc<Migration>,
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
            let lead = async {
                if let Some(term) = term {
                    tracing::info!(term, "this manager leads");
                    self.grants.begin_term();
                    self.migration.complete().await;
                    self.start(&mut parts, &term_end);
                }
                std::future::pending().await
            };
            let continues = tokio::select! {
                // First, so that each term begins, however short it is.
                biased;
                continues = lead => continues,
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
        let mut term = Term { leader: self, parts, stop };
        let grants = Arc::clone(&self.grants);
        start_planners(&mut term, Arc::new(move |volume| grants.remaining(volume)), self.dispatcher.reports());
        term.run(crate::ca::rotation::Rotation);
        parts.spawn(erase(Arc::clone(&self.control).run_state_backups(stop.clone())));
        parts.spawn(erase(reconcile::drive(
            self.certificates(),
            Arc::clone(&self.store),
            Arc::clone(&self.clocks.wall),
            stop.clone(),
        )));
        let store = Arc::clone(&self.store);
        let proposer = Arc::clone(&self.proposer);
        let clock = Arc::clone(&self.clocks.cluster);
        parts.spawn(erase(Keeper::new(store, proposer, Arc::clone(&self.way_in), clock).run(stop.clone())));
        let store = Arc::clone(&self.store);
        let control = Arc::clone(&self.control);
        let clock = Arc::clone(&self.clocks.cluster);
        parts.spawn(erase(crate::stacks::run(self.stacks.clone(), store, control, clock, self.workers, stop.clone())));
        if let Some(duties) = self.stacks.duties.clone() {
            let driver = self.duty_driver(stop.clone());
            parts.spawn(erase(async move { duties.run(driver).await }));
        }
        let store = Arc::clone(&self.store);
        let proposer = Arc::clone(&self.proposer);
        parts.spawn(erase(membership::role::run(store, self.raft.clone(), proposer, stop.clone())));
    }

    fn duty_driver(&self, stop: CancellationToken) -> DutyDriver {
        let store = Arc::clone(&self.store);
        let clock = Arc::clone(&self.clocks.cluster);
        DutyDriver { store, clock, control: self.control.clone(), points: self.control.clone(), node: self.node, stop }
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
}

/// Runs each planner in a task of its own, until the term ends.
struct Term<'a> {
    leader: &'a Leader,
    parts: &'a mut JoinSet<()>,
    stop: &'a CancellationToken,
}

impl Runner for Term<'_> {
    fn run<P: Planner>(&mut self, planner: P) {
        let Leader { store, proposer, clocks, .. } = self.leader;
        let clock = Arc::clone(if P::FOLLOWS_TIME_OF_DAY { &clocks.wall } else { &clocks.cluster });
        let driver = reconcile::run(planner, Arc::clone(store), Arc::clone(proposer), clock, self.stop.clone());
        self.parts.spawn(erase(driver));
    }
}
