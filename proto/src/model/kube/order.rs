//! How the orchestrator treats the tasks of StatefulSets, DaemonSets and Jobs. The settings are labels of the service,
//! so that a change replaces no task.

use std::time::Duration;

use crate::model::Labels;

const MEMBERS: &str = "io.skep.members";
const PARTITION: &str = "io.skep.partition";
const DEADLINE: &str = "io.skep.deadline-seconds";
const FAILURES: &str = "io.skep.backoff-limit";

/// A partition that no update passes: tasks get the new spec only when they are replaced for another reason.
pub const ON_DELETE: u32 = u32::MAX;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Order {
    /// `Some` if slots are identities: the highest is removed and updated first.
    pub members: Option<Members>,
    /// Slots up to this number are not updated.
    pub partition: Option<u32>,
    /// The time after which a run of a job fails.
    pub deadline: Option<Duration>,
    /// A run of a job fails when more tasks than this have failed, in all slots together.
    pub failures: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Members {
    /// One starts when those below it are ready, and is removed when those above it have stopped.
    Ordered,
    Parallel,
}

impl Order {
    pub fn of(labels: &Labels) -> Self {
        let members = |word: &String| if word == "ordered" { Members::Ordered } else { Members::Parallel };
        Self {
            members: labels.get(MEMBERS).map(members),
            partition: labels.get(PARTITION).and_then(|text| text.parse().ok()),
            deadline: labels.get(DEADLINE).and_then(|text| text.parse().ok()).map(Duration::from_secs),
            failures: labels.get(FAILURES).and_then(|text| text.parse().ok()),
        }
    }

    pub fn labels(&self) -> impl Iterator<Item = (String, String)> {
        let members = |members| if members == Members::Ordered { "ordered" } else { "parallel" }.to_owned();
        let all = [
            (MEMBERS, self.members.map(members)),
            (PARTITION, self.partition.map(|slot| slot.to_string())),
            (DEADLINE, self.deadline.map(|time| time.as_secs().to_string())),
            (FAILURES, self.failures.map(|count| count.to_string())),
        ];
        all.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)))
    }

    /// Whether an update replaces the task in this slot; 0 for that of a global service.
    pub fn updates(&self, slot: u32) -> bool {
        self.partition.is_none_or(|partition| slot > partition)
    }
}
