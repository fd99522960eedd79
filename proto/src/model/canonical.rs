//! One form for all specs that mean the same, whichever client has written them.

use std::time::Duration;

use super::container::Mount;
use super::service::{PortConfig, UpdateConfig};
use super::task::RestartPolicy;
use super::{ConfigId, ContainerSpec, SecretId, ServiceMode, ServiceSpec, TaskSpec};
use crate::labels::{AUTOSCALE_LABEL, REBALANCE_LABEL};
use crate::reference::full_image;

impl ServiceSpec {
    /// Equal for specs that differ only in how they write defaults, in the order of what has none, and in what the
    /// cluster adds: ids, credentials, the count of forced updates, and the number of autoscaled tasks.
    #[must_use]
    pub fn canonical(&self) -> Self {
        let mut spec = Self { order: None, ..self.clone() };
        let labels = &mut spec.annotations.labels;
        if labels.get(REBALANCE_LABEL).is_some_and(|value| value == "once") {
            labels.remove(REBALANCE_LABEL);
        }
        if let ServiceMode::Replicated { replicas } = &mut spec.mode
            && labels.contains_key(&format!("{AUTOSCALE_LABEL}.max"))
        {
            *replicas = 1;
        }
        task(&mut spec.task);
        tidy(&mut spec.update, update);
        tidy(&mut spec.rollback, update);
        tidy(&mut spec.endpoint, |endpoint| {
            endpoint.ports.iter_mut().for_each(port);
            endpoint.ports.sort();
        });
        omit_default(&mut spec.storage);
        spec
    }

    pub fn is_like(&self, other: &Self) -> bool {
        self.canonical() == other.canonical()
    }
}

fn task(task: &mut TaskSpec) {
    task.force_update = 0;
    task.containers.iter_mut().for_each(container);
    if let [only] = &mut task.containers[..]
        && only.pod.is_none()
    {
        only.name.clear();
    }
    task.containers.iter_mut().for_each(|container| omit_default(&mut container.pod));
    omit_default(&mut task.resources.limits);
    omit_default(&mut task.resources.reservations);
    omit_default(&mut task.log_driver);
    tidy(&mut task.restart, |restart| {
        restart.delay.take_if(|delay| delay.is_zero() || *delay == RestartPolicy::DEFAULT_DELAY);
        omit_default(&mut restart.max_attempts);
        omit_default(&mut restart.window);
    });
    task.placement.constraints.iter_mut().for_each(|line| *line = canonical_constraint(line));
    task.placement.constraints.sort();
    task.networks.iter_mut().for_each(|network| network.aliases.sort());
    task.networks.sort_by(|a, b| a.target.cmp(&b.target));
    task.pre_deploy.iter_mut().for_each(|step| variables(&mut step.env));
}

fn container(container: &mut ContainerSpec) {
    container.image = full_image(&container.image);
    container.registry_auth = None;
    variables(&mut container.env);
    for set in [&mut container.groups, &mut container.cap_add, &mut container.cap_drop] {
        set.sort();
    }
    container.mounts.iter_mut().for_each(mount);
    container.mounts.sort_by(|a, b| a.target.cmp(&b.target));
    container.secrets.iter_mut().for_each(|secret| secret.id = SecretId(0));
    container.secrets.sort_by_key(|secret| secret.file.as_ref().map(|file| file.name.clone()));
    container.configs.iter_mut().for_each(|config| config.id = ConfigId(0));
    container.configs.sort_by_key(|config| config.file.as_ref().map(|file| file.name.clone()));
    container.ulimits.sort_by(|a, b| a.name.cmp(&b.name));
    omit_default(&mut container.init);
    omit_default(&mut container.swap);
    omit_default(&mut container.healthcheck);
    omit_default(&mut container.dns);
    omit_default(&mut container.privileges);
    omit_default(&mut container.host_options);
}

fn mount(mount: &mut Mount) {
    if mount.consistency == "default" {
        mount.consistency.clear();
    }
    omit_default(&mut mount.bind);
    omit_default(&mut mount.tmpfs);
    tidy(&mut mount.volume, |volume| {
        omit_default(&mut volume.driver);
        omit_default(&mut volume.gid);
        omit_default(&mut volume.files);
    });
}

fn update(update: &mut UpdateConfig) {
    update.awaited_ports.clear();
    update.awaited_pages.clear();
    if update.monitor == Duration::ZERO {
        update.monitor = UpdateConfig::default().monitor;
    }
}

fn port(port: &mut PortConfig) {
    omit_default(&mut port.published);
    port.address.take_if(|address| address.is_ipv4() && address.is_unspecified());
}

/// Sorted by name. Of two lines with one name, the last counts.
fn variables(lines: &mut Vec<String>) {
    lines.reverse();
    lines.sort_by(|a, b| variable_name(a).cmp(variable_name(b)));
    lines.dedup_by(|a, b| variable_name(a) == variable_name(b));
}

pub(super) fn variable_name(line: &str) -> &str {
    line.split_once('=').map_or(line, |(name, _)| name)
}

/// A constraint without the spaces around its operator.
pub fn canonical_constraint(text: &str) -> String {
    let compared = ["==", "!="].iter().find_map(|sign| Some((text.split_once(sign)?, sign)));
    compared.map_or_else(
        || text.trim().to_owned(),
        |((left, right), sign)| format!("{}{sign}{}", left.trim(), right.trim()),
    )
}

fn tidy<T: Default + PartialEq>(value: &mut Option<T>, change: impl FnOnce(&mut T)) {
    if let Some(value) = value {
        change(value);
    }
    omit_default(value);
}

fn omit_default<T: Default + PartialEq>(value: &mut Option<T>) {
    value.take_if(|value| *value == T::default());
}
