//! Reads what a Compose file says about the apply itself: profiles, pulls, and life cycles.

use skep_proto::model::stack::wanted::directives::{Directives, LifeCycle, Pull};
use skep_proto::units::parse_typed_duration;

use super::service::service_name;
use crate::Problems;
use crate::decode::text;
use crate::reader::Scope;
use crate::stack::StackService;
use crate::yaml::{Entry, Node};

const DAY: u64 = 24 * 3600;

/// `services` belongs to `declared`, and `inactive` has the keys of the other services.
pub fn read(declared: &[Entry], services: &[StackService], inactive: &[String], scope: &Scope<'_>) -> Directives {
    let mut directives = Directives::default();
    if scope.options.is_swarm {
        return directives;
    }
    directives.inactive = inactive.iter().map(|key| service_name(scope.stack, key)).collect();
    for (entry, service) in declared.iter().zip(services) {
        let word = |key: &str| entry.value.get(key).and_then(|node| node.as_text()).filter(|word| !word.is_empty());
        let name = &service.spec.annotations.name;
        if let Some(seconds) = word("pull_policy").and_then(pull_period) {
            directives.pulls.insert(name.clone(), Pull::After(seconds));
        }
        if !service.spec.mode.is_job() {
            let policy = entry.value.get("deploy").and_then(|deploy| deploy.get("restart_policy"));
            let life_cycle = match (policy, word("restart")) {
                (Some(_), _) => LifeCycle::Swarm,
                (None, Some(_)) => LifeCycle::Compose,
                (None, None) => LifeCycle::ComposeDefault,
            };
            directives.life_cycles.insert(name.clone(), life_cycle);
        }
        if word("restart").is_none() && service.spec.task.restart.is_none() && !service.spec.mode.is_job() {
            directives.default_restart.insert(name.clone());
        }
    }
    directives
}

/// `x-life-cycle`, which chooses for all services without `deploy.restart_policy`.
pub fn read_life_cycle(node: &Node, directives: &mut Directives, problems: &mut Problems) {
    match text(node, "x-life-cycle", problems).as_str() {
        "compose" => directives.converts_life_cycle = true,
        "swarm" => directives.life_cycles.values_mut().for_each(|own| *own = LifeCycle::Swarm),
        "" => {}
        other => problems.add(node.location, format!("x-life-cycle is compose or swarm, not {other:?}")),
    }
}

/// The seconds after which a policy pulls again (Compose Specification, `pull_policy`); `None` for other words.
pub fn pull_period(policy: &str) -> Option<u64> {
    match policy {
        "always" | "refresh" => Some(0),
        "daily" => Some(DAY),
        "weekly" => Some(7 * DAY),
        _ => Some(parse_typed_duration(policy.strip_prefix("every_")?)?.as_secs()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn periods_have_weeks_and_days() {
        let periods = ["always", "daily", "every_12h", "every_1w2d3m", "every_", "every_d", "missing"].map(pull_period);
        assert_eq!(periods, [Some(0), Some(DAY), Some(DAY / 2), Some(9 * DAY + 180), None, None, None]);
    }

    proptest! {
        #[test]
        fn no_period_panics(text in "every_([0-9]{0,20}[wdhmsé]?){0,4}") {
            let _ = pull_period(&text);
        }
    }
}
