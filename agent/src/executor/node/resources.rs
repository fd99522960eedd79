//! Generic resources of a task. Its environment names those that it gets.
//!
//! The managers count resources, and the node chooses among named ones. The choice is part of the container's
//! configuration, so that the node's containers are the record of the resources in use.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::ContainerId;
use skep_proto::model::engine::{Container, ContainerStatus};

/// Start of the variable's name, before the kind of the resource (Docker).
const PREFIX: &str = "DOCKER_RESOURCE_";

/// Too few of a named resource are free: a task that is being removed may still use one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("of the resource {kind} the task needs {wanted}, and {free} are free on this node")]
pub struct InUse {
    kind: String,
    wanted: u64,
    free: usize,
}

/// The resources that tasks of the node use, as (variable, name).
pub fn used(containers: &[Container], may_restart: impl Fn(ContainerId) -> bool) -> BTreeSet<(String, String)> {
    let is_using = |c: &&Container| {
        let is_over = match c.state.status {
            ContainerStatus::Exited | ContainerStatus::Dead | ContainerStatus::Removing => true,
            ContainerStatus::Created => !c.state.error.is_empty(),
            ContainerStatus::Running | ContainerStatus::Paused | ContainerStatus::Restarting => false,
        };
        c.config.task.is_some() && (!is_over || may_restart(c.config.id))
    };
    let lines = containers.iter().filter(is_using).flat_map(|c| &c.config.spec.env);
    let variables = lines.filter_map(|line| line.split_once('=')).filter(|(name, _)| name.starts_with(PREFIX));
    variables.flat_map(|(name, all)| all.split(',').map(|one| (name.to_owned(), one.to_owned()))).collect()
}

/// The variables of a task: the amount of a counted resource, the chosen names of a named one, lowest first.
///
/// # Errors
/// [`InUse`].
pub fn environment(
    wanted: &BTreeMap<String, u64>,
    named: &[(String, String)],
    used: &BTreeSet<(String, String)>,
) -> Result<Vec<String>, InUse> {
    let one = |(kind, amount): (&String, &u64)| {
        let variable = format!("{PREFIX}{}", kind.to_uppercase());
        let all: BTreeSet<&String> = named.iter().filter(|(k, _)| k == kind).map(|(_, name)| name).collect();
        if all.is_empty() {
            return Ok(format!("{variable}={amount}"));
        }
        let free: Vec<&str> = all
            .into_iter()
            .filter(|name| !used.contains(&(variable.clone(), (*name).clone())))
            .map(String::as_str)
            .collect();
        let count = usize::try_from(*amount).unwrap_or(usize::MAX);
        match free.get(..count) {
            Some(chosen) => Ok(format!("{variable}={}", chosen.join(","))),
            None => Err(InUse { kind: kind.clone(), wanted: *amount, free: free.len() }),
        }
    };
    wanted.iter().filter(|(_, amount)| **amount > 0).map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(a: &str, b: &str) -> (String, String) {
        (a.into(), b.into())
    }

    #[test]
    fn a_task_gets_the_first_names_that_no_other_uses() {
        let named = [pair("gpu", "b"), pair("gpu", "a"), pair("gpu", "c")];
        let used = BTreeSet::from([pair("DOCKER_RESOURCE_GPU", "a")]);
        let wanted = |gpu, ssd| BTreeMap::from([("gpu".to_owned(), gpu), ("ssd".to_owned(), ssd)]);
        assert_eq!(
            environment(&wanted(2, 3), &named, &used).unwrap(),
            ["DOCKER_RESOURCE_GPU=b,c", "DOCKER_RESOURCE_SSD=3"]
        );
        assert_eq!(environment(&wanted(0, 0), &named, &used).unwrap(), [""; 0]);
        let error = environment(&wanted(3, 0), &named, &used).unwrap_err().to_string();
        assert_eq!(error, "of the resource gpu the task needs 3, and 2 are free on this node");
    }
}
