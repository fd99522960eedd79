//! Findings: what is wrong in the cluster, why, and what to do. The JSON format is skep's own; fields are only ever added.

mod code;
mod object;

use serde::{Deserialize, Serialize};

use super::Timestamp;
use super::action::Action;
use super::doctor::Outcome;
use crate::command_line::quote;
use crate::text::printable;

pub use code::{Code, DESCRIPTIONS, Description};
pub use object::Object;

/// Programs decide by `code`, `object` and `outcome`. The texts may change with any release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default = "Finding::unknown")]
pub struct Finding {
    pub code: Code,
    pub object: Object,
    /// Other objects that the problem affects, such as the volumes of a node that is down.
    pub affected: Vec<Object>,
    /// Warning or failed.
    pub outcome: Outcome,
    pub subject: Subject,
    /// Distinguishes the problems of one subject in [`Self::key`], like `storage`; empty for its main one.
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

/// The node or service that a finding is listed under, by name. A client cannot read a variant that it does not know, so new
/// kinds belong in [`Object`].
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

    pub fn logs(service: &str) -> Self {
        Self::command("Read its logs", format!("skep service logs --tail 50 {}", quote(service)))
    }

    pub fn text(text: &str) -> Self {
        Self { text: text.into(), ..Self::default() }
    }
}

impl Finding {
    /// A failure without texts.
    pub fn new(code: Code, object: Object) -> Self {
        debug_assert!(
            DESCRIPTIONS.iter().any(|one| one.code == code && one.kinds.contains(&object.kind_and_name().0)),
            "the table of codes does not allow {code:?} for {object:?}"
        );
        let subject = if let Object::Node(name) = &object {
            Subject::Node(name.clone())
        } else if let Object::Service(name) = &object {
            Subject::Service(name.clone())
        } else {
            Subject::Cluster
        };
        Self { code, object, subject, outcome: Outcome::Failed, ..Self::unknown() }
    }

    /// The values of fields that the sender does not have. It is not `Default`, so that no finding is made without a code.
    fn unknown() -> Self {
        let code = Code::Unknown(String::new());
        let object = Object::Unknown { kind: String::new(), name: String::new() };
        Self {
            code,
            object,
            affected: Default::default(),
            outcome: Default::default(),
            subject: Default::default(),
            topic: Default::default(),
            problem: Default::default(),
            cause: Default::default(),
            output: Default::default(),
            advice: Default::default(),
            since: Default::default(),
        }
    }

    pub fn concerns(&self, object: &Object) -> bool {
        self.object == *object || self.affected.contains(object)
    }

    /// The problem, and the code to look up.
    pub fn headline(&self) -> String {
        match self.code.as_str() {
            "" => self.problem.clone(),
            code => format!("{} [{code}]", self.problem),
        }
    }

    /// The same for as long as the problem lasts, also if its code changes. Webhooks store it across upgrades.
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
