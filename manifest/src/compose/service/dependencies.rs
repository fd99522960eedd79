//! `depends_on`. The cluster enforces the order, not the client.

use std::collections::BTreeMap;

use skep_proto::model::task::{RestartCondition, RestartPolicy};

use super::service_name;
use crate::Problems;
use crate::compose::Names;
use crate::decode::{boolean, entries, text, unknown_key};
use crate::problem::SourceLocation;
use crate::stack::{Condition, Dependency, StackService};
use crate::yaml::{Node, Value};

/// Reads a list of services, or a mapping with conditions.
pub fn read(node: &Node, names: &Names<'_>, problems: &mut Problems) -> Vec<Dependency> {
    let mut dependencies: Vec<Dependency> = Vec::new();
    let mut add = |key: &str, location: SourceLocation, condition, is_required, problems: &mut Problems| {
        if names.services.contains(key) {
            let service = service_name(names.scope.stack, key);
            dependencies.push(Dependency { service, condition, is_required });
        } else if is_required {
            let message = format!(
                "the service {key} is not declared, or is of a profile that is not in force: declare it, use --profile, or set required: false"
            );
            problems.add(location, message);
        }
    };
    if let Value::Sequence(list) = &node.value {
        for item in list {
            let key = text(item, "depends_on", problems);
            add(&key, item.location, Condition::Started, true, problems);
        }
        dependencies.sort();
        return dependencies;
    }
    for entry in entries(node, "depends_on", problems) {
        let mut condition = Condition::Started;
        let mut is_required = true;
        for field in entries(&entry.value, "a dependency", problems) {
            let value = &field.value;
            match field.key.as_str() {
                "condition" => {
                    let word = text(value, "condition", problems);
                    condition = Condition::named(&word).unwrap_or_else(|| {
                        let known: Vec<&str> = Condition::ALL.iter().map(|c| c.as_str()).collect();
                        problems.add(value.location, format!("a condition is {}, not {word:?}", known.join(", ")));
                        condition
                    });
                }
                "required" => is_required = boolean(value, "required", problems),
                "restart" => {
                    if boolean(value, "restart", problems) {
                        problems.warn(
                            field.location,
                            "restart: it has no effect: a service is not restarted when another one is",
                        );
                    }
                }
                _ => unknown_key(field, "a dependency", &["condition", "required", "restart"], problems),
            }
        }
        add(&entry.key, entry.location, condition, is_required, problems);
    }
    // The order has no meaning, and must not look like a change.
    dependencies.sort();
    dependencies
}

/// Checks the dependencies of all services: they must not form a cycle, and a service that must complete must be able
/// to.
pub fn check(services: &mut [StackService], problems: &mut Problems) {
    let index = positions(services);
    if let Some(at) = find_cycle(&waits(services)) {
        let key = &services[at].key;
        problems.add(
            services[at].location,
            format!("the service {key} waits for itself, through depends_on of others: it would never start"),
        );
    }
    let to_complete: Vec<usize> = services
        .iter()
        .flat_map(|s| &s.depends_on)
        .filter(|d| d.condition == Condition::CompletedSuccessfully)
        .filter_map(|d| index.get(&d.service).copied())
        .collect();
    for at in to_complete {
        let service = &mut services[at];
        let task = &mut service.spec.task;
        if service.spec.mode.is_job() {
            continue;
        }
        match &task.restart {
            // Compose restarts a service only on request; a cluster restarts it by default.
            None => {
                let condition = RestartCondition::OnFailure;
                task.restart = Some(RestartPolicy { condition, ..RestartPolicy::default() });
            }
            Some(policy) if policy.condition == RestartCondition::Any => {
                let message = format!(
                    "others wait for {} to complete, but it is restarted whenever it ends: set deploy.restart_policy.condition to on-failure, or deploy.mode to replicated-job",
                    service.key
                );
                problems.add(service.location, message);
            }
            Some(_) => {}
        }
    }
}

fn positions(services: &[StackService]) -> BTreeMap<String, usize> {
    services.iter().enumerate().map(|(i, s)| (s.spec.annotations.name.clone(), i)).collect()
}

/// For each service, the positions of those that it depends on.
pub fn waits(services: &[StackService]) -> Vec<Vec<usize>> {
    let index = positions(services);
    services.iter().map(|s| s.depends_on.iter().filter_map(|d| index.get(&d.service).copied()).collect()).collect()
}

/// Returns a service in a cycle, or one that waits for a cycle. Not recursive, so that long files cannot overflow the
/// stack.
pub fn find_cycle(waits: &[Vec<usize>]) -> Option<usize> {
    // Repeatedly removes the services without remaining dependencies.
    let mut left: Vec<usize> = waits.iter().map(Vec::len).collect();
    let mut waited: Vec<Vec<usize>> = vec![Vec::new(); waits.len()];
    for (service, on) in waits.iter().enumerate() {
        on.iter().for_each(|other| waited[*other].push(service));
    }
    let mut free: Vec<usize> = (0..waits.len()).filter(|i| left[*i] == 0).collect();
    while let Some(done) = free.pop() {
        for &service in &waited[done] {
            left[service] -= 1;
            if left[service] == 0 {
                free.push(service);
            }
        }
    }
    left.iter().position(|count| *count > 0)
}
