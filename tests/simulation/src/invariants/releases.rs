//! Each release gets one verdict, and it is true, whichever manager leads and whatever happens to its client.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use skep_proto::model::document::Kind;
use skep_proto::model::service::UpdateState;
use skep_proto::model::stack::release::{Cause, Failure, Part, Release, State};
use skep_proto::model::status::Reason;
use skep_proto::model::{NodeState, Service, Task, TaskState, pre_deploy};

use super::Invariant;
use crate::machine::Machine;
use crate::machine::containers::{Deed, Program};
use crate::observed::Observed;
use crate::situation::Situation;
use crate::trace;
use crate::work::project;
use crate::work::specs::STACK;
use crate::world::World;

pub const NAME: &str = "a release gets one true verdict";

/// A release without progress fails after this time.
pub const STALL: Duration = Duration::from_secs(600);

/// What a client has asked for, by the names of the services.
pub type Images = BTreeMap<String, String>;

#[derive(Default)]
pub struct Releases {
    /// The service and the image of each container that has really run.
    started: BTreeSet<(String, String)>,
    /// The specs of which a task or a pre-deploy step has failed, by the service's name and the version.
    failed: BTreeSet<(String, u64)>,
    /// The latest spec version of each service, apart from automatic rollbacks.
    attempted: BTreeMap<String, u64>,
    /// Images that have run for 4 s as far as the managers knew: a silent node or a slow disk can hide a crash.
    seemed_stable: BTreeSet<String>,
}

impl Invariant for Releases {
    fn name(&self) -> &'static str {
        NAME
    }

    fn on_deed(&mut self, _: &World, _: &Machine, deed: &Deed) -> anyhow::Result<()> {
        if let Deed::Started(unit) = deed {
            self.started.insert((unit.spec.service_name.clone(), unit.spec.task.containers[0].image.clone()));
        }
        Ok(())
    }

    fn on_state(&mut self, world: &World, before: &Observed, state: &Observed) -> anyhow::Result<()> {
        for task in state.tasks().filter(|task| task.service_name.starts_with(STACK) && has_failed(state, task)) {
            self.failed.insert((task.service_name.clone(), pre_deploy::without_step(task.spec_version)));
        }
        let seems_stable = |task: &&Task| {
            task.status.state == TaskState::Running
                && task.status.reason.is_none()
                && state.now().since(task.meta.updated_at).as_secs() >= 4
        };
        let of_stack = before.tasks().filter(|task| task.service_name.starts_with(STACK));
        self.seemed_stable.extend(of_stack.filter(seems_stable).map(|task| task.spec.containers[0].image.clone()));
        for document in state.documents().named_with_prefix(&Kind::Release.path(STACK, "")) {
            let earlier = before.documents().get(document.id);
            if earlier.is_some_and(|earlier| earlier.content == document.content) {
                continue;
            }
            let release: Release = document.read()?;
            let earlier: Option<Release> = earlier.map(|one| one.read()).transpose()?;
            // A release with a verdict is written again when it is converted.
            if let Some(earlier) = earlier.as_ref().filter(|one| !one.state.is_open()) {
                let verdict = |one: &Release| (one.state.word(), one.state.failure().map(ToString::to_string));
                ensure!(verdict(&release) == verdict(earlier), "{earlier:?} has become {release:?}");
                continue;
            }
            trace::detail(format_args!("release {} is {:?}", release.number, release.state));
            let asked = world.ledger.lock().releases.get(&release.number).cloned();
            self.check(&release, asked.as_ref(), [before, state]).with_context(|| format!("{release:?}"))?;
            // Only the first verdict is judged, because an undo changes the specs.
            if let Some(failure) = release.state.failure()
                && earlier.is_none_or(|one| one.state == State::Running)
            {
                let checked = self.check_cause(&release, failure, asked.is_some(), [before, state]);
                checked.with_context(|| format!("{release:?}"))?;
            }
        }
        for service in state.services().values().filter(|service| !service.pending_delete && !is_rolled_back(service)) {
            self.attempted.insert(service.spec.annotations.name.clone(), service.spec_version);
        }
        Ok(())
    }
}

impl Releases {
    /// `asked` is `None` if no client has had an answer. The verdict came between the two `states`.
    fn check(&self, release: &Release, asked: Option<&Images>, states: [&Observed; 2]) -> anyhow::Result<()> {
        let has = |state: &Observed, name: &str, image: &str| {
            state.services().named(name).is_some_and(|service| service.spec.task.containers[0].image == image)
        };
        let writes = |one: &Release, name: &str| matches!(one.services.get(name), Some(Part::Created | Part::Changed));
        let written = asked.into_iter().flatten().filter(|(name, _)| writes(release, name));
        match &release.state {
            State::Running | State::Undoing(_) | State::Failed(_) => {}
            State::Succeeded => {
                for (name, image) in written {
                    ensure!(states.iter().any(|state| has(state, name, image)), "{name} does not have {image}");
                    ensure!(self.started.contains(&(name.clone(), image.clone())), "{image} of {name} has never run");
                    ensure!(
                        Program::of_image(image) != Program::Crashes || self.seemed_stable.contains(image),
                        "{name} crashes"
                    );
                }
                trace::reach(Situation::StackApplied);
            }
            State::Superseded { .. } => trace::reach(Situation::ReleaseSuperseded),
            State::Undone(Failure { undo, .. }) => {
                // The next release may ask for the same image.
                let next = all(states[1])?.into_iter().find(|one| one.supersedes.contains_key(&release.number));
                let is_undone = |name: &str| {
                    (undo.removed.contains(name) || undo.restored.contains(name))
                        && !next.as_ref().is_some_and(|next| writes(next, name))
                };
                for (name, image) in written.filter(|(name, _)| is_undone(name)) {
                    ensure!(!states.iter().all(|state| has(state, name, image)), "{name} still has {image}");
                }
                trace::reach(Situation::ReleaseUndone);
            }
        }
        Ok(())
    }

    /// The service that is blamed must have failed at the version that the release gave it, or waited for one that has.
    fn check_cause(
        &self,
        release: &Release,
        Failure { cause, service: name, .. }: &Failure,
        is_acknowledged: bool,
        states: [&Observed; 2],
    ) -> anyhow::Result<()> {
        let services = states.map(|state| state.services().named(name).filter(|service| !service.pending_delete));
        let has_failed = |name: &String| {
            let present = states[1].services().named(name).filter(|service| !is_rolled_back(service));
            let mut versions = self.attempted.get(name).copied().into_iter().chain(present.map(|one| one.spec_version));
            versions.any(|version| self.failed.contains(&(name.clone(), version)))
        };
        match cause {
            Cause::Incomplete => ensure!(!is_acknowledged, "it was refused halfway"),
            Cause::RolledBack | Cause::Paused => {
                let mut dependencies = self.attempted.keys().filter(|other| project::is_dependency(other));
                ensure!(has_failed(name) || dependencies.any(has_failed), "no new task of {name} has failed");
            }
            Cause::GaveUp | Cause::CrashLoop => ensure!(has_failed(name), "no new task of {name} has failed"),
            Cause::Removed => ensure!(services.iter().any(Option::is_none), "{name} was not removed"),
            Cause::Stalled => {
                let age = release.written.map(|written| states[1].now().since(written.at));
                ensure!(age.is_some_and(|age| age >= STALL), "it has stalled after {age:?}");
                let serves = |service: &Service| {
                    let is_new = |task: &Task| task.spec_version == service.spec_version;
                    states[0].tasks_of_service(service.id).into_iter().any(|task| is_new(task) && task.is_ready())
                };
                ensure!(!services[0].is_some_and(|service| serves(service)), "{name} serves");
            }
        }
        Ok(())
    }
}

fn has_failed(state: &Observed, task: &Task) -> bool {
    let is_node_lost =
        task.node.is_some_and(|node| state.nodes().get(node).is_none_or(|node| node.state != NodeState::Ready));
    // A pre-deploy step is not repeated, so it has also failed if it was stopped or its node is lost.
    let is_cut_short = pre_deploy::is_step(task.spec_version)
        && task.status.state != TaskState::Complete
        && (is_node_lost || task.desired > TaskState::Running || task.status.state.is_terminal());
    is_cut_short || has_ended_badly(task) || matches!(task.status.reason, Some(Reason::Unhealthy { .. }))
}

/// Whether its container has crashed, or could not start. One that is restarted in place crashes without its task.
pub(super) fn has_ended_badly(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
        || task.in_place().is_some_and(|status| status.last_crash().is_some())
}

/// Whether the cluster has returned it to its previous spec by itself.
pub(super) fn is_rolled_back(service: &Service) -> bool {
    use UpdateState::{RollbackCompleted, RollbackPaused, RollbackStarted};
    let update = service.update_status.as_ref().map(|status| status.state);
    service.previous.is_none() && matches!(update, Some(RollbackStarted | RollbackPaused | RollbackCompleted))
}

/// Oldest first.
pub(super) fn all(state: &Observed) -> anyhow::Result<Vec<Release>> {
    let prefix = Kind::Release.path(STACK, "");
    Ok(state.documents().named_with_prefix(&prefix).map(|document| document.read()).collect::<Result<_, _>>()?)
}

/// Whether a release has no verdict yet.
pub fn is_open(world: &World) -> anyhow::Result<bool> {
    let state = world.state.as_deref().context("there is no state")?;
    Ok(all(state)?.iter().any(|release| release.state.is_open()))
}

/// For convergence. `may_wait` says that a service of the stack waits for an operator.
pub fn have_verdicts(world: &World, state: &Observed, may_wait: bool) -> anyhow::Result<()> {
    if let Some(number) = world.ledger.lock().releases.keys().next_back() {
        state.documents().named(&Release::path(STACK, *number)).with_context(|| format!("release {number} is lost"))?;
    }
    for release in all(state)? {
        ensure!(may_wait || !release.state.is_open(), "release {} is {:?}", release.number, release.state);
    }
    Ok(())
}
