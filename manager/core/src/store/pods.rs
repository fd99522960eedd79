//! Pods: which tasks belong together for Kubernetes.
//!
//! A task is one attempt, and another task replaces it. Kubernetes restarts the containers of a pod instead, and the pod
//! keeps its name. So the replacement of a task that ended by itself continues its pod. Every other new task begins a
//! pod: after an update, a removal, or the loss of a node. Each attempt of a job is a pod of its own, as with the
//! restart policy `Never`.
//!
//! The number of restarts cannot be counted from the tasks, because old ones are deleted.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use skep_proto::model::task::PodRestart;
use skep_proto::model::{Availability, NodeState, TaskId, TaskState, Timestamp};

use super::apply::NewTask;
use super::digest::{self, Domain};
use super::refs::{Reference, ServiceRef};
use super::row::TaskRow;
use super::state::State;

fn has_ended_by_itself(row: &TaskRow) -> bool {
    matches!(row.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

/// 1 if the containers of the task were started.
fn started(row: &TaskRow) -> u32 {
    u32::from(row.state != TaskState::Rejected)
}

impl State {
    /// The pod that a task continues.
    pub fn pod_restart(&self, handle: u32, row: &TaskRow) -> Option<PodRestart> {
        let stored = self.pods.get(&handle).copied();
        stored.or_else(|| {
            let count = self.restarts_in_history(handle, row)?;
            Some(PodRestart { first: row.id, created_at: Timestamp(row.created_ms), count })
        })
    }

    /// Tasks that continue a pod whose id starts with `prefix`.
    pub fn restarted_tasks(&self, prefix: &str) -> Vec<TaskId> {
        let restarts = self.pods.iter().filter(|(_, pod)| pod.first.to_string().starts_with(prefix));
        restarts.filter_map(|(handle, _)| self.row_at(*handle)).map(|row| row.id).collect()
    }

    /// The record of a new task's pod; `None` if the task is not a restart, so that it begins a pod.
    pub(super) fn pod_of(&self, new: &NewTask<'_>, now: Timestamp) -> Option<PodRestart> {
        if new.restarts.is_empty() || self.is_job(new.service) || !self.rules().continues_pods {
            return None;
        }
        let continued = || {
            let before = new.after?;
            let row = self.row(before)?;
            let node = self.nodes.lookup(row.node?)?;
            let is_lost = matches!(node.state, NodeState::Down | NodeState::Disconnected);
            let is_same_pod = has_ended_by_itself(row)
                && row.spec_version == new.spec_version
                && !is_lost
                && node.spec.availability != Availability::Drain;
            let first = PodRestart { first: row.id, created_at: Timestamp(row.created_ms), count: 0 };
            let pod = self.pod_restart(before.handle(), row).unwrap_or(first);
            is_same_pod.then(|| PodRestart { count: pod.count.saturating_add(started(row)), ..pod })
        };
        // A task that was moved inherits the restarts that count for its policy, but begins a new pod. The record shows
        // that this pod has no restarts.
        Some(continued().unwrap_or(PodRestart { first: new.id, created_at: now, count: 0 }))
    }

    pub(super) fn put_pod(&mut self, handle: u32, pod: PodRestart) {
        self.digest ^= digest::of(Domain::Pod, handle, pod);
        self.pods.insert(handle, pod);
    }

    pub(super) fn remove_pod(&mut self, handle: u32) {
        if let Some(pod) = self.pods.remove(&handle) {
            self.digest ^= digest::of(Domain::Pod, handle, pod);
        }
    }

    fn is_job(&self, service: ServiceRef) -> bool {
        self.services.lookup(service).is_some_and(|service| service.spec.mode.is_job())
    }

    /// Counts a pod's restarts from the earlier tasks that still exist. It serves tasks that were created under
    /// rules that do not continue pods.
    fn restarts_in_history(&self, handle: u32, row: &TaskRow) -> Option<u32> {
        let is_restart = |handle: u32| self.extras.get(&handle).is_some_and(|extra| !extra.restarts.is_empty());
        let service = row.service.filter(|service| is_restart(handle) && !self.is_job(*service))?;
        let mut earlier: Vec<(u32, &TaskRow)> = self
            .rows_in_slot(service, row.slot_key())
            .filter(|(_, other)| other.created_index < row.created_index)
            .collect();
        earlier.sort_by_key(|(handle, row)| Reverse((row.created_index, *handle)));
        let mut count = 0;
        let mut later = handle;
        for (handle, other) in earlier {
            if !is_restart(later) || !has_ended_by_itself(other) || other.spec_version != row.spec_version {
                break;
            }
            count += started(other);
            later = handle;
        }
        (count > 0).then_some(count)
    }
}
