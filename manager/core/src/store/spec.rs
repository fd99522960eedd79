//! Specs of tasks. Each is stored once for a service and spec version, however many tasks were created from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use std::borrow::Cow;

use skep_proto::model::container::VolumeOptions;
use skep_proto::model::protection;
use skep_proto::model::service::{PortConfig, Protocol, PublishMode};
use skep_proto::model::{NetworkId, Service, ServiceSpec, TaskSpec};

/// A service's spec, as used by the tasks of one version.
#[derive(Debug, Clone)]
pub struct SharedSpec {
    /// The service when this spec came into force: name, labels, endpoint.
    pub service: Arc<Service>,
    pub task: Arc<TaskSpec>,
    /// CPU that a task reserves, in nano-CPUs.
    pub nano_cpus: i64,
    /// Memory that a task reserves, in bytes.
    pub memory: i64,
    /// Ports that a task publishes on its node.
    pub host_ports: Vec<(Protocol, u16)>,
    /// Number of tasks in the store that were created from it.
    pub tasks: u32,
}

impl SharedSpec {
    pub(crate) fn of(service: &Arc<Service>) -> Self {
        let reservations = service.spec.task.resources.reservations.as_ref();
        Self {
            task: Arc::new(service.spec.task.clone()),
            nano_cpus: reservations.map_or(0, |r| r.nano_cpus.max(0)),
            memory: reservations.map_or(0, |r| r.memory.max(0)),
            host_ports: host_ports(&service.spec).filter_map(|p| Some((p.protocol, p.published?))).collect(),
            tasks: 0,
            service: service.clone(),
        }
    }

    /// Generic resources that a task reserves, by kind.
    pub fn generic(&self) -> impl Iterator<Item = (&String, &u64)> + '_ {
        self.task.resources.reservations.iter().flat_map(|r: &_| generic(&r.generic))
    }
}

fn generic(map: &BTreeMap<String, u64>) -> impl Iterator<Item = (&String, &u64)> + '_ {
    map.iter().filter(|(_, amount)| **amount > 0)
}

/// The ports of a spec that each task publishes on its own node.
pub fn host_ports(spec: &ServiceSpec) -> impl Iterator<Item = &PortConfig> + '_ {
    spec.endpoint.iter().flat_map(|e| &e.ports).filter(|p| p.mode == PublishMode::Host)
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
pub fn uses_mesh_alone(spec: &ServiceSpec, is_routed: bool, is_open: impl Fn(NetworkId) -> bool) -> bool {
    let is_published = spec.endpoint.iter().flat_map(|e| &e.ports).any(|port| port.mode == PublishMode::Ingress);
    let decides = |target: &str| ["host", "none"].contains(&target) || target.parse().is_ok_and(&is_open);
    (is_published || is_routed) && !spec.task.networks.iter().any(|network| decides(&network.target))
}

/// The same from `Feature::Documents` on. Names on networks are those of the service, so tasks stay when it gets
/// another one, as from a Kubernetes Service that selects running pods.
pub fn same_tasks_apart_from_names(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    if same_tasks(old, new) {
        return true;
    }
    let (before, after) = (&old.task.networks, &new.task.networks);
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
        mount.volume.iter_mut().for_each(|volume| volume.labels.retain(|key, _| !protection::is_label(key)));
    }
    Cow::Owned(spec)
}

/// From `Feature::Protection` on, tasks also stay if they are the `same` without the labels for the protection
/// of volumes. A mount has no options before it gets its first label.
pub fn same_tasks_apart_from_protection(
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
    use skep_proto::model::task::NetworkAttachmentSpec;
    use skep_proto::model::{Annotations, ServiceMode};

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
        assert!(!same_tasks(&spec("a", "web"), &spec("a", "site")), "earlier managers replace them");
    }

    #[test]
    fn a_published_port_changes_the_links_of_tasks_without_an_open_network() {
        use skep_proto::model::service::EndpointSpec;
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
            uses_mesh_alone(&spec, false, |id| id == NetworkId(1))
        };
        assert!(uses(&[], vec![port.clone()]) && uses(&[NetworkId(2).to_string()], vec![port.clone()]));
        assert!(!uses(&[], Vec::new()) && !uses(&[NetworkId(1).to_string()], vec![port]));
    }
}
