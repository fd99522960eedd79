//! Chooses between Swarm's life cycle and Compose's, and the policy of a service without `restart`.
//!
//! A service keeps its life cycle until its file asks for the other one. A stack whose services all have Swarm's life
//! cycle passes it on to the services that it gains.

use skep_proto::labels::RUN_OF_LABEL;
use skep_proto::model::stack::plan::Difference;
use skep_proto::model::stack::wanted::directives::LifeCycle;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{Dialect, ServiceSpec};
use skep_proto::text::listed;

use super::{Observed, Plan, PlanStep, Wanted};

/// Returns `spec`, which comes from the files `of`, with the life cycle and restart policy that it would have in the
/// cluster.
pub(super) fn with_life_cycle(name: &str, spec: &ServiceSpec, of: &Wanted, observed: &Observed) -> ServiceSpec {
    let mut spec = spec.clone();
    let seen = observed.services.get(name).map(|seen| &seen.spec);
    let is_asked = means_compose(name, of);
    let is_in_place = match seen {
        _ if is_asked && of.directives.converts_life_cycle => true,
        // A revision lists the services that had Compose's life cycle.
        Some(_) if of.is_rollback && !means_compose(name, of) => false,
        Some(seen) => seen.task.restarts_in_place && !asks_for_swarm(name, of),
        None => is_asked && (of.is_rollback || !keeps_swarm(of, observed)),
    };
    // A default that the service has already changes when its tasks are replaced for another reason.
    let condition = seen.map(|seen| seen.task.restart.clone().unwrap_or_default().condition);
    if is_in_place || condition != Some(RestartCondition::Any) {
        set(&mut spec, is_in_place, of);
    }
    let had_default = observed.last.as_ref().is_some_and(|last| has_default(name, last));
    if let Some(seen) = seen.filter(|seen| seen.task.restarts_in_place && seen.is_exposed())
        && condition == Some(RestartCondition::None)
        && is_in_place
        && had_default
        && has_default(name, of)
    {
        spec.task.restart.clone_from(&seen.task.restart);
    }
    spec
}

/// Whether a new stack would give the service Compose's life cycle.
fn means_compose(name: &str, of: &Wanted) -> bool {
    of.directives.life_cycles.get(name).is_some_and(|own| *own != LifeCycle::Swarm)
}

fn asks_for_swarm(name: &str, of: &Wanted) -> bool {
    of.directives.life_cycles.get(name) == Some(&LifeCycle::Swarm)
}

/// Whether the file has no `restart`, and no other service waits for the service to complete.
fn has_default(name: &str, of: &Wanted) -> bool {
    of.directives.default_restart.contains(name)
}

/// Whether all services of the stack have Swarm's life cycle, and at least one of them did not ask for it.
fn keeps_swarm(wanted: &Wanted, observed: &Observed) -> bool {
    let has_not_asked = |name: &str, spec: &ServiceSpec| {
        !spec.mode.is_job()
            && spec.dialect() != Dialect::Kubernetes
            && !spec.annotations.labels.contains_key(RUN_OF_LABEL)
            && !observed.last.iter().chain([wanted]).any(|files| asks_for_swarm(name, files))
    };
    observed.services.values().all(|seen| !seen.spec.task.restarts_in_place)
        && observed.services.iter().any(|(name, seen)| has_not_asked(name, &seen.spec))
}

fn set(spec: &mut ServiceSpec, is_in_place: bool, of: &Wanted) {
    let name = spec.annotations.name.as_str();
    let has_default = has_default(name, of);
    let is_keyless = of.directives.life_cycles.get(name) == Some(&LifeCycle::ComposeDefault);
    spec.task.restarts_in_place |= is_in_place && spec.task.can_restart_in_place();
    let condition = match spec.task.restarts_in_place {
        // A service with a route is a server, and always restarts. A service that only publishes a port may be finished
        // after exit code 0, as certbot is.
        true if has_default && spec.has_routes() => RestartCondition::Any,
        true if has_default && spec.is_exposed() => RestartCondition::OnFailure,
        true if has_default || is_keyless => RestartCondition::None,
        false if has_default && spec.task.restart.is_none() => RestartCondition::OnFailure,
        true | false => return,
    };
    spec.task.restart.get_or_insert_default().condition = condition;
}

/// Gives services whose tasks are replaced anyway the life cycle and the default policy of their files.
pub(super) fn change(plan: &mut Plan, wanted: &Wanted, observed: &Observed) {
    for step in &mut plan.steps {
        let PlanStep::ChangeService { name, spec, difference, replaces_tasks: true, .. } = step else { continue };
        let Some((of_files, seen)) = wanted.services.get(name).zip(observed.services.get(name)) else { continue };
        let is_drift = |Difference { old, new }: &Difference| {
            old.annotations.name == *name && old.task.restart != new.task.restart
        };
        if plan.drift.iter().any(is_drift) {
            continue;
        }
        let has_left_swarm = observed.last.as_ref().is_some_and(|last| asks_for_swarm(name, last));
        let may_change = spec.task.restarts_in_place || wanted.is_rollback || has_left_swarm;
        let is_asked = (means_compose(name, wanted) && may_change) || of_files.task.restarts_in_place;
        let before = spec.canonical();
        let was_in_place = std::mem::take(&mut spec.task.restarts_in_place);
        if was_in_place {
            spec.task.restart.clone_from(&of_files.task.restart);
        }
        set(spec, is_asked, wanted);
        difference.new.adopt(&before, &spec.canonical());
        if spec.task.restarts_in_place && !seen.spec.task.restarts_in_place {
            plan.notes.push(format!(
                "service {name} gets Compose's life cycle: a stopped container stays stopped, and a failed health \
                 check does not restart it"
            ));
        }
    }
}

/// Adds a note that names the services which, from this plan on, stay down after a crash because they have no `restart`
/// key.
pub(super) fn note_missing_restarts(plan: &mut Plan, wanted: &Wanted, observed: &Observed) {
    let is_never_restarted =
        |spec: &ServiceSpec| spec.task.restart.as_ref().is_some_and(|own| own.condition == RestartCondition::None);
    let is_new = |name: &String| !observed.services.get(name).is_some_and(|seen| is_never_restarted(&seen.spec));
    let ended =
        plan.written().filter(|(name, spec)| has_default(name, wanted) && is_never_restarted(spec) && is_new(name));
    let names: Vec<_> = ended.map(|(name, _)| name.clone()).collect();
    if !names.is_empty() {
        plan.notes.push(format!(
            "without a `restart` key, a crash leaves {} stopped until the next apply; `restart: unless-stopped` keeps \
             a service running",
            listed(&names, "and")
        ));
    }
}

/// Whether the service has Compose's life cycle after the plan.
pub(super) fn restarts_in_place(plan: &Plan, service: &str, observed: &Observed) -> bool {
    let written = plan.written().find(|(name, _)| *name == service).map(|(_, spec)| spec);
    written.or(observed.services.get(service).map(|seen| &seen.spec)).is_some_and(|spec| spec.task.restarts_in_place)
}

/// Starts services again that were stopped or have failed for good, as `docker compose up` does.
pub(super) fn start_stopped(plan: &mut Plan, wanted: &Wanted, observed: &Observed) {
    for name in &observed.stopped {
        let Some(seen) = observed.services.get(name) else { continue };
        let is_it = |step: &PlanStep| matches!(step, PlanStep::ChangeService { name: changed, .. } if changed == name);
        // A rollback restores the services that it changes by its own rules.
        let is_restored = wanted.is_rollback && (!seen.spec.task.restarts_in_place || plan.steps.iter().any(is_it));
        if wanted.dialect_of(name) != Dialect::Compose || is_restored {
            continue;
        }
        let at = plan.steps.iter().position(is_it).unwrap_or_else(|| {
            let name = name.clone();
            let id = seen.id.clone();
            let version = seen.version;
            let spec = seen.spec.clone();
            plan.steps.push(PlanStep::ChangeService {
                name,
                id,
                version,
                spec,
                difference: Box::new(Difference::none(&seen.spec)),
                replaces_tasks: true,
            });
            plan.steps.len() - 1
        });
        if let PlanStep::ChangeService { spec, difference, replaces_tasks, .. } = &mut plan.steps[at] {
            *replaces_tasks = true;
            difference.force(spec, seen.spec.task.force_update);
        }
        plan.notes.push(format!("service {name} was stopped or has failed: it is started again"));
    }
}
