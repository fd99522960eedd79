//! The tasks and recent failures of one service on each node, which limit and rank the nodes for its next task.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::model::{TaskState, Timestamp};

use super::columns::Columns;
use super::rank::Key;
use crate::store::{Reference, ServiceRef, SharedSpec, State};

/// The maximum number of placements of one spec in one round, so that a large service does not delay a small one.
pub(crate) const ROUND: usize = 500;
/// How long a failure counts against its node (swarmkit's value).
const FAILURE_MEMORY: Duration = Duration::from_secs(5 * 60);
/// The number of failures at which avoiding a node takes precedence over an even spread. swarmkit requires five. skep
/// counts failures in the history of tasks, so that a new leader knows them too, and by default the history contains
/// only four tasks of a slot.
const MIN_FAILURES: u32 = 3;

/// Tasks of the service that is being placed, by node. The columns are reset for each spec.
#[derive(Default)]
pub(crate) struct ServiceTasks {
    tasks: Vec<u32>,
    failures: Vec<u32>,
    used: Vec<u32>,
}

impl ServiceTasks {
    pub(crate) fn count(&mut self, state: &State, service: ServiceRef, version: u64, now: Timestamp) {
        self.used.drain(..).for_each(|handle| {
            self.tasks[handle as usize] = 0;
            self.failures[handle as usize] = 0;
        });
        self.tasks.resize(state.nodes().handles(), 0);
        self.failures.resize(state.nodes().handles(), 0);
        // If the task to place waits for the other tasks of its slot to stop, these tasks no longer count.
        let successors = state.unplaced_of(service, version).filter(|(_, row)| row.desired == TaskState::Ready);
        let replaced: BTreeSet<u32> = successors.take(ROUND).map(|(_, row)| row.slot_key()).collect();
        for (_, row) in state.rows_of_service(service) {
            let Some(node) = row.node else { continue };
            let is_failure = || {
                row.spec_version == version
                    && matches!(row.state, TaskState::Failed | TaskState::Rejected)
                    && now.since(Timestamp(row.updated_ms)) < FAILURE_MEMORY
            };
            let at = node.handle() as usize;
            if row.is_live() && row.occupies_node() {
                if replaced.contains(&row.slot_key()) {
                    continue;
                }
                self.tasks[at] += 1;
            } else if is_failure() {
                self.failures[at] += 1;
            } else {
                continue;
            }
            self.used.push(node.handle());
        }
    }

    pub(crate) fn take(&mut self, handle: u32) {
        self.tasks[handle as usize] += 1;
        self.used.push(handle);
    }

    /// Whether the node may have another task of the service.
    pub(crate) fn allows(&self, handle: u32, spec: &SharedSpec) -> bool {
        let most = spec.task.placement.max_replicas;
        most == 0 || u64::from(self.tasks[handle as usize]) < most
    }

    pub(crate) fn key(&self, node: u32, columns: &Columns) -> Key {
        Key {
            failures: self.failures(node),
            lacks_cluster_api: false,
            avoided: 0,
            own: self.tasks[node as usize],
            tasks: columns.tasks[node as usize],
            node,
        }
    }

    fn failures(&self, handle: u32) -> u32 {
        Some(self.failures[handle as usize]).filter(|n| *n >= MIN_FAILURES).unwrap_or_default()
    }
}
