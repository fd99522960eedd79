//! Chooses between Swarm's life cycle and Compose's, and the policy of a service without `restart`.
//!
//! A running service keeps what an earlier release has given it, until its tasks are replaced for another reason.

use skep_proto::model::ServiceSpec;
use skep_proto::model::task::RestartCondition;

use super::directives::LifeCycle;
use super::{Field, Fields, Observed, Plan, Step, Wanted};

/// The spec of the files `of`, as it is compared with the cluster's.
pub(super) fn with_life_cycle(name: &str, spec: &ServiceSpec, of: &Wanted, observed: &Observed) -> ServiceSpec {
    let (mut spec, seen) = (spec.clone(), observed.services.get(name).map(|seen| &seen.spec.task));
    let is_in_place = match seen {
        Some(seen) => seen.restarts_in_place && of.directives.life_cycles.get(name) != Some(&LifeCycle::Swarm),
        None => observed.can_restart_in_place && asks_for_compose(name, of),
    };
    let condition = seen.map(|seen| seen.restart.clone().unwrap_or_default().condition);
    if is_in_place || condition != Some(RestartCondition::Any) {
        set(&mut spec, is_in_place, of);
    }
    spec
}

fn asks_for_compose(name: &str, of: &Wanted) -> bool {
    matches!(of.directives.life_cycles.get(name), Some(LifeCycle::Compose | LifeCycle::ComposeDefault))
}

fn set(spec: &mut ServiceSpec, is_in_place: bool, of: &Wanted) {
    let (name, task) = (&spec.annotations.name, &mut spec.task);
    let has_default = of.directives.default_restart.contains(name);
    task.restarts_in_place |= is_in_place && task.can_restart_in_place();
    if task.restarts_in_place
        && (has_default || of.directives.life_cycles.get(name) == Some(&LifeCycle::ComposeDefault))
    {
        task.restart.get_or_insert_default().condition = RestartCondition::None;
    } else if has_default && task.restart.is_none() {
        task.restart.get_or_insert_default().condition = RestartCondition::OnFailure;
    }
}

impl Plan {
    /// Gives services whose tasks are replaced anyway the life cycle of their files.
    pub(super) fn change_life_cycles(&mut self, wanted: &Wanted, observed: &Observed) {
        for step in &mut self.steps {
            let Step::ChangeService { name, spec, fields, .. } = step else { continue };
            let Some((of_files, seen)) = wanted.services.get(name).zip(observed.services.get(name)) else { continue };
            let is_asked = asks_for_compose(name, wanted) || of_files.task.restarts_in_place;
            if !fields.iter().any(Field::replaces_tasks) || (is_asked && spec.task.restarts_in_place) {
                continue;
            }
            let before = Fields::of(spec);
            if std::mem::take(&mut spec.task.restarts_in_place) {
                spec.task.restart.clone_from(&of_files.task.restart);
            }
            set(spec, is_asked && observed.can_restart_in_place, wanted);
            fields.extend(before.diff(&Fields::of(spec)));
            if spec.task.restarts_in_place && !seen.spec.task.restarts_in_place {
                let how = match spec.task.restart.clone().unwrap_or_default().condition {
                    RestartCondition::None => "it is not restarted after a failure unless `restart` says so",
                    RestartCondition::OnFailure | RestartCondition::Any => "its node restarts the same container",
                };
                self.notes.push(format!("service {name} gets Compose's life cycle: {how}, and a stop lasts"));
            }
        }
    }

    /// Whether the service has Compose's life cycle after the plan.
    pub(super) fn restarts_in_place(&self, service: &str, observed: &Observed) -> bool {
        let written = self.steps.iter().find_map(|step| match step {
            Step::MakeService { name, spec, .. } | Step::ChangeService { name, spec, .. } if name == service => {
                Some(spec)
            }
            _ => None,
        });
        written
            .or(observed.services.get(service).map(|seen| &seen.spec))
            .is_some_and(|spec| spec.task.restarts_in_place)
    }
}
