//! Specs of tasks. Each is stored once for a service and spec version, however many tasks were created from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::model::service::{Protocol, host_ports};
use skep_proto::model::{Service, TaskSpec};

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
    /// Whether a task reserves processors, memory or generic resources.
    pub fn reserves(&self) -> bool {
        self.nano_cpus > 0 || self.memory > 0 || self.generic().next().is_some()
    }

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
