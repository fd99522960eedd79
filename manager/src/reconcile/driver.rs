//! Runs a reconciler until it is stopped.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use skep_proto::model::{Clock, Timestamp};
use tokio_util::sync::CancellationToken;

use super::{Env, Plan, Planner, Queue, SWEEP, Wakes, isolate};
use crate::store::{Changes, Group, Outcome, Propose, ProposeError, State, Store, Touched};

/// Pause before a key is planned again after its change was refused or not answered.
const BACKOFF: Duration = Duration::from_millis(50);

/// The execution of plans. It returns the keys to plan again without a change, and when.
pub type Round<K> = BoxFuture<'static, Vec<(K, Timestamp)>>;

/// A planner together with the way in which its plans are executed.
pub trait Reconciler: Send + 'static {
    type Key: Ord + Clone + Send + 'static;
    /// Keys in one round.
    const BATCH: usize;
    /// Rounds at a time. A key is in one of them at most.
    const ROUNDS: usize;
    fn keys(&self, state: &State) -> Vec<Self::Key>;
    fn touched(&self, touched: &Touched, state: &State) -> Vec<Self::Key>;
    fn wakes(&self) -> Option<Arc<Wakes<Self::Key>>> {
        None
    }

    fn start(&mut self, state: Arc<State>, keys: &[Self::Key], now: Timestamp) -> Round<Self::Key>;
}

/// Runs a planner whose plans are proposed as they are.
pub async fn run<P: Planner>(
    planner: P,
    store: Arc<Store>,
    proposer: Arc<dyn Propose>,
    clock: Clock,
    stop: CancellationToken,
) {
    drive(Proposing { planner, proposer, clock: Arc::clone(&clock) }, store, clock, stop).await;
}

/// Plans every key, then the keys that change, and the keys whose time has come.
pub async fn drive<R: Reconciler>(mut reconciler: R, store: Arc<Store>, clock: Clock, stop: CancellationToken) {
    let (state, mut watch) = store.view_and_watch();
    let mut queue = Queue::default();
    queue.add(reconciler.keys(&state));
    drop(state);
    let mut rounds = FuturesUnordered::new();
    let mut sweep = tokio::time::interval(SWEEP);
    sweep.reset();
    let wakes = reconciler.wakes().unwrap_or_default();
    loop {
        let now = clock();
        let keys = queue.take(R::BATCH, now);
        if !keys.is_empty() {
            rounds.push(reconciler.start(store.view(), &keys, now).map(move |again| (keys, again)));
        }
        if rounds.len() >= R::ROUNDS {
            tokio::select! {
                () = stop.cancelled() => return,
                Some((keys, again)) = rounds.next() => queue.finish(&keys, again, clock()),
            }
        }
        let wait = queue.wait(clock());
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some((keys, again)) = rounds.next() => queue.finish(&keys, again, clock()),
            next = watch.next() => {
                let Some((view, changes)) = next else { return };
                match changes {
                    Changes::All => queue.add(reconciler.keys(&view)),
                    Changes::Some(past) => {
                        queue.add(past.iter().flat_map(|touched| reconciler.touched(touched, &view)));
                    }
                }
            }
            keys = wakes.take() => queue.add(keys),
            _ = sweep.tick() => queue.add(reconciler.keys(&store.view())),
            () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
        }
    }
}

/// Plans keys on one view, and proposes their changes together.
struct Proposing<P> {
    planner: P,
    proposer: Arc<dyn Propose>,
    clock: Clock,
}

impl<P: Planner> Reconciler for Proposing<P> {
    type Key = P::Key;
    const BATCH: usize = 256;
    const ROUNDS: usize = 1;

    fn keys(&self, state: &State) -> Vec<P::Key> {
        self.planner.keys(state)
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<P::Key> {
        self.planner.touched(touched, state)
    }

    fn wakes(&self) -> Option<Arc<Wakes<P::Key>>> {
        self.planner.wakes()
    }

    fn start(&mut self, state: Arc<State>, keys: &[P::Key], now: Timestamp) -> Round<P::Key> {
        let mut work: Vec<(P::Key, Group)> = Vec::new();
        let mut again: Vec<_> = Vec::new();
        for &key in keys {
            let planned = isolate(|| self.planner.plan(&state, key, &mut Env { now, rng: &mut rand::rng() }));
            let plan = planned.unwrap_or_else(|defect| {
                tracing::error!(planner = P::NAME, defect, "an object cannot be planned");
                Plan { groups: self.planner.report(&state, key, &defect), recheck_at: None }
            });
            work.extend(plan.groups.into_iter().map(|group| (key, group)));
            again.extend(plan.recheck_at.map(|at| (key, at)));
        }
        let proposals = join_all(work.into_iter().map(|(key, group)| {
            let proposer = Arc::clone(&self.proposer);
            async move { (key, proposer.propose(group).await) }
        }));
        let clock = Arc::clone(&self.clock);
        Box::pin(async move {
            for (key, outcome) in proposals.await {
                match outcome {
                    Ok(Outcome::Applied { .. }) => {}
                    Ok(Outcome::Refused(refusal)) => {
                        tracing::debug!(planner = P::NAME, %refusal, "a change was refused; planning again");
                        again.push((key, clock().after(BACKOFF)));
                    }
                    // Another attempt would be refused too, until the object changes.
                    Err(ProposeError::Refused(reason)) => {
                        tracing::error!(planner = P::NAME, reason, "a change cannot be proposed");
                    }
                    Err(error) => {
                        tracing::debug!(planner = P::NAME, %error, "a change could not be proposed; planning again");
                        again.push((key, clock().after(BACKOFF)));
                    }
                }
            }
            again
        })
    }
}
