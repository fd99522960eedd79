//! What clients want of a container that its task restarts. Only the task has the secrets and the sandbox for a start,
//! so clients record their wish, and the task follows it.

use serde::{Deserialize, Serialize};
use skep_proto::model::ContainerId;

use super::Containers;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    /// The task's restart policy decides.
    Policy,
    /// It is not started.
    Stop,
    /// It is started at once. A successful start returns to [`Self::Policy`].
    Start,
}

impl Containers {
    /// `None` unless a task restarts the container, and that task has not ended.
    pub fn intent(&self, id: ContainerId) -> Option<Intent> {
        self.entry(id).ok()?.read(|record| record.intent)
    }

    /// Changes the intent on disk, in one step.
    pub fn change_intent(&self, id: ContainerId, change: impl FnOnce(Option<Intent>) -> Option<Intent>) {
        if let Ok(entry) = self.entry(id) {
            entry.update(|record| record.intent = change(record.intent));
            entry.progress.send_modify(|_| {});
        }
    }

    /// Waits for an intent that `is_wanted` accepts, or for the container's removal.
    pub async fn wait_for_intent(&self, id: ContainerId, is_wanted: impl Fn(Option<Intent>) -> bool) {
        let Ok(entry) = self.entry(id) else { return };
        let mut progress = entry.progress.subscribe();
        while !progress.borrow_and_update().removed && !is_wanted(entry.read(|record| record.intent)) {
            // The entry keeps the sender.
            _ = progress.changed().await;
        }
    }

    /// Whether its last run was ended by a stop or a kill, other than that of the machine's shutdown.
    pub fn was_stopped_by_hand(&self, id: ContainerId) -> bool {
        self.entry(id).is_ok_and(|entry| entry.read(|record| record.stopped_by_hand))
    }
}
