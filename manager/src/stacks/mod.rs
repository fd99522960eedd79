//! The reconciler of stacks: it runs the planners that the daemon hands in, and executes their steps.
//!
//! Steps go through the control plane, which checks them like requests of clients. Some take seconds, such as asking a
//! registry for a digest, so each stack has its own round and delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, stream};
use skep_control::stacks::PinImages;
use skep_core::stacks::{Action, Executor, Failure, Resolve, StackPlan, StackPlanner, Step, settle};
use skep_core::view::View;
use skep_io::thread::Workers;
use skep_proto::ControlError;
use skep_proto::model::{Clock, Timestamp, document};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::control::Control;
use crate::reconcile::{Duties, Reconciler, Round, drive, isolate};
use crate::store::{Kind, State, Store, Touched};

/// Longest delay before a stack that keeps changing is planned.
const MAX_DELAY: Duration = Duration::from_secs(2);
/// Steps at a time. Each waits until a majority has written it to disk, and managers write many at once.
const MAX_PARALLEL: usize = 32;
/// Stacks that are planned at a time, each on a thread. A new leader plans them all.
const MAX_THREADS: usize = 4;
/// A survey reads all services, so it is followed by a pause of this many times its duration.
const SURVEY_PAUSE: u32 = 10;

/// What the daemon supplies, since the manager reads no manifests and asks no registries.
#[derive(Clone)]
pub struct StackParts {
    pub planners: Vec<Arc<dyn StackPlanner>>,
    pub images: Arc<dyn PinImages>,
    /// `None` for a manager without a daemon.
    pub duties: Option<Arc<dyn Duties>>,
    pub migration: crate::upgrade::NextSteps,
}

/// Changes the cluster.
#[async_trait]
pub trait Execute: Send + Sync + 'static {
    async fn execute(&self, action: Action) -> Result<(), ControlError>;
}

#[async_trait]
impl Execute for Control {
    async fn execute(&self, action: Action) -> Result<(), ControlError> {
        self.execute(action).await
    }
}

pub async fn run(
    parts: StackParts,
    store: Arc<Store>,
    control: Arc<dyn Execute>,
    clock: Clock,
    workers: Workers,
    stop: CancellationToken,
) {
    let surveys = parts.planners.iter().map(|_| Survey::default()).collect();
    let threads = Semaphore::new(MAX_THREADS);
    let shell =
        Arc::new(Shell { parts, workers, threads, store: Arc::clone(&store), control, clock: Arc::clone(&clock) });
    drive(Stacks { shell, surveys }, store, clock, stop).await;
}

/// Both kinds have the position of their planner in [`StackParts::planners`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    /// Finds the stacks that have changed. An event cannot name them: a removed object no longer has its labels.
    Survey(usize),
    Stack(usize, String),
}

struct Stacks {
    shell: Arc<Shell>,
    surveys: Vec<Survey>,
}

/// When a stack has changed since it was last planned.
struct ChangeTimes {
    first: Timestamp,
    last: Timestamp,
}

/// What was last seen of one planner's stacks. A new leader starts with nothing, and so plans them all.
#[derive(Default)]
struct Survey {
    fingerprints: BTreeMap<String, u64>,
    /// The stacks that were not planned since they changed.
    changed: BTreeMap<String, ChangeTimes>,
    not_before: Timestamp,
    /// The end of [`StackPlanner::warm_up`], once the first survey has run.
    warm_at: Option<Timestamp>,
}

impl Reconciler for Stacks {
    type Key = Key;
    const BATCH: usize = 1;
    const ROUNDS: usize = 64;

    fn keys(&self, _: &State) -> Vec<Key> {
        (0..self.surveys.len()).map(Key::Survey).collect()
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<Key> {
        let concerns = |kind| matches!(kind, Kind::Document | Kind::Service | Kind::Network | Kind::Cluster);
        // The labels in a pod's record follow the pod from task to task.
        let has_records = || state.documents().named_with_prefix(document::Kind::Pod.resource()).next().is_some();
        let is_due =
            touched.objects.iter().any(|object| concerns(object.kind)) || (!touched.tasks.is_empty() && has_records());
        // Only a document gives a planner its first stack.
        let has_documents = touched.objects.iter().any(|object| object.kind == Kind::Document);
        let surveys = self.surveys.iter().enumerate();
        let due = surveys.filter(|(_, survey)| is_due && (has_documents || !survey.fingerprints.is_empty()));
        due.map(|(planner, _)| Key::Survey(planner)).collect()
    }

    fn start(&mut self, state: Arc<State>, keys: &[Key], now: Timestamp) -> Round<Key> {
        let key = keys.first().expect("a round has a key").clone();
        let again = match &key {
            Key::Survey(planner) => self.survey(*planner, state, now),
            Key::Stack(planner, stack) => {
                let Survey { changed, warm_at, .. } = &mut self.surveys[*planner];
                let shell = Arc::clone(&self.shell);
                let planner = Arc::clone(&shell.parts.planners[*planner]);
                let quiet = planner.quiet_period();
                let quiet_at =
                    changed.get(stack).map(|times| times.last.after(quiet).min(times.first.after(MAX_DELAY)));
                let quiet_at = if quiet.is_zero() { None } else { quiet_at };
                match quiet_at.max(*warm_at) {
                    Some(at) if at > now => vec![(key, at)],
                    _ => {
                        changed.remove(stack);
                        let mut turn = Turn { shell, planner, stack: stack.clone() };
                        return Box::pin(async move {
                            settle(&mut turn).await.map(|at| (key, at)).into_iter().collect::<Vec<_>>()
                        });
                    }
                }
            }
        };
        Box::pin(std::future::ready(again))
    }
}

impl Stacks {
    fn survey(&mut self, planner: usize, state: Arc<State>, now: Timestamp) -> Vec<(Key, Timestamp)> {
        let survey = &mut self.surveys[planner];
        // The limit keeps a clock that was set back from stopping the surveys.
        if now < survey.not_before && survey.not_before.since(now) <= MAX_DELAY {
            return vec![(Key::Survey(planner), survey.not_before)];
        }
        let state = Arc::new(View::new(state));
        let fingerprints = isolate(|| self.shell.parts.planners[planner].fingerprints(&state));
        let Ok(fingerprints) = fingerprints.map_err(|defect| tracing::error!(defect, "stacks cannot be listed")) else {
            return Vec::new();
        };
        let warm_up =
            if fingerprints.is_empty() { Duration::ZERO } else { self.shell.parts.planners[planner].warm_up() };
        survey.warm_at.get_or_insert(now.after(warm_up));
        let mut due = Vec::new();
        for (stack, _) in fingerprints.iter().filter(|(stack, found)| survey.fingerprints.get(*stack) != Some(found)) {
            survey.changed.entry(stack.clone()).or_insert(ChangeTimes { first: now, last: now }).last = now;
            due.push((Key::Stack(planner, stack.clone()), now));
        }
        survey.fingerprints = fingerprints;
        survey.not_before = now.after(((self.shell.clock)().since(now) * SURVEY_PAUSE).min(MAX_DELAY));
        due
    }
}

struct Shell {
    parts: StackParts,
    workers: Workers,
    threads: Semaphore,
    store: Arc<Store>,
    control: Arc<dyn Execute>,
    clock: Clock,
}

/// One round of one stack.
struct Turn {
    shell: Arc<Shell>,
    planner: Arc<dyn StackPlanner>,
    stack: String,
}

impl Executor for Turn {
    fn index(&self) -> u64 {
        self.shell.store.view().index()
    }

    fn now(&self) -> Timestamp {
        (self.shell.clock)()
    }

    async fn plan(&mut self) -> Option<StackPlan> {
        self.ask(|planner, state, stack, now| planner.plan(state, stack, now)).await
    }

    async fn report(&mut self, failures: Vec<Failure>) -> Vec<Action> {
        for Failure { error, .. } in &failures {
            tracing::debug!(stack = self.stack, %error, "a step of a stack was refused");
        }
        let report = self.ask(move |planner, state, stack, now| planner.report(state, stack, &failures, now));
        report.await.unwrap_or_default()
    }

    async fn execute(&mut self, actions: Vec<Action>, resolve: Resolve) -> Vec<Result<(), Failure>> {
        let running: Vec<_> = actions.into_iter().map(|action| self.run(action, resolve)).collect();
        stream::iter(running).buffer_unordered(MAX_PARALLEL).collect().await
    }
}

impl Turn {
    /// Calls the planner on the latest state and on a thread of its own, since large stacks take seconds. `None` if it
    /// panics.
    async fn ask<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn StackPlanner, &Arc<View>, &str, Timestamp) -> T + Send + 'static,
    ) -> Option<T> {
        let _thread = self.shell.threads.acquire().await.expect("it is never closed");
        let state = Arc::new(View::new(self.shell.store.view()));
        let planner = Arc::clone(&self.planner);
        let name = self.stack.clone();
        let now = self.now();
        let answer = self.shell.workers.run(move || call(&*planner, &state, &name, now)).await;
        answer.map_err(|error| tracing::error!(stack = self.stack, %error, "a stack cannot be planned")).ok()
    }

    async fn run(&self, mut action: Action, resolve: Resolve) -> Result<(), Failure> {
        let Shell { parts, control, .. } = &*self.shell;
        if let Step::CreateService(spec) = &mut action.step {
            parts.images.pin(spec, None, resolve).await;
        } else if let Step::UpdateService(id, _, spec) = &mut action.step {
            parts.images.pin(spec, Some(*id), resolve).await;
        }
        let concerns = Some(std::mem::take(&mut action.concerns));
        control.execute(action).await.map_err(|error| Failure { concerns, error })
    }
}

#[cfg(test)]
mod tests;
