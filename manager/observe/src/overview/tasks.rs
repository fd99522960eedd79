//! The tasks of one service with their sums, which the next overview takes over unless one of them has changed.

use std::collections::BTreeMap;
use std::ops::Deref;

use skep_core::store::TasksRevision;
use skep_core::view::View;
use skep_proto::model::status::Reason;
use skep_proto::model::{NodeId, ServiceId, Task, TaskState, Timestamp};

use super::{Audience, Condition, is_live, place_of};

/// What a live task has reserved on its node.
#[derive(Debug)]
pub(super) struct Reservation {
    pub node: NodeId,
    pub nano_cpus: i64,
    /// In bytes.
    pub memory: i64,
}

/// By slot and age, those that have ended included.
#[derive(Debug, Default)]
pub struct Tasks {
    all: Vec<Task>,
    revision: Option<TasksRevision>,
    /// The number of live tasks in each state.
    pub live: BTreeMap<TaskState, u64>,
    pub(super) reserved: Vec<Reservation>,
    pub(super) last_failure: Option<Timestamp>,
}

impl Tasks {
    pub(super) fn read(state: &View, service: ServiceId, audience: Audience) -> Self {
        let mut tasks = Self { revision: state.tasks_revision(service), ..Self::default() };
        let mut all = state.tasks_of(service);
        if audience == Audience::Viewers {
            all.iter_mut().for_each(|task| task.status.reason = task.status.reason.take().map(Reason::for_viewers));
        }
        all.sort_by_key(|task| (place_of(task), task.meta.created_at, task.id));
        for task in all.iter().filter(|task| is_live(task)) {
            *tasks.live.entry(task.status.state).or_default() += 1;
            if let Some(node) = task.node
                && let Some(reserved) = &task.spec.resources.reservations
            {
                tasks.reserved.push(Reservation { node, nano_cpus: reserved.nano_cpus, memory: reserved.memory });
            }
        }
        let failed = all.iter().filter(|task| Condition::of(task.status.state) == Condition::Failing);
        let crashes = all.iter().filter_map(|task| Some(task.in_place()?.last_crash()?.finished_at));
        Self { last_failure: failed.map(|task| task.status.at).chain(crashes).max(), all, ..tasks }
    }

    pub(super) fn is_current(&self, state: &View, service: ServiceId) -> bool {
        self.revision.is_some() && self.revision == state.tasks_revision(service)
    }
}

impl Deref for Tasks {
    type Target = [Task];

    fn deref(&self) -> &[Task] {
        &self.all
    }
}
