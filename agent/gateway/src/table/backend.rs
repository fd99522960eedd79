//! The tasks of one service, and the choice among them.

use std::sync::Arc;

use arc_swap::ArcSwap;
use skep_proto::model::gateway::CanaryShare;
use tokio::sync::Notify;

use super::task::Task;

#[derive(Default)]
pub struct Backend {
    pub members: ArcSwap<Members>,
    /// Wakes held requests.
    pub changed: Notify,
}

#[derive(Default)]
pub struct Members {
    pub name: String,
    pub stable: Vec<Arc<Task>>,
    pub canaries: Vec<Arc<Task>>,
    pub release: Option<CanaryShare>,
    /// The requests in flight for which a task is meant; 0 if unknown.
    pub concurrency: u32,
}

impl Backend {
    pub fn size(&self) -> usize {
        let members = self.members.load();
        members.stable.len() + members.canaries.len()
    }
}

impl Members {
    /// The version comes before the task, so that a tenth of the requests works with a single replica.
    pub fn draws_canary(&self) -> bool {
        self.release.is_some_and(|release| !self.canaries.is_empty() && rand::random_range(0..100) < release.percent)
    }

    /// A task of that version if one is usable, and whether it is a canary.
    pub fn choose(&self, wants_canary: bool) -> Option<(&Arc<Task>, bool)> {
        let of = |is_canary| Some((less_busy(if is_canary { &self.canaries } else { &self.stable })?, is_canary));
        of(wants_canary).or_else(|| (wants_canary || self.stable.is_empty()).then(|| of(!wants_canary))?)
    }

    /// Whether a request that fails on `task` has another one to go to.
    pub fn has_other_than(&self, task: &Task) -> bool {
        let all = if self.stable.is_empty() { &self.canaries } else { &self.stable };
        all.iter().any(|other| other.id != task.id && other.is_usable())
    }

    /// The task that a cookie names.
    pub fn find(&self, mark: u64) -> Option<(&Arc<Task>, bool)> {
        let all = self.stable.iter().map(|task| (task, false)).chain(self.canaries.iter().map(|task| (task, true)));
        { all }.find(|(task, _)| task.mark() == mark && task.is_usable())
    }
}

/// Of two usable tasks that are drawn at random.
fn less_busy(tasks: &[Arc<Task>]) -> Option<&Arc<Task>> {
    if let [only] = tasks {
        return only.is_usable().then_some(only);
    }
    let draw = || {
        let (before, after) = tasks.split_at(rand::random_range(0..tasks.len().max(1)));
        after.iter().chain(before).find(|task| task.is_usable())
    };
    [draw()?, draw()?].into_iter().min_by_key(|task| task.in_flight())
}
