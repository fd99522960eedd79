//! The shared assignments: the session changes them, the other parts of the agent follow.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::ServiceId;
use skep_proto::model::gateway::GatewayOrders;
use skep_proto::model::session::{AssignedTask, AssignmentChange, Assignments, ManagerPeer, Position};
use skep_proto::model::traffic::Usage;
use skep_proto::model::transfer::VolumeOrders;
use skep_proto::model::view::NetworkView;
use skep_proto::model::{TaskId, TaskState};
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

use super::assignment_set::{AssignmentSet, RefusedSet};
use super::{LocalState, StateError, Table, Write};
use crate::executor::TaskUnit;
use crate::executor::files::Files;
use crate::reports::Reports;
use crate::task::step::Goal;

/// How long a node that has booted waits for the managers: enough for an election and a detour.
const MANAGERS_WAIT: Duration = Duration::from_secs(15);
/// Limit of a list in a message. The endpoints of further services are sent again.
const MAX_POSITIONS: usize = 65_536;

/// Why assignments were not applied. Their session must end.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error(transparent)]
    Refused(#[from] RefusedSet),
    #[error("cannot store the assignments")]
    State(#[from] StateError),
}

pub struct Desired {
    assigned: Mutex<AssignmentSet>,
    state: LocalState,
    loaded_at: Instant,
    reports: Arc<Reports>,
    revision: watch::Sender<u64>,
    files: Files,
    volumes: watch::Sender<Option<Arc<VolumeOrders>>>,
    /// The latest revision that is applied to the node's network.
    in_network: watch::Sender<u64>,
    /// The view that the node's network has; `None` until this process has applied one.
    routed: watch::Sender<Option<Arc<NetworkView>>>,
    /// The latest revision that is applied to its gateway, with the withdrawn tasks that it still uses. An agent without
    /// one has every revision.
    in_gateway: watch::Sender<(u64, Vec<TaskId>)>,
    /// Measurements on their way to the session.
    usage: broadcast::Sender<Usage>,
}

impl Desired {
    pub fn new(assigned: AssignmentSet, state: LocalState, reports: Arc<Reports>, files: Files) -> Self {
        for (id, task) in &assigned.tasks {
            reports.acknowledge(*id, task.task.observed);
        }
        Self {
            assigned: Mutex::new(assigned),
            state,
            loaded_at: Instant::now(),
            reports,
            revision: watch::Sender::new(1),
            files,
            volumes: watch::Sender::default(),
            in_network: watch::Sender::new(0),
            routed: watch::Sender::default(),
            in_gateway: watch::Sender::new((u64::MAX, Vec::new())),
            usage: broadcast::Sender::new(16),
        }
    }

    /// Stores assignments on disk, then publishes them. Returns their revision.
    ///
    /// # Errors
    /// When they are refused or cannot be stored. In the latter case the managers must send all assignments again.
    pub async fn apply(&self, set: Assignments) -> Result<u64, ApplyError> {
        self.apply_all(vec![set]).await
    }

    /// The same for several messages, with one commit.
    ///
    /// # Errors
    /// As [`Self::apply`]. The messages before one that is refused take effect.
    pub async fn apply_all(&self, sets: Vec<Assignments>) -> Result<u64, ApplyError> {
        let mut writes = Vec::new();
        let accepted = sets.into_iter().try_for_each(|set| self.accept(set).map(|more| writes.extend(more)));
        if writes.is_empty() {
            accepted.clone()?;
        }
        if let Err(error) = self.state.write(writes).await {
            // The file lacks what memory has. A complete message writes all of it again.
            self.require_complete();
            return Err(error.into());
        }
        self.publish_volumes();
        self.revision.send_modify(|revision| *revision += 1);
        accepted?;
        let revision = *self.revision.borrow();
        Ok(revision)
    }

    /// Applies a message in memory, and returns what has to be written.
    fn accept(&self, set: Assignments) -> Result<Vec<Write>, RefusedSet> {
        let observed: Vec<_> = set
            .changes
            .iter()
            .filter_map(|change| match change {
                AssignmentChange::PutTask(task) => Some((task.id, task.observed)),
                _ => None,
            })
            .collect();
        let mut writes = {
            let mut assigned = self.assigned();
            let writes = assigned.apply(set)?;
            // Before the disk is written: secrets are never stored there, so that they need not wait.
            self.files.set(Arc::clone(&assigned.files));
            writes
        };
        writes.extend(observed.into_iter().filter_map(|(task, state)| self.reports.acknowledge(task, state)));
        Ok(writes)
    }

    /// `view`, which is that of `revision`, is applied to the node's network.
    pub fn applied_to_network(&self, revision: u64, view: &Arc<NetworkView>) {
        self.routed.send_if_modified(|now| now.replace(Arc::clone(view)).is_none_or(|old| !Arc::ptr_eq(&old, view)));
        self.in_network.send_if_modified(|now| std::mem::replace(now, revision) != revision);
    }

    /// If the managers have withdrawn a task of a service that stays, waits until the node's own network has that too.
    pub async fn wait_until_withdrawn(&self, task: &AssignedTask) {
        let serves = |view: &NetworkView| view.endpoints.get(&task.id).is_some_and(|endpoint| endpoint.serving);
        let starts = |view: &NetworkView| view.endpoints.get(&task.id).is_some_and(|endpoint| endpoint.is_starting);
        let latest = self.view();
        if latest.services.contains_key(&task.spec.service) && !serves(&latest) {
            let has_followed = |view: &NetworkView| !serves(view) && (starts(&latest) || !starts(view));
            _ = self.routed.subscribe().wait_for(|view| view.as_deref().is_some_and(has_followed)).await;
        }
    }

    /// The latest revision that is applied to the node's network.
    pub fn in_network(&self) -> watch::Receiver<u64> {
        self.in_network.subscribe()
    }

    pub fn applied_to_gateway(&self, revision: u64, busy: Vec<TaskId>) {
        self.in_gateway.send_if_modified(|now| std::mem::replace(now, (revision, busy)) != *now);
    }

    pub fn in_gateway(&self) -> watch::Receiver<(u64, Vec<TaskId>)> {
        self.in_gateway.subscribe()
    }

    /// `None` until the managers have sent a complete set.
    pub fn gateway(&self) -> Option<GatewayOrders> {
        self.assigned().gateway.clone()
    }

    /// It is lost while there is no session.
    pub fn report_usage(&self, usage: Usage) {
        if usage != Usage::default() {
            _ = self.usage.send(usage);
        }
    }

    pub fn usage(&self) -> broadcast::Receiver<Usage> {
        self.usage.subscribe()
    }

    pub fn tasks_of(&self, services: &BTreeSet<ServiceId>) -> Vec<TaskId> {
        let assigned = self.assigned();
        let live = assigned.tasks.values().filter(|entry| !entry.gone && !entry.task.observed.is_terminal());
        live.filter(|entry| services.contains(&entry.task.spec.service)).map(|entry| entry.task.id).collect()
    }

    /// Whether the managers have ended all tasks of this node.
    pub fn is_idle(&self) -> bool {
        let is_over = |task: &AssignedTask| task.desired > TaskState::Running || task.observed.is_terminal();
        self.assigned().tasks.values().all(|entry| entry.gone || is_over(&entry.task))
    }

    /// The tasks of the service with that name that are to run on this node.
    pub fn tasks_named(&self, service: &str) -> Vec<TaskId> {
        let assigned = self.assigned();
        let live = assigned.tasks.values().filter(|entry| !entry.gone && !entry.task.observed.is_terminal());
        let wanted = live.map(|entry| &entry.task).filter(|task| task.desired <= TaskState::Running);
        let is_of_service =
            |task: &&AssignedTask| assigned.specs.get(&task.spec).is_some_and(|spec| spec.service_name == service);
        wanted.filter(is_of_service).map(|task| task.id).collect()
    }

    /// Whether the task is assigned, and is not to stop.
    pub fn wants(&self, task: TaskId) -> bool {
        self.assigned().tasks.get(&task).is_some_and(|entry| !entry.gone && entry.task.desired <= TaskState::Running)
    }

    /// Whether another task of the same service serves.
    pub fn has_other_replica(&self, task: &AssignedTask) -> bool {
        let view = self.view();
        view.endpoints.values().any(|one| one.serving && one.service == Some(task.spec.service) && one.task != task.id)
    }

    /// Waits for the first assignments of this process: the managers may have replaced tasks while the node was off.
    /// If none answers, the stored ones count, unless the task might then write to an outdated copy of a volume.
    pub async fn wait_until_current(&self, task: TaskId) {
        let current = async || _ = self.volumes().wait_for(Option::is_some).await;
        if tokio::time::timeout_at(self.loaded_at + MANAGERS_WAIT, current()).await.is_ok() {
            return;
        }
        if self.assigned().has_movable_volume(task) {
            tracing::warn!(task.id = %task, "a task waits for a manager: its volume may have a newer copy elsewhere");
            return current().await;
        }
        tracing::info!(task.id = %task, "no manager has answered; a task starts by the stored assignments");
    }

    /// A session began. `infra` is the cluster's infrastructure range.
    pub fn session_began(&self, infra: Option<IpNet>) {
        let writes = {
            let mut assigned = self.assigned();
            let mut writes = assigned.set_infra(infra);
            writes.extend(assigned.drop_unused_specs());
            writes
        };
        self.state.write_later(writes);
        self.reports.session_began();
    }

    /// The node leaves the cluster: all tasks are to be removed, and assignments no longer count.
    ///
    /// # Errors
    /// When that cannot be stored. It applies to this process nevertheless.
    pub async fn abandon(&self) -> Result<(), StateError> {
        let writes = self.assigned().abandon();
        self.files.set(Arc::default());
        self.publish_volumes();
        self.revision.send_modify(|revision| *revision += 1);
        self.state.write(writes).await
    }

    /// The machine shuts down: as [`Self::abandon`], but tasks that restart in place stay for its next start.
    ///
    /// # Errors
    /// When that cannot be stored. It applies to this process nevertheless.
    pub async fn suspend(&self) -> Result<(), StateError> {
        let Some(writes) = self.assigned().suspend() else { return self.abandon().await };
        self.revision.send_modify(|revision| *revision += 1);
        self.state.write(writes).await
    }

    /// Resolves when all tasks are removed that are no longer assigned.
    pub async fn emptied(&self) {
        let mut revisions = self.revisions();
        while self.assigned().tasks.values().any(|entry| entry.gone) {
            if revisions.changed().await.is_err() {
                return;
            }
        }
    }

    /// Stores the managers for the first session after a restart.
    pub fn store_managers(&self, managers: &[ManagerPeer]) {
        let puts = managers.iter().map(Write::manager);
        self.state.write_later(std::iter::once(Write::Clear(Table::Managers)).chain(puts).collect());
    }

    /// The task is removed from the node. `false` when it is assigned again meanwhile.
    ///
    /// # Errors
    /// When that cannot be stored. Then the task is checked again after a restart.
    pub async fn forget(&self, task: TaskId) -> Result<bool, StateError> {
        let writes = self.assigned().forget(task);
        if writes.is_empty() {
            return Ok(false);
        }
        self.reports.forget(task);
        self.revision.send_modify(|revision| *revision += 1);
        self.state.write(writes).await.map(|()| true)
    }

    /// The index that the next session resumes from; 0 requests all assignments.
    pub fn resume_index(&self) -> u64 {
        let assigned = self.assigned();
        if assigned.incomplete { 0 } else { assigned.index }
    }

    /// The endpoints that the next session need not send again.
    pub fn positions(&self) -> Vec<Position> {
        let assigned = self.assigned();
        if assigned.incomplete {
            return Vec::new();
        }
        let positions = assigned.positions.iter().take(MAX_POSITIONS);
        positions.map(|(&service, &digest)| Position { service, digest }).collect()
    }

    /// The next session must request all assignments.
    pub fn require_complete(&self) {
        self.assigned().incomplete = true;
    }

    /// Whether this node has all of its assignments.
    pub fn is_complete(&self) -> bool {
        let assigned = self.assigned();
        assigned.index > 0 && !assigned.incomplete
    }

    /// The revision of the assignments, which grows with each change.
    pub fn revisions(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// What the node has to do about volumes; `None` until the managers have said so.
    pub fn volumes(&self) -> watch::Receiver<Option<Arc<VolumeOrders>>> {
        self.volumes.subscribe()
    }

    fn publish_volumes(&self) {
        let volumes = self.assigned().volumes.clone();
        self.volumes.send_if_modified(|known| {
            std::mem::replace(known, volumes.clone()).as_ref().map(Arc::as_ptr) != volumes.as_ref().map(Arc::as_ptr)
        });
    }

    pub fn view(&self) -> Arc<NetworkView> {
        Arc::clone(&self.assigned().view)
    }

    pub fn tasks(&self) -> Vec<(TaskUnit, Goal)> {
        self.goals().into_iter().filter_map(|(task, goal)| Some((self.unit(task)?, goal))).collect()
    }

    /// The goal of each task, without a copy of the task.
    pub fn goals(&self) -> Vec<(TaskId, Goal)> {
        self.assigned().goals()
    }

    pub fn unit(&self, task: TaskId) -> Option<TaskUnit> {
        let assigned = self.assigned();
        let task = assigned.tasks.get(&task)?.task.clone();
        Some(TaskUnit { spec: Arc::clone(assigned.specs.get(&task.spec)?), task })
    }

    /// Whether the task is assigned or still being removed.
    pub fn holds(&self, task: TaskId) -> bool {
        self.assigned().tasks.contains_key(&task)
    }

    fn assigned(&self) -> MutexGuard<'_, AssignmentSet> {
        // Nothing panics while it is locked, and a message is applied as a whole or not at all.
        self.assigned.lock()
    }
}
