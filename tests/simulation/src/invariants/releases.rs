//! Each release gets one verdict, and it is true, whichever manager leads and whatever happens to its client.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::{Cause, Failure, Part, Release, State};
use skep_proto::model::{Task, TaskState, release};

use super::Invariant;
use crate::machine::containers::{Deed, Program};
use crate::machine::{Machine, lock};
use crate::observed::Observed;
use crate::situation::Situation;
use crate::trace;
use crate::work::specs::STACK;
use crate::world::World;

pub const NAME: &str = "a release gets one true verdict";

/// What a client has asked for, by the names of the services.
pub type Images = BTreeMap<String, String>;

#[derive(Default)]
pub struct Releases {
    /// The service and the image of each container that has really run.
    started: BTreeSet<(String, String)>,
    /// When a task of the stack was last seen to fail, or a pre-deploy step to be lost, as an index of Raft.
    last_failure: u64,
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
        let has_failed = |task: &Task| {
            let is_cut_short = release::is_step(task.spec_version) && task.status.state != TaskState::Complete;
            // A container that is restarted in place crashes without its task.
            let has_crashed = task.in_place().is_some_and(|status| status.last_crash().is_some());
            is_cut_short || has_crashed || matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
        };
        if state.tasks().any(|task| task.service_name.starts_with(STACK) && has_failed(task)) {
            self.last_failure = state.index();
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
            if earlier.is_some_and(|earlier| earlier.meta.version == document.meta.version) {
                continue;
            }
            let (release, earlier): (Release, Option<Release>) =
                (document.read()?, earlier.map(|one| one.read()).transpose()?);
            ensure!(
                earlier.as_ref().is_none_or(|one| one.state.is_open()),
                "{earlier:?} has become {:?}",
                release.state
            );
            trace::detail(format_args!("release {} is {:?}", release.number, release.state));
            let asked = lock(&world.ledger).releases.get(&release.number).cloned();
            self.check(&release, asked.as_ref(), [before, state]).with_context(|| format!("{release:?}"))?;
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
            State::Running => {}
            State::Succeeded => {
                for (name, image) in written {
                    ensure!(states.iter().any(|state| has(state, name, image)), "{name} does not have {image}");
                    ensure!(self.started.contains(&(name.clone(), image.clone())), "{image} of {name} has never run");
                    ensure!(
                        !image.starts_with(Program::Crashes.image()) || self.seemed_stable.contains(image),
                        "{name} crashes"
                    );
                }
                trace::reach(Situation::StackApplied);
            }
            State::Superseded { .. } => trace::reach(Situation::ReleaseSuperseded),
            State::Undoing(failure) | State::Failed(failure) => self.check_cause(release, failure, asked.is_some())?,
            State::Undone(Failure { undo, .. }) => {
                // The next release may ask for the same image.
                let prefix = Kind::Release.path(STACK, "");
                let all = states[1].documents().named_with_prefix(&prefix).map(|one| one.read::<Release>());
                let next = all.flatten().find(|one| one.supersedes.contains_key(&release.number));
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

    fn check_cause(&self, release: &Release, failure: &Failure, is_acknowledged: bool) -> anyhow::Result<()> {
        match failure.cause {
            Cause::Incomplete => ensure!(!is_acknowledged, "it was refused halfway"),
            Cause::RolledBack | Cause::Paused | Cause::GaveUp | Cause::CrashLoop => {
                ensure!(
                    release.written.is_some_and(|written| written.index <= self.last_failure),
                    "no task has failed"
                );
            }
            Cause::Removed | Cause::Stalled => {}
        }
        Ok(())
    }
}

/// For convergence. `may_wait` says that a service of the stack waits for an operator.
pub fn have_verdicts(world: &World, state: &Observed, may_wait: bool) -> anyhow::Result<()> {
    if let Some(number) = lock(&world.ledger).releases.keys().next_back() {
        state.documents().named(&Release::path(STACK, *number)).with_context(|| format!("release {number} is lost"))?;
    }
    for document in state.documents().named_with_prefix(&Kind::Release.path(STACK, "")) {
        let release: Release = document.read()?;
        ensure!(may_wait || !release.state.is_open(), "release {} is {:?}", release.number, release.state);
    }
    Ok(())
}
