//! A version of the managers' state, as the invariants read it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use skep_manager::store::State;
use skep_proto::model::{ServiceId, Task, TaskId};

/// The store keeps tasks as compact rows. Here they are expanded once, for all invariants.
pub struct Observed {
    state: Arc<State>,
    tasks: BTreeMap<TaskId, Task>,
}

impl Observed {
    pub fn new(state: Arc<State>) -> Self {
        Self { tasks: state.tasks().map(|task| (task.id, task)).collect(), state }
    }

    pub fn shared(&self) -> Arc<State> {
        Arc::clone(&self.state)
    }

    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.values()
    }

    pub fn task(&self, id: TaskId) -> Option<&Task> {
        self.tasks.get(&id)
    }

    pub fn tasks_of_service(&self, service: ServiceId) -> Vec<&Task> {
        self.tasks().filter(|task| task.service == Some(service)).collect()
    }
}

impl Deref for Observed {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}
