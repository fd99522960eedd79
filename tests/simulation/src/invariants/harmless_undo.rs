//! An undo never breaks a service that served. This holds for the undo of a release, and for the automatic rollback of
//! one of its services.
//!
//! | the stack | after a failure |
//! |---|---|
//! | has storage | a service whose new version works stays, and so does a living container with storage |
//! | has never had any | all services return |
//! | any | nothing is undone for a one-off that no service waits for |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::ensure;
use skep_agent::executor::TaskUnit;
use skep_proto::model::stack::release::{Cause, Failure, Part, Release, State};
use skep_proto::model::{Service, TaskId, TaskState};

use super::Invariant;
use super::justified_stops::DELAY;
use super::releases::{self, has_ended_badly, is_rolled_back};
use crate::machine::Machine;
use crate::machine::containers::{Deed, Program, volumes_of};
use crate::observed::Observed;
use crate::situation::Situation;
use crate::work::project;
use crate::work::specs::STACK;
use crate::world::World;
use crate::{sys, trace};

/// In a calm cluster, the leader acts on what happened this long ago.
const REACTION: Duration = Duration::from_millis(500);
/// A version has served once it was ready for this long.
const STABLE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct HarmlessUndo {
    /// Since when each task must be left alone: a container with storage from its start, another one once it serves.
    sound_since: BTreeMap<TaskId, Duration>,
    /// The specs of which a task has ended or was refused, also through a fault, by the name and version.
    failed: BTreeSet<(String, u64)>,
    has_had_storage: bool,
    /// A stack that was applied beside nodes of early releases keeps Swarm's life cycle, which replaces unhealthy tasks.
    has_had_compose_life_cycle: bool,
}

impl Invariant for HarmlessUndo {
    fn name(&self) -> &'static str {
        "an undo never breaks a service that served"
    }

    fn on_deed(&mut self, world: &World, _: &Machine, deed: &Deed) -> anyhow::Result<()> {
        match deed {
            Deed::Started(unit) if is_writer(unit) => _ = self.sound_since.insert(unit.task.id, sys::elapsed()),
            Deed::StoppedUnhealthy(unit) if is_writer(unit) && self.has_had_compose_life_cycle => {
                let task = world.state.as_ref().and_then(|state| state.task(unit.task.id));
                let is_wanted = task.is_some_and(|task| task.desired <= TaskState::Running);
                ensure!(!is_wanted || !world.is_calm(DELAY), "{} is stopped for its health", unit.spec.service_name);
            }
            Deed::Started(_) | Deed::Stopped(_) | Deed::StoppedUnhealthy(_) | Deed::LackedNetwork(_) => {}
        }
        Ok(())
    }

    fn on_state(&mut self, world: &World, before: &Observed, state: &Observed) -> anyhow::Result<()> {
        for task in state.tasks().filter(|task| task.service_name.starts_with(STACK)) {
            self.has_had_storage |= volumes_of(&task.spec).next().is_some();
            self.has_had_compose_life_cycle |= task.spec.restarts_in_place;
            if has_ended_badly(task) {
                self.failed.insert((task.service_name.clone(), task.spec_version));
            } else if task.status.state == TaskState::Running {
                self.sound_since.entry(task.id).or_insert_with(sys::elapsed);
            }
        }
        let earlier = releases::all(before)?;
        let present = releases::all(state)?;
        // No user's apply writes while the newest release is being undone.
        let is_undoing = |all: &[Release]| matches!(all.last(), Some(Release { state: State::Undoing(_), .. }));
        let has_same_newest = earlier.last().map(|one| one.number) == present.last().map(|one| one.number);
        let is_undo = has_same_newest && (is_undoing(&earlier) || is_undoing(&present));
        for old in services(before) {
            let new = state.services().get(old.id).filter(|new| !new.pending_delete);
            if new.is_none_or(|new| new.spec_version != old.spec_version)
                && (is_undo || new.is_some_and(|new| is_rolled_back(new) && !is_rolled_back(old)))
            {
                self.check_change(world, before, old)?;
            }
        }
        let was_open = earlier.last().is_some_and(|one| one.state.is_open());
        match present.last() {
            Some(release) if has_same_newest && was_open => self.check_verdict(world, state, release),
            Some(_) | None => Ok(()),
        }
    }

    fn on_new_history(&mut self) {
        self.sound_since.clear();
    }
}

impl HarmlessUndo {
    /// The cluster has replaced or removed `service` by itself.
    fn check_change(&self, world: &World, before: &Observed, service: &Service) -> anyhow::Result<()> {
        let name = &service.spec.annotations.name;
        if !has_storage(before) || self.failed.contains(&(name.clone(), service.spec_version)) {
            return Ok(());
        }
        let delay = if world.is_calm(DELAY) { REACTION } else { DELAY };
        // After a rollback it has the version of a superseded release, which the undo may skip unless it was stable.
        let delay = if is_rolled_back(service) { delay + STABLE } else { delay };
        for unit in world.machines.iter().flat_map(|machine| machine.containers.running()) {
            let program = Program::of(&unit.spec.task);
            let is_new = (unit.spec.key.service, unit.spec.key.version) == (service.id, service.spec_version);
            let is_wanted = before.task(unit.task.id).is_some_and(|task| task.desired == TaskState::Running);
            let is_sound = self.sound_since.get(&unit.task.id).is_some_and(|since| *since + delay <= sys::elapsed());
            let lives_on = !matches!(program, Program::Crashes | Program::Completes);
            ensure!(
                !(is_new && is_wanted && is_sound && lives_on),
                "{name} is undone, although its task {} runs {program:?}",
                unit.task.id
            );
        }
        Ok(())
    }

    fn check_verdict(&self, world: &World, state: &Observed, release: &Release) -> anyhow::Result<()> {
        let (State::Undone(failure) | State::Failed(failure)) = &release.state else { return Ok(()) };
        let Some(asked) = world.ledger.lock().releases.get(&release.number).cloned() else { return Ok(()) };
        let is_own = |name: &String| matches!(release.services.get(name), Some(Part::Created | Part::Changed));
        let is_new = |service: &&Service| {
            let name = &service.spec.annotations.name;
            is_own(name) && asked.get(name) == Some(&service.spec.task.containers[0].image)
        };
        let staying: Vec<_> = services(state).filter(is_new).collect();
        let mut servers = staying.iter().filter(|service| !project::is_one_off(&service.spec.annotations.name));
        if project::is_report(&failure.service) {
            let has_flaw = |image: &String| !Program::of_image(image).works();
            let has_other_cause = asked.iter().any(|(name, image)| !project::is_report(name) && has_flaw(image));
            // What a user has removed is gone without an undo.
            let is_removed = failure.cause == Cause::Removed;
            if world.is_calm(DELAY) && release.supersedes.is_empty() && !has_other_cause && !is_removed {
                let undone = asked.keys().filter(|name| is_own(name)).count() - staying.len();
                ensure!(undone == 0, "{undone} services are undone for {}", failure.service);
                trace::reach(Situation::OneOffFailedAlone);
            }
        } else if has_storage(state) {
            if !failure.undo.is_empty() && servers.clone().next().is_some() {
                trace::reach(Situation::UndoKeptService);
            }
            if failure.cause == Cause::Stalled && servers.any(|one| volumes_of(&one.spec.task).next().is_some()) {
                trace::reach(Situation::StalledWriterKept);
            }
        } else if !self.has_had_storage && must_return(release, failure) {
            let names: Vec<_> = servers.map(|service| &service.spec.annotations.name).collect();
            ensure!(names.is_empty(), "{names:?} stay at the failed release {} without storage", release.number);
            trace::reach(Situation::AllServicesReturned);
        }
        Ok(())
    }
}

/// Whether the release has failed through a service of its own, and has an earlier version that runs.
fn must_return(release: &Release, failure: &Failure) -> bool {
    release.can_undo
        && failure.undo.error.is_none()
        && !matches!(failure.cause, Cause::Incomplete | Cause::Removed)
        && matches!(release.services.get(&failure.service), Some(Part::Created | Part::Changed))
        && release.services.values().any(|part| *part == Part::Changed)
}

fn services(state: &Observed) -> impl Iterator<Item = &Service> {
    let all = state.services().values().map(|service| &**service);
    all.filter(|service| service.spec.annotations.name.starts_with(STACK) && !service.pending_delete)
}

fn has_storage(state: &Observed) -> bool {
    services(state).any(|service| volumes_of(&service.spec.task).next().is_some())
}

fn is_writer(unit: &TaskUnit) -> bool {
    unit.spec.service_name.starts_with(STACK) && volumes_of(&unit.spec.task).next().is_some()
}
