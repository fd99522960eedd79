//! Runs a planner until it is stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
pub use skep_proto::model::Clock;
use skep_proto::model::Timestamp;
use tokio_util::sync::CancellationToken;

use super::{Env, Plan, Planner, SWEEP, isolate};
use crate::store::{Changes, Group, Outcome, Propose, ProposeError, Store};

/// Pause before a key is planned again after its change was refused or not answered.
const BACKOFF: Duration = Duration::from_millis(50);
/// Keys that are planned on one view before their changes are proposed.
const BATCH: usize = 256;

/// Plans every key, then the keys that change, and the keys whose time has come.
pub async fn run<P: Planner>(
    mut planner: P,
    store: Arc<Store>,
    proposer: Arc<dyn Propose>,
    clock: Clock,
    stop: CancellationToken,
) {
    let (mut state, mut watch) = store.view_and_watch();
    let mut due: BTreeSet<P::Key> = planner.keys(&state).into_iter().collect();
    let mut later: BTreeMap<P::Key, Timestamp> = BTreeMap::new();
    let mut sweep = tokio::time::interval(SWEEP);
    sweep.reset();
    loop {
        let now = clock();
        let expired: Vec<P::Key> = later.iter().filter(|(_, at)| **at <= now).map(|(key, _)| *key).collect();
        for key in expired {
            later.remove(&key);
            due.insert(key);
        }
        if !due.is_empty() {
            state = store.view();
            let keys: Vec<P::Key> = due.iter().take(BATCH).copied().collect();
            let mut work: Vec<(P::Key, Group)> = Vec::new();
            for key in keys {
                due.remove(&key);
                let planned = isolate(|| planner.plan(&state, key, &mut Env { now, rng: &mut rand::rng() }));
                let plan = planned.unwrap_or_else(|defect| {
                    tracing::error!(planner = P::NAME, defect, "an object cannot be planned");
                    Plan { groups: planner.report(&state, key, &defect), recheck_at: None }
                });
                work.extend(plan.groups.into_iter().map(|group| (key, group)));
                if let Some(at) = plan.recheck_at {
                    later.insert(key, at);
                }
            }
            let proposals = work.into_iter().map(|(key, group)| {
                let proposer = Arc::clone(&proposer);
                async move { (key, proposer.propose(group).await) }
            });
            let outcomes = tokio::select! {
                () = stop.cancelled() => return,
                outcomes = join_all(proposals) => outcomes,
            };
            for (key, outcome) in outcomes {
                match outcome {
                    Ok(Outcome::Applied { .. }) => {}
                    Ok(Outcome::Refused(refusal)) => {
                        tracing::debug!(planner = P::NAME, %refusal, "a change was refused; planning again");
                        later.insert(key, clock().after(BACKOFF));
                    }
                    // Another attempt would be refused too, until the object changes.
                    Err(ProposeError::Refused(reason)) => {
                        tracing::error!(planner = P::NAME, reason, "a change cannot be proposed");
                    }
                    Err(error) => {
                        tracing::debug!(planner = P::NAME, %error, "a change could not be proposed; planning again");
                        later.insert(key, clock().after(BACKOFF));
                    }
                }
            }
        }
        let wait = match later.values().min() {
            _ if !due.is_empty() => Some(Duration::ZERO),
            next => next.map(|at| at.since(clock())),
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            next = watch.next() => {
                let Some((view, changes)) = next else { return };
                match changes {
                    Changes::All => due.extend(planner.keys(&view)),
                    Changes::Some(past) => due.extend(past.iter().flat_map(|touched| planner.touched(touched, &view))),
                }
            }
            _ = sweep.tick() => due.extend(planner.keys(&store.view())),
            () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
        }
    }
}
