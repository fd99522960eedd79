//! Findings: what is wrong in the cluster, why, and what to do. The JSON format is skep's own; fields are only ever added.

use serde::{Deserialize, Serialize};

use super::Timestamp;
use super::action::Action;
use super::doctor::Outcome;
use crate::text::printable;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Finding {
    /// Warning or failed.
    pub outcome: Outcome,
    pub subject: Subject,
    /// Distinguishes the problems of one subject, like `storage`; empty for its main one.
    pub topic: String,
    /// The problem in one line, without a full stop: `web keeps crashing: exit code 1, 4 times in the last minute`.
    pub problem: String,
    /// More about the cause, in sentences; may be empty.
    pub cause: String,
    /// The last lines that the failed task wrote.
    pub output: Vec<String>,
    pub advice: Vec<Advice>,
    pub since: Timestamp,
}

/// The object that a finding is about, by name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Subject {
    #[default]
    Cluster,
    Node(String),
    Service(String),
}

/// Something that may help.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Advice {
    pub text: String,
    /// Empty if no single command does it.
    pub command: String,
    /// The same as an action, for APIs that can do it.
    pub action: Option<Action>,
}

impl Advice {
    pub fn command(text: &str, command: impl Into<String>) -> Self {
        Self { text: text.into(), command: command.into(), action: None }
    }

    pub fn action(text: &str, action: Action) -> Self {
        Self { text: text.into(), command: action.command(), action: Some(action) }
    }

    pub fn text(text: &str) -> Self {
        Self { text: text.into(), ..Self::default() }
    }
}

impl Finding {
    /// The same for as long as the problem lasts.
    pub fn key(&self) -> String {
        let subject = match &self.subject {
            Subject::Cluster => "finding-cluster".into(),
            Subject::Node(name) => format!("finding-node-{name}"),
            Subject::Service(name) => format!("finding-service-{name}"),
        };
        if self.topic.is_empty() { subject } else { format!("{subject}:{}", self.topic) }
    }

    /// The same with every text on one line and without control characters: they quote names, errors and output.
    #[must_use]
    pub fn printable(mut self) -> Self {
        let advice = self.advice.iter_mut().flat_map(|advice| [&mut advice.text, &mut advice.command]);
        for text in [&mut self.problem, &mut self.cause].into_iter().chain(&mut self.output).chain(advice) {
            *text = printable(text).into_owned();
        }
        self
    }
}
