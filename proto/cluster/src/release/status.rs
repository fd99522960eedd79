//! What a client that watches a release is sent. Fields may only be added.

use serde::{Deserialize, Serialize};
use skep_proto::model::stack::release::State;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleaseStatus {
    pub state: State,
    /// It has no verdict yet, and all its tasks are ready.
    pub is_serving: bool,
    pub services: Vec<ServiceStatus>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceStatus {
    pub name: String,
    pub wanted: u64,
    pub ready: u64,
    pub is_job: bool,
    pub is_scheduled: bool,
    /// Docker's word for the state of its update.
    pub update: String,
    /// The error of a task, what the service waits for, or a route to a closed port.
    pub trouble: String,
    /// The id of the task that failed last, unless another one runs in its slot.
    pub failed: Option<String>,
    pub restarts_after_success: bool,
}

impl ServiceStatus {
    pub fn is_ready(&self) -> bool {
        self.is_scheduled || self.ready >= self.wanted
    }

    /// `0/1 tasks running, exited with 64`.
    pub fn summary(&self) -> String {
        if self.is_scheduled {
            return "runs by its schedule".to_owned();
        }
        let what = if self.is_job { "completed" } else { "running" };
        let trouble = if self.trouble.is_empty() { String::new() } else { format!(", {}", self.trouble) };
        format!("{}/{} tasks {what}{trouble}", self.ready, self.wanted)
    }
}
