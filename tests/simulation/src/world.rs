//! The machines of a run, and what is known of them from outside.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_manager::Manager;
use skep_proto::model::NodeId;

use crate::faults::hardships::Ordeal;
use crate::machine::Machine;
use crate::observed::Observed;
use crate::sys;
use crate::work::Ledger;

pub struct World {
    pub machines: Vec<Arc<Machine>>,
    /// A further one, which runs only as the clone of a worker.
    pub copy: Arc<Machine>,
    /// The latest version that any manager has applied.
    pub state: Option<Arc<Observed>>,
    /// The last index of a history that was lost with its managers.
    pub forgotten: u64,
    pub ledger: Arc<Mutex<Ledger>>,
    /// The machines that have started from an old disk.
    pub restored: BTreeSet<String>,
    /// While hardships last.
    pub ordeal: Option<Ordeal>,
    /// The cluster has converged, and nobody changes it.
    pub is_settled: bool,
    /// Until when each machine was the target of a fault.
    troubled: BTreeMap<String, Duration>,
}

impl World {
    pub fn new(machines: Vec<Arc<Machine>>, copy: Arc<Machine>) -> Self {
        Self {
            machines,
            copy,
            state: None,
            forgotten: 0,
            ledger: Arc::default(),
            restored: BTreeSet::new(),
            ordeal: None,
            is_settled: false,
            troubled: BTreeMap::new(),
        }
    }

    /// The managers that run.
    pub fn managers(&self) -> impl Iterator<Item = (&Arc<Machine>, Arc<Manager>)> {
        self.machines.iter().filter_map(|machine| Some((machine, machine.manager()?)))
    }

    pub fn leader(&self) -> Option<&Arc<Machine>> {
        let terms = self.managers().filter_map(|(machine, manager)| Some((machine, manager.raft().term_led()?)));
        terms.max_by_key(|(_, term)| *term).map(|(machine, _)| machine)
    }

    /// The machines whose daemon runs and is in the cluster.
    pub fn members(&self) -> impl Iterator<Item = (&Arc<Machine>, NodeId)> {
        self.machines.iter().filter_map(|machine| Some((machine, machine.node()?)))
    }

    pub fn trouble(&mut self, machine: &Machine, until: Duration) {
        let known = self.troubled.entry(machine.name.clone()).or_default();
        *known = until.max(*known);
    }

    pub fn trouble_all(&mut self, until: Duration) {
        self.machines.clone().iter().for_each(|machine| self.trouble(machine, until));
    }

    pub fn end_trouble(&mut self) {
        self.troubled.values_mut().for_each(|until| *until = sys::elapsed().min(*until));
    }

    /// Whether a fault, or its leaving the cluster, has affected the machine of this name within `time`.
    pub fn was_troubled(&self, name: &str, time: Duration) -> bool {
        self.troubled.get(name).is_some_and(|until| *until + time > sys::elapsed()) || self.has_left(name)
    }

    /// Whether it was ever asked to leave the cluster.
    pub fn has_left(&self, name: &str) -> bool {
        self.ledger.lock().left.contains(name)
    }

    /// Whether a user has asked to replace tasks of the service of this name.
    pub fn is_disturbed(&self, service: &str) -> bool {
        self.ledger.lock().disturbed.contains(service)
    }

    /// Whether no fault has affected any machine within `time`.
    pub fn is_calm(&self, time: Duration) -> bool {
        self.troubled.values().all(|until| *until + time <= sys::elapsed())
    }
}
