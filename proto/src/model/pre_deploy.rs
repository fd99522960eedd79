//! What happens between a change of a service and its first new task: its dependencies hold, then its pre-deploy steps
//! run. Until then the release before it keeps running, and is restarted.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::container::Healthcheck;
use super::task::{NetworkAttachmentSpec, RestartCondition, RestartPolicy};
use super::{Labels, ServiceSpec, TaskId, TaskSpec};
use crate::labels::PRE_DEPLOY_LABEL;
use crate::reference::Reference;

/// Pre-deploy steps of one service at most.
pub const MAX_STEPS: usize = 16;
/// The bits of a spec version above these number a pre-deploy step. No Raft index reaches them.
const INDEX_BITS: u32 = 56;

/// A command that runs to completion in a task of its own. Empty fields are those of the service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct PreDeployStep {
    /// Replaces the entry point.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Never those of the service.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub image: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub dir: String,
    /// `NAME=VALUE`, added to the service's variables.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub privileged: bool,
}

/// How far the spec in force has come. Stored since cluster version 11.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Clearance {
    /// Its tasks may start: its dependencies have held once and its steps are done, or a rollback has restored it.
    pub is_cleared: bool,
    /// `None` unless steps are left.
    pub pre_deploy: Option<PreDeployRun>,
    /// It is a one-off that had completed before a rollback restored it, and gets no task.
    pub has_completed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PreDeployRun {
    /// A position in [`TaskSpec::pre_deploy`].
    pub step: u32,
    /// Recorded in the change that creates it, so that no leader creates another.
    pub task: Option<TaskId>,
    pub has_failed: bool,
}

impl Clearance {
    pub const CLEARED: Self = Self { is_cleared: true, pre_deploy: None, has_completed: false };
}

/// The spec version of the task of a step. It is a task of the service, and differs from the others in its spec alone.
pub fn step_version(version: u64, step: u32) -> u64 {
    version | ((u64::from(step) + 1) << INDEX_BITS)
}

pub fn is_step(version: u64) -> bool {
    version >> INDEX_BITS != 0
}

/// The version of the service that the version of a step belongs to.
pub fn without_step(version: u64) -> u64 {
    version & ((1 << INDEX_BITS) - 1)
}

impl PreDeployStep {
    /// The spec of its task, which runs beside the old ones: without ports, routes, names, checks and reservations.
    pub fn spec(&self, service: &ServiceSpec) -> ServiceSpec {
        let mut spec = service.clone();
        spec.set_route_labels(Labels::new());
        spec.endpoint = None;
        let task = &mut spec.task;
        task.pre_deploy.clear();
        task.restarts_in_place = false;
        task.restart = Some(RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() });
        task.resources.reservations = None;
        task.placement.max_replicas = 0;
        for network in &mut task.networks {
            *network = NetworkAttachmentSpec { target: network.target.clone(), ..NetworkAttachmentSpec::default() };
        }
        task.containers.truncate(1);
        let Some(container) = task.containers.first_mut() else { return spec };
        container.healthcheck = Some(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() });
        container.labels.insert(PRE_DEPLOY_LABEL.to_owned(), "true".to_owned());
        container.args.clone_from(&self.args);
        if !self.image.is_empty() {
            let registry = |image: &str| image.parse::<Reference>().ok().map(|image| image.registry().to_owned());
            if registry(&self.image) != registry(&container.image) {
                container.registry_auth = None;
            }
            // The service's entry point is a program of its own image.
            container.command.clear();
        }
        if !self.command.is_empty() {
            container.command.clone_from(&self.command);
        }
        let texts =
            [(&self.image, &mut container.image), (&self.user, &mut container.user), (&self.dir, &mut container.dir)];
        texts.into_iter().filter(|(own, _)| !own.is_empty()).for_each(|(own, text)| text.clone_from(own));
        let name = |line: &str| line.split('=').next().map(str::to_owned);
        let own: BTreeSet<_> = self.env.iter().map(|line| name(line)).collect();
        container.env.retain(|line| !own.contains(&name(line)));
        container.env.extend(self.env.iter().cloned());
        if self.privileged {
            container.privileges.get_or_insert_default().privileged = true;
        }
        spec
    }
}

impl TaskSpec {
    /// All images that its tasks need.
    pub fn images(&self) -> impl Iterator<Item = &str> {
        let of_steps = self.pre_deploy.iter().map(|step| step.image.as_str()).filter(|image| !image.is_empty());
        let sent = self.containers.iter().flat_map(|container| container.sent_images());
        self.containers.iter().map(|container| container.image.as_str()).chain(of_steps).chain(sent)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::model::container::RegistryAuth;
    use crate::model::{Annotations, ContainerSpec, ServiceMode};

    pub fn service(labels: &[(&str, &str)]) -> ServiceSpec {
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let container = ContainerSpec {
            image: "registry.example.com/web:2".into(),
            command: vec!["/entry".into()],
            args: vec!["serve".into()],
            env: vec!["A=1".into(), "B=2".into()],
            registry_auth: Some(RegistryAuth("secret".into())),
            ..ContainerSpec::default()
        };
        ServiceSpec {
            annotations: Annotations { name: "web".into(), labels },
            task: TaskSpec { containers: vec![container], ..TaskSpec::default() },
            mode: ServiceMode::Replicated { replicas: 1 },
            update: None,
            rollback: None,
            endpoint: None,
            order: None,
            storage: None,
        }
    }

    #[test]
    fn a_step_has_the_settings_of_its_service_and_no_route() {
        let service = service(&[("skep.route", "a.test")]);
        let step = PreDeployStep { args: vec!["migrate".into()], env: vec!["A=3".into()], ..PreDeployStep::default() };
        let spec = step.spec(&service);
        let expected = ContainerSpec {
            args: vec!["migrate".into()],
            env: vec!["B=2".into(), "A=3".into()],
            labels: [(PRE_DEPLOY_LABEL.to_owned(), "true".to_owned())].into(),
            healthcheck: Some(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() }),
            ..service.task.containers[0].clone()
        };
        assert_eq!((spec.has_routes(), spec.task.containers), (false, vec![expected]));
        let other = PreDeployStep { image: "busybox".into(), ..step }.spec(&service).task.containers.remove(0);
        assert_eq!((other.image.as_str(), other.command, other.registry_auth), ("busybox", Vec::new(), None));
    }

    #[test]
    fn the_version_of_a_step_names_that_of_its_service() {
        let [first, last] = [0, 15].map(|step| step_version(77, step));
        assert!(is_step(first) && is_step(last) && !is_step(77) && first != last);
        assert_eq!([first, last, 77].map(without_step), [77; 3]);
    }
}
