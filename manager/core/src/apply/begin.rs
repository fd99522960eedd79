//! The release that an accepted apply begins.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::dependency::Condition;
use skep_proto::model::stack::plan::{Plan, PlanStep};
use skep_proto::model::stack::release::{Part, Release, State};
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{Dialect, Service, ServiceSpec};
use skep_proto::reference::Reference;
use skep_proto::text::clip;

use crate::apply::{Accepted, History, NewRelease, Proposal, Takeover};
use crate::release::{
    Earlier, Member, Replaced, ReplacedByRelease, STARTED, StoredRelease, beginnings, next_number, with_network_names,
};
use crate::view::View;

/// A release has the same number as its revision, unless it repeats that revision after a later one was removed.
#[derive(Clone, Copy)]
pub struct Number {
    pub revision: u64,
    release: u64,
    /// The stack has no revision yet. Any stored releases belong to a removed stack of the same name.
    is_first: bool,
}

impl Number {
    /// `same` is the last revision, if the apply only repeats it.
    pub fn of(state: &View, stack: &str, history: &History, same: Option<u64>) -> Self {
        let mut others = StoredRelease::all(state, stack);
        let next = next_number(state, stack);
        let is_first = history.next_number() == 1;
        let last = others.pop().map(|last| last.release);
        // Plans do not see the undo of a release of the stack's other files until a release with a later number exists.
        let hides_undo = |number| others.iter().any(|one| one.undo().is_some_and(|undo| undo.apply > Some(number)));
        let new = if is_first { 1 } else { next.max(history.next_number()) };
        let (revision, release) = match (same, last.filter(|last| Some(last.revision) == same)) {
            (Some(same), None) => (same, next.max(same)),
            (Some(same), Some(last)) if !hides_undo(last.number) => (same, last.number),
            _ => (new, new),
        };
        Self { revision, release, is_first }
    }
}

/// The open release that already does what an apply without changes asks for.
pub fn running(state: &View, stack: &str, revision: u64) -> Option<u64> {
    let last = StoredRelease::last(state, stack)?.release;
    (last.state == State::Running && last.revision == revision).then_some(last.number)
}

pub fn release(
    proposal: &Proposal<'_>,
    plan: &Plan,
    accepted: &Accepted,
    number: Number,
    takeover: Takeover,
    of_open_releases: &ReplacedByRelease,
    state: &View,
) -> NewRelease {
    let now = state.now();
    let unwritten = |name: &str| match Member::of(state, name, now) {
        Some(member) if member.is_rolled_back() => Part::RolledBackBefore,
        Some(_) | None => Part::Awaited,
    };
    let mut release = Release {
        number: number.release,
        revision: number.revision,
        source: clip(proposal.source).to_owned(),
        services: accepted.awaited.iter().map(|name| (name.clone(), unwritten(name))).collect(),
        // Swarm and Kubernetes undo nothing, and a rollback is never rolled back.
        can_undo: proposal.wanted.checkout.is_some()
            || (proposal.wanted.is_amendment && proposal.wanted.has(Dialect::Compose)),
        is_amendment: proposal.wanted.is_amendment,
        is_return: proposal.wanted.returns(),
        ..Release::default()
    };
    let mut replaced: BTreeMap<_, _> = takeover.replaced().map(|one| (one.key(), one)).collect();
    let mut removed = Vec::new();
    for step in &plan.steps {
        replaced.extend(earlier(step, state).map(|one| (one.key(), one)));
        match step {
            PlanStep::MakeService { name, .. } => {
                release.services.get_mut(name).into_iter().for_each(|part| *part = Part::Created)
            }
            PlanStep::ChangeService { name, .. } => {
                release.services.get_mut(name).into_iter().for_each(|part| *part = Part::Changed)
            }
            PlanStep::RemoveService { name, .. } => removed.push(name),
            _ => {}
        }
    }
    // Files of one stack that share no service are released side by side.
    let is_concerned = |name: &String| {
        proposal.wanted.services.contains_key(name) || accepted.awaited.contains(name) || removed.contains(&name)
    };
    let has_data =
        state.services().iter().any(|one| one.spec.annotations.is_of(&plan.stack) && one.spec.task.holds_data());
    let all = StoredRelease::all(state, &plan.stack);
    let is_replaced = |one: &StoredRelease| number.is_first || one.release.number == number.release;
    let open = all.iter().filter(|one| one.release.state.is_open());
    for other in open.filter(|one| is_replaced(one) || one.release.services.keys().any(is_concerned)) {
        // A script may apply again as soon as it sees the tasks run.
        let is_serving = crate::release::status::of_release(state, other, now.after(STARTED)).is_serving;
        if !is_replaced(other) {
            release.supersedes.insert(other.release.number, is_serving);
        }
        // An undo must not return to a version that never served. In a stack with data, a service counts as having
        // served if it has worked, even if its release as a whole has not.
        let has_served =
            |name: &str| is_serving || (has_data && Member::of(state, name, now).is_some_and(|one| one.has_worked()));
        let remaining = other
            .release
            .services
            .iter()
            .filter(|(name, _)| !removed.contains(name) && state.service_named(name).is_some());
        for (name, part) in remaining {
            let own = release.services.entry(name.clone()).or_insert_with(|| unwritten(name));
            if !has_served(name)
                && matches!((*own, *part), (Part::Awaited | Part::Changed, Part::Created | Part::Changed))
            {
                *own = *part;
            }
        }
        replaced
            .retain(|_, one| has_served(&one.name) || other.release.services.get(&one.name) != Some(&Part::Created));
        let before = of_open_releases.get(&other.release.number).map(Vec::as_slice).unwrap_or_default();
        // An undo does not bring back a service whose storage has passed to a service that has served, because both
        // would write to that storage.
        let served = other.release.services.keys().filter(|name| has_served(name));
        let served: Vec<_> = served.filter_map(|name| state.service_named(name)).collect();
        let has_heir = |old: &ServiceSpec| {
            served.iter().map(|service| &service.spec).any(|new| {
                let name = &new.annotations.name;
                let was = before.iter().filter_map(Replaced::service).find(|was| was.annotations.name == *name);
                let is_created = other.release.services.get(name) == Some(&Part::Created);
                new.task.shares_storage(&old.task) && was.map_or(is_created, |was| !was.task.shares_storage(&old.task))
            })
        };
        let inherited = before.iter().filter(|one| !has_served(&one.name) && !one.service().is_some_and(has_heir));
        replaced.extend(inherited.map(|one| (one.key(), one.clone())));
    }
    let replaced: Vec<_> = replaced.into_values().collect();
    if release.can_undo || proposal.wanted.is_rollback {
        release.one_offs = one_offs(&release, plan, &replaced, state);
    }
    let replaced = if release.can_undo { replaced } else { Vec::new() };
    NewRelease { stack: plan.stack.clone(), release, replaced, seen: beginnings(&all), is_first: number.is_first }
}

/// See [`Release::one_offs`]. A file does not say which services run only once, so their past runs decide.
fn one_offs(release: &Release, plan: &Plan, replaced: &[Replaced], state: &View) -> BTreeSet<String> {
    let mut present = state.services();
    present.retain(|one| one.spec.annotations.is_of(&plan.stack));
    // A first release has nothing to undo, and fails with any of its services.
    if present.is_empty() && replaced.is_empty() {
        return BTreeSet::new();
    }
    let mut specs: BTreeMap<_, _> = present.iter().map(|one| (&one.spec.annotations.name, &one.spec)).collect();
    specs.extend(plan.written());
    let dependencies = specs.values().flat_map(|spec| spec.dependencies());
    let awaited = dependencies.filter(|one| one.condition != Condition::Started);
    let awaited: BTreeSet<_> = awaited.map(|one| &one.service).collect();
    let running: BTreeSet<_> = replaced
        .iter()
        .filter_map(|one| match &one.earlier {
            Earlier::Service { was_running: true, .. } => Some(one.name.clone()),
            Earlier::Container { found, .. } => Some(format!("{}_{}", plan.stack, found.service.as_ref()?)),
            Earlier::Service { .. } | Earlier::Network(_) => None,
        })
        .collect();
    let removed =
        replaced.iter().filter(|one| running.contains(&one.name) && !release.services.contains_key(&one.name));
    let removed: Vec<_> = removed.filter_map(Replaced::service).map(program).collect();
    let earlier: BTreeSet<_> =
        StoredRelease::all(state, &plan.stack).into_iter().flat_map(|one| one.release.one_offs).collect();
    let is_one_off = |name: &String, spec: &ServiceSpec| {
        let service = state.service_named(name);
        let replaces_server = running.contains(name)
            || service.as_ref().map_or_else(|| removed.contains(&program(spec)), |one| is_running(one, state));
        let has_run_once =
            earlier.contains(name) || service.is_some_and(|one| super::one_offs::has_completed(&one, state));
        let may_end = match spec.task.restart.as_ref().map(|policy| policy.condition).unwrap_or_default() {
            RestartCondition::None => true,
            RestartCondition::OnFailure => has_run_once,
            RestartCondition::Any => false,
        };
        !awaited.contains(name) && (spec.mode.is_job() || (may_end && !replaces_server && !spec.is_exposed()))
    };
    release.services.keys().filter(|name| specs.get(name).is_some_and(|spec| is_one_off(name, spec))).cloned().collect()
}

/// Identifies a service across a rename.
#[derive(PartialEq, Eq)]
struct Program<'a> {
    repository: String,
    command: &'a [String],
    args: &'a [String],
}

fn program(spec: &ServiceSpec) -> Option<Program<'_>> {
    let container = spec.task.containers.first()?;
    let repository = container.image.parse::<Reference>().ok()?.name();
    Some(Program { repository, command: &container.command, args: &container.args })
}

fn is_running(service: &Service, state: &View) -> bool {
    !super::one_offs::has_completed(service, state)
        && !service.spec.mode.is_job()
        && state.rollout(service, state.now()).ready > 0
}

fn earlier(step: &PlanStep, state: &View) -> Option<Replaced> {
    let (name, earlier) = match step {
        PlanStep::ChangeService { name, .. } | PlanStep::RemoveService { name, .. } => {
            let service = state.service_named(name)?;
            let spec = Box::new(with_network_names(&service.spec, state));
            let has_completed = super::one_offs::has_completed(&service, state);
            (name, Earlier::Service { spec, has_completed, was_running: is_running(&service, state) })
        }
        PlanStep::RemoveNetwork { name, id } => (name, Earlier::Network(state.network(id.parse().ok()?)?.spec.clone())),
        _ => return None,
    };
    Some(Replaced { name: name.clone(), earlier })
}
