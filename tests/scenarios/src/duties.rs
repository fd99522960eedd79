//! The leader's duties for the backups of stacks, with the product's planners and rosters.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_backend::repositories::Repositories;
use skep_control::Documents;
use skep_control::duties::{Duty, Roster};
use skep_control::protection::{PointWork, StateEdit};
use skep_core::admission::services;
use skep_core::reconcile::Env;
use skep_core::store::State;
use skep_proto::ControlError;
use skep_proto::model::ServiceId;
use skep_proto::model::backup::StateBackupRequest;
use skep_stack::Stacks;
use skep_stack::protection::{Keeper, Schedules};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::Cluster;

/// Begins a term, which ends when the result is dropped.
pub fn begin_term(cluster: &Arc<Cluster>, stacks: Stacks) -> JoinSet<()> {
    let mut term = JoinSet::new();
    term.spawn(drive(Arc::clone(cluster), Schedules { documents: cluster.clone(), objects: None }));
    term.spawn(drive(Arc::clone(cluster), Keeper::new(cluster.clone(), stacks)));
    term
}

async fn drive(cluster: Arc<Cluster>, duty: impl Duty) {
    let run_has_ended = Arc::new(Notify::new());
    let notified = Arc::clone(&run_has_ended);
    let clock = Arc::clone(&cluster);
    let mut roster = Roster::new(Arc::new(duty), Arc::new(move || clock.now()), move || notified.notify_one());
    let mut settled = cluster.settled.subscribe();
    loop {
        let next = roster.plan(cluster.now(), || cluster.state());
        tokio::select! {
            biased;
            _ = settled.changed() => {}
            () = run_has_ended.notified() => {}
            () = sleep(next.map_or(Duration::MAX, |at| at.since(cluster.now()))) => {}
        }
    }
}

#[async_trait]
impl PointWork for Cluster {
    /// The tasks of a term end with it, so all that still run are the leader's.
    fn term_led(&self) -> Option<u64> {
        Some(1)
    }

    fn repositories(&self) -> &dyn Repositories {
        &self.target
    }

    fn whole_state(&self) -> Arc<State> {
        self.change(|world| world.view())
    }

    async fn commit(&self, edit: StateEdit<'_>) -> Result<(), ControlError> {
        let now = self.now();
        self.change(|world| world.commit_if_any(|state, rng| Ok(edit(state, &mut Env { now, rng })?)))
    }

    async fn remove_service(&self, id: ServiceId) -> Result<(), ControlError> {
        self.remove(&id.to_string())
    }

    /// The managers' state is not backed up here.
    async fn back_up_managers(&self, _: StateBackupRequest) -> Result<(), ControlError> {
        Ok(())
    }
}

impl Cluster {
    /// Removes a service by its name or its id.
    pub fn remove(&self, name: &str) -> Result<(), ControlError> {
        self.change(|world| {
            world.commit(|state, rng| services::remove_for_client(&*services::find(state, name)?, state, rng))
        })
    }
}
