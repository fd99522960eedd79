//! Running tasks that accept no new connections, as their nodes report it from the readiness probe.
//!
//! This takes effect at once, and is lost with its manager. The node's record has the same a moment later
//! ([`skep_proto::model::Node::unready`]), for the next one.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use skep_proto::model::{NodeId, TaskId};

/// Tasks that accept no new connections, each with the managers that say so.
#[derive(Debug, Default)]
pub struct Unready(Mutex<BTreeSet<(TaskId, NodeId)>>);

impl Unready {
    /// Records what the task's node has reported to `manager`. Returns whether that changed.
    pub fn set(&self, task: TaskId, manager: NodeId, unready: bool) -> bool {
        if unready { self.0.lock().insert((task, manager)) } else { self.0.lock().remove(&(task, manager)) }
    }

    pub fn has(&self, task: TaskId) -> bool {
        self.0.lock().range((task, NodeId(0))..=(task, NodeId(u128::MAX))).next().is_some()
    }
}
