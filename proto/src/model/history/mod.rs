//! What nodes keep of tasks after their end: logs, failures and load. The JSON is skep's own, on disk, between nodes and
//! for clients; fields are only ever added.

mod failure;
mod lines;
mod load;
mod pattern;

use serde::{Deserialize, Serialize};

use super::engine::ContainerConfig;
use crate::labels::STACK_LABEL;

pub use failure::{Failure, FailureKind, Failures, thin};
pub use lines::{Line, LogBatch};
pub use load::{LOAD_STEP_SECONDS, LoadHistory, LoadSeries, MAX_LOAD_POINTS, RequestSeries, StepLoad};
pub use pattern::Pattern;

/// The largest `tail`: a manager holds these lines in memory.
pub const MAX_TAIL: usize = 10_000;

/// The container of a task that wrote a line or failed. It is complete, because task and service may be gone.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Origin {
    /// The service's name.
    pub service: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stack: String,
    /// The version of the service's spec. Each release has a higher one; 0 if it is not known.
    pub version: u64,
    #[serde(rename = "TaskID")]
    pub task_id: String,
    /// 0 in a global service.
    pub slot: u32,
    /// The container's name in a pod.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub container: String,
    pub image: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// The node's host name. The manager that answers adds it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// How long the service wants its history kept, if not for the node's default time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_seconds: Option<u64>,
}

impl Origin {
    /// `None` for a plain container. One that an earlier release created has only its name and labels.
    pub fn of(config: &ContainerConfig) -> Option<Self> {
        if let Some(origin) = &config.origin {
            return Some(Self::clone(origin));
        }
        let owner = config.task?;
        let label = |key: &str| config.spec.labels.get(key).cloned().unwrap_or_default();
        let service = label("com.docker.swarm.service.name");
        let slot = config.name.strip_prefix(&service).and_then(|rest| rest.split('.').nth(1)?.parse().ok());
        Some(Self {
            service_id: owner.service.to_string(),
            stack: label(STACK_LABEL),
            task_id: owner.task.to_string(),
            slot: slot.unwrap_or_default(),
            container: config.spec.name.clone(),
            image: config.spec.image.clone(),
            node_id: owner.node.to_string(),
            service,
            ..Self::default()
        })
    }
}

/// Selects a part of the history.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HistoryQuery {
    /// The id of the node that is asked. What it keeps from a former membership belongs to another cluster.
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// Only services of these stacks; empty for any.
    pub stacks: Vec<String>,
    /// Only the service with this name.
    pub service: Option<String>,
    /// Only the task with this id.
    #[serde(rename = "TaskID")]
    pub task_id: Option<String>,
    /// Inclusive, in nanoseconds since the Unix epoch.
    pub since: Option<u64>,
    pub until: Option<u64>,
    /// A [`Pattern`] for lines.
    pub grep: Option<String>,
    /// Only the last lines. A node may send more.
    pub tail: Option<usize>,
    pub follow: bool,
    /// The time between points of load; 0 for [`LOAD_STEP_SECONDS`].
    pub step_seconds: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("since is later than until: swap them")]
    Reversed,
    #[error("a tail has at most {MAX_TAIL} lines, not {tail}: use since for more")]
    LongTail { tail: usize },
    #[error("a step is a multiple of 5m, not {seconds}s")]
    Step { seconds: u64 },
    #[error("a pattern has at most {} bytes, not {bytes}", pattern::MAX_TEXT)]
    LongPattern { bytes: usize },
    #[error(
        "the pattern {} is no valid regular expression ({why}): write \\ before a literal ( [ * or +",
        crate::text::printable(.text)
    )]
    InvalidPattern { text: String, why: String },
}

impl HistoryQuery {
    /// Checks the query, and returns its pattern.
    ///
    /// # Errors
    /// [`QueryError`].
    pub fn check(&self) -> Result<Option<Pattern>, QueryError> {
        if self.since.zip(self.until).is_some_and(|(since, until)| until < since) {
            return Err(QueryError::Reversed);
        }
        if let Some(tail) = self.tail.filter(|tail| *tail > MAX_TAIL) {
            return Err(QueryError::LongTail { tail });
        }
        if !self.step_seconds.is_multiple_of(LOAD_STEP_SECONDS) {
            return Err(QueryError::Step { seconds: self.step_seconds });
        }
        self.grep.as_deref().map(Pattern::new).transpose()
    }

    pub fn selects_service(&self, stack: &str, service: &str) -> bool {
        (self.stacks.is_empty() || self.stacks.iter().any(|wanted| wanted == stack))
            && self.service.as_ref().is_none_or(|wanted| wanted == service)
    }

    pub fn selects(&self, origin: &Origin) -> bool {
        origin.node_id == self.node_id
            && self.selects_service(&origin.stack, &origin.service)
            && self.task_id.as_ref().is_none_or(|wanted| *wanted == origin.task_id)
    }

    /// Whether a part of the time from `first` to `last` is selected.
    pub fn overlaps(&self, first: u64, last: u64) -> bool {
        self.since.is_none_or(|since| last >= since) && self.until.is_none_or(|until| first <= until)
    }
}

/// A node whose part of an answer is missing or incomplete.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MissingNode {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub node: String,
    /// The managers still know selected tasks on it, and it has not sent their part. Otherwise it may never have had any.
    pub lacks_tasks: bool,
    /// For display only.
    pub detail: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_selects_by_node_stack_service_and_task() {
        let origin = Origin {
            service: "shop_web".into(),
            stack: "shop".into(),
            task_id: "t".into(),
            node_id: "n".into(),
            ..Origin::default()
        };
        let all = HistoryQuery { node_id: "n".into(), ..HistoryQuery::default() };
        assert!(all.selects(&origin));
        assert!(HistoryQuery { stacks: vec!["blog".into(), "shop".into()], ..all.clone() }.selects(&origin));
        for other in [
            HistoryQuery { node_id: "m".into(), ..all.clone() },
            HistoryQuery { stacks: vec!["blog".into()], service: Some("shop_web".into()), ..all.clone() },
            HistoryQuery { service: Some("shop".into()), ..all.clone() },
            HistoryQuery { task_id: Some("u".into()), ..all.clone() },
        ] {
            assert!(!other.selects(&origin), "{other:?}");
        }
    }

    #[test]
    fn an_invalid_query_says_what_to_change() {
        let error = |query: HistoryQuery| query.check().unwrap_err();
        let none = HistoryQuery::default;
        assert!(error(HistoryQuery { since: Some(2), until: Some(1), ..none() }).to_string().contains("swap"));
        assert!(error(HistoryQuery { tail: Some(MAX_TAIL + 1), ..none() }).to_string().contains("at most 10000"));
        assert!(error(HistoryQuery { step_seconds: 60, ..none() }).to_string().contains("multiple of 5m"));
        assert!(error(HistoryQuery { grep: Some("a(".into()), ..none() }).to_string().contains("unclosed group"));
    }
}
