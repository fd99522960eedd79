//! Whether the tasks of a service stay when it gets another spec. The store decides by this, and plans predict by it.

use std::borrow::Cow;

use super::container::VolumeOptions;
use super::service::{PublishMode, host_ports};
use super::{ServiceSpec, protection};

/// What counts when two specs are compared. Entries of earlier cluster versions are replayed with less of it.
#[derive(Debug, Clone, Copy)]
pub struct Comparison {
    pub ignores_aliases: bool,
    pub compares_mesh_link: bool,
    pub ignores_protection: bool,
    pub routes_need_link: bool,
    pub ignores_mount_order: bool,
}

impl Comparison {
    pub const CURRENT: Self = Self {
        ignores_aliases: true,
        compares_mesh_link: true,
        ignores_protection: true,
        routes_need_link: true,
        ignores_mount_order: true,
    };

    /// `is_open` says whether a network of the spec is one of the cluster that is not internal.
    pub fn keeps_tasks(self, old: &ServiceSpec, new: &ServiceSpec, is_open: impl Fn(&str) -> bool) -> bool {
        let [old, new] = &[old, new]
            .map(|spec| if self.ignores_mount_order { with_sorted_mounts(spec) } else { Cow::Borrowed(spec) });
        let same = if self.ignores_aliases { same_tasks_apart_from_names } else { same_tasks };
        let needs_link =
            |spec: &ServiceSpec| uses_mesh_alone(spec, self.routes_need_link && spec.has_routes(), &is_open);
        (same(old, new) || (self.ignores_protection && same_tasks_apart_from_protection(old, new, same)))
            && (!self.compares_mesh_link || needs_link(old) == needs_link(new))
    }
}

/// Docker's client sorts the mounts in each update. A node mounts them by the depth of their targets anyway.
fn with_sorted_mounts(spec: &ServiceSpec) -> Cow<'_, ServiceSpec> {
    if spec.task.containers.iter().all(|container| container.mounts.is_sorted_by_key(|mount| &mount.target)) {
        return Cow::Borrowed(spec);
    }
    let mut spec = spec.clone();
    for container in &mut spec.task.containers {
        container.mounts.sort_by(|a, b| a.target.cmp(&b.target));
    }
    Cow::Owned(spec)
}

/// Whether tasks created from `old` can stay when `new` comes into force. A job is executed again after any change
/// (Engine API, `JobStatus.JobIteration`).
pub fn same_tasks(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    if new.mode.is_job() {
        // The record of its storage says where it runs, not what it does.
        return old == new
            || (old.storage != new.storage && *old == ServiceSpec { storage: old.storage.clone(), ..new.clone() });
    }
    old.task == new.task && host_ports(old).eq(host_ports(new))
}

/// Whether only the service's published ports or routes give its tasks the link of the routing mesh, which a task gets at its
/// start. Tasks on a network of the cluster that `is_open` have that link anyway.
fn uses_mesh_alone(spec: &ServiceSpec, is_routed: bool, is_open: impl Fn(&str) -> bool) -> bool {
    let is_published = spec.ports().any(|port| port.mode == PublishMode::Ingress);
    let decides = |target: &str| ["host", "none"].contains(&target) || is_open(target);
    (is_published || is_routed) && !spec.task.networks.iter().any(|network| decides(&network.target))
}

/// Names on networks are those of the service, so tasks stay when it gets another one, as from a Kubernetes Service
/// that selects running pods.
fn same_tasks_apart_from_names(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    if same_tasks(old, new) {
        return true;
    }
    let before = &old.task.networks;
    let after = &new.task.networks;
    if new.mode.is_job() || before.len() != after.len() || before == after {
        return false;
    }
    let mut renamed = new.clone();
    for (network, before) in renamed.task.networks.iter_mut().zip(before) {
        network.aliases.clone_from(&before.aliases);
    }
    same_tasks(old, &renamed)
}

/// The spec without the labels of its volumes that only managers read.
fn without_protection(spec: &ServiceSpec) -> Cow<'_, ServiceSpec> {
    let mounts = spec.task.containers.iter().flat_map(|container| &container.mounts);
    let mut keys = mounts.filter_map(|mount| mount.volume.as_ref()).flat_map(|volume| volume.labels.keys());
    if !keys.any(|key| protection::is_label(key)) {
        return Cow::Borrowed(spec);
    }
    let mut spec = spec.clone();
    for mount in spec.task.containers.iter_mut().flat_map(|container| &mut container.mounts) {
        if let Some(volume) = &mut mount.volume {
            volume.labels.retain(|key, _| !protection::is_label(key));
        }
    }
    Cow::Owned(spec)
}

/// Tasks also stay if they are the `same` without the labels for the protection of volumes. A mount has no options
/// before it gets its first label.
fn same_tasks_apart_from_protection(
    old: &ServiceSpec,
    new: &ServiceSpec,
    same: fn(&ServiceSpec, &ServiceSpec) -> bool,
) -> bool {
    let specs = [old, new].map(without_protection);
    if specs.iter().all(|spec| matches!(spec, Cow::Borrowed(_))) {
        return false;
    }
    let [old, new] = specs.map(|spec| {
        let mut spec = spec.into_owned();
        for mount in spec.task.containers.iter_mut().flat_map(|container| &mut container.mounts) {
            mount.volume.take_if(|volume| *volume == VolumeOptions::default());
        }
        spec
    });
    same(&old, &new)
}

#[cfg(test)]
mod tests {
    use crate::model::task::NetworkAttachmentSpec;
    use crate::model::{Annotations, ServiceMode, TaskSpec};

    use super::*;

    #[test]
    fn tasks_stay_when_their_service_gets_another_name() {
        let spec = |network: &str, alias: &str| {
            let attachment =
                NetworkAttachmentSpec { target: network.into(), aliases: vec![alias.into()], ..Default::default() };
            ServiceSpec {
                annotations: Annotations::default(),
                task: TaskSpec { networks: vec![attachment], ..TaskSpec::default() },
                mode: ServiceMode::Global,
                update: None,
                rollback: None,
                endpoint: None,
                order: None,
                storage: None,
            }
        };
        assert!(same_tasks_apart_from_names(&spec("a", "web"), &spec("a", "site")));
        assert!(!same_tasks_apart_from_names(&spec("a", "web"), &spec("b", "web")));
        assert!(!same_tasks(&spec("a", "web"), &spec("a", "site")), "version 1 replaces them");
    }

    #[test]
    fn a_published_port_changes_the_links_of_tasks_without_an_open_network() {
        use crate::model::service::{EndpointSpec, PortConfig, Protocol};
        let port = PortConfig {
            name: String::new(),
            protocol: Protocol::Tcp,
            target: 80,
            published: None,
            mode: PublishMode::Ingress,
            address: None,
        };
        let uses = |networks: &[String], ports: Vec<PortConfig>| {
            let networks =
                networks.iter().map(|target| NetworkAttachmentSpec { target: target.clone(), ..Default::default() });
            let spec = ServiceSpec {
                annotations: Annotations::default(),
                task: TaskSpec { networks: networks.collect(), ..TaskSpec::default() },
                mode: ServiceMode::Global,
                update: None,
                rollback: None,
                endpoint: Some(EndpointSpec { ports, ..EndpointSpec::default() }),
                order: None,
                storage: None,
            };
            uses_mesh_alone(&spec, false, |target| target == "open")
        };
        assert!(uses(&[], vec![port.clone()]) && uses(&["internal".to_owned()], vec![port.clone()]));
        assert!(!uses(&[], Vec::new()) && !uses(&["open".to_owned()], vec![port]));
    }
}
