//! A release: the specs that an apply has given a stack, and what became of them. Only the leader changes its state.
//!
//! | from | to | when |
//! |---|---|---|
//! | running | succeeded | all its services have stayed ready |
//! | running | superseded | a newer release has taken over one of them |
//! | running | undoing | one has failed, and services return to their earlier specs |
//! | running | failed | one has failed, and nothing returns |
//! | undoing | undone | the earlier specs serve again |
//! | undoing | failed | they do not |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::packed::{Packed, Specs};
use crate::model::Timestamp;
use crate::model::document::{self, Kind, Stored};
use crate::model::secret::SecretData;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Release {
    /// The number of its revision. Applying the same files again restarts the release with the same number.
    pub number: u64,
    /// It differs from `number` only if the release repeats a revision after a later one was removed.
    pub revision: u64,
    pub author: Option<String>,
    pub source: String,
    /// As the user saw it; the beginning of a very long one.
    pub plan: String,
    pub warnings: Vec<String>,
    /// The services that decide its verdict.
    pub services: BTreeMap<String, Part>,
    /// Those of them that may run only once, and whose result no service waits for. Their failure undoes nothing.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub one_offs: BTreeSet<String>,
    /// The open releases that it takes over, each with whether it served then.
    pub supersedes: BTreeMap<u64, bool>,
    /// The earlier specs are stored with it, and return if it fails.
    pub can_undo: bool,
    /// It has changed only variables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_amendment: bool,
    /// It is a rollback or a restore.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_return: bool,
    /// The stored variables whose values the services lack. The leader keeps this current in a stack's last release.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unreleased: BTreeSet<String>,
    /// The steps that are left of an apply that needs several transactions.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub pending: usize,
    pub written: Option<Written>,
    pub state: State,
    /// It holds a revision that was stored before leaders gave verdicts. Only its specs count.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unjudged: bool,
    /// `None` after `stack rm`. This field and the next are stored, but no API returns them.
    #[serde(default, skip_serializing)]
    pub specs: Option<Specs>,
    /// What an undo puts back, with its registry credentials. It is dropped with the verdict.
    #[serde(default, skip_serializing)]
    pub replaced: Option<Packed>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// What a release has done to a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    Created,
    Changed,
    /// Nothing: it had not converged before.
    Awaited,
    /// Nothing, and the rollback that its status shows is an earlier one.
    RolledBackBefore,
}

/// When all specs of a release were in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    pub at: Timestamp,
    /// Of Raft. A later spec version is somebody else's.
    pub index: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    #[default]
    Running,
    Succeeded,
    Superseded {
        by_revision: u64,
        was_serving: bool,
    },
    Undoing(Failure),
    Undone(Failure),
    Failed(Failure),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub cause: Cause,
    /// Empty for [`Cause::Incomplete`].
    pub service: String,
    /// The id of the task whose end shows the cause. It may be one of a dependency.
    pub task: Option<String>,
    /// For display.
    pub detail: String,
    pub undo: Undo,
    /// The service is one of [`Release::one_offs`], and all other services work.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_one_off: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Not all of its specs were written.
    Incomplete,
    Removed,
    RolledBack,
    Paused,
    /// The restart policy allows no further attempt.
    GaveUp,
    CrashLoop,
    Stalled,
}

/// What becomes of the services of a failed release.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Undo {
    pub restored: BTreeSet<String>,
    pub removed: BTreeSet<String>,
    /// They stay at the new version, which may have changed the stack's data.
    pub kept: BTreeSet<String>,
    /// Those of `kept` whose new version has not started. Their update continues.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unstarted: BTreeSet<String>,
    /// The containers of Compose that the release had stopped, if they return.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub restarted: BTreeSet<String>,
    /// The containers of Compose that the release had stopped, if they do not return.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub stopped: BTreeSet<String>,
    /// The addresses of the guarded routes of `removed` that no service gets back.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub closed: BTreeSet<String>,
    /// The stored variables that have their earlier values again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub variables: BTreeSet<String>,
    /// When the leader began to write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began: Option<Timestamp>,
    /// The keys of the replaced objects that it has dealt with, if it had to wait for others. It leaves them alone from then on.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub done: BTreeSet<String>,
    /// By service: the version of the spec that it replaces.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, u64>,
    /// Once it is written: the number of the stack's next release, which is the first one that was planned with it.
    pub apply: Option<u64>,
    /// Why the earlier specs do not serve. For display.
    pub error: Option<String>,
}

impl Stored for Release {
    const KIND: Kind = Kind::Release;

    fn content(&self) -> SecretData {
        #[derive(Serialize)]
        struct Whole<'a> {
            #[serde(flatten)]
            shown: &'a Release,
            #[serde(skip_serializing_if = "Option::is_none")]
            specs: &'a Option<Specs>,
            #[serde(skip_serializing_if = "Option::is_none")]
            replaced: &'a Option<Packed>,
        }
        document::content_of(&Whole { shown: self, specs: &self.specs, replaced: &self.replaced }, Self::VERSION)
    }
}

impl Release {
    pub fn path(stack: &str, number: u64) -> String {
        Kind::Release.path(stack, &format!("{number:012}"))
    }
}

impl State {
    /// For viewers and webhooks: the detail of a failure may quote a program's output.
    pub fn withhold_details(&mut self) {
        if let Self::Undoing(failure) | Self::Undone(failure) | Self::Failed(failure) = self {
            crate::model::status::WITHHELD.clone_into(&mut failure.detail);
        }
    }

    /// Whether it has no verdict yet.
    pub fn is_open(&self) -> bool {
        matches!(self, Self::Running | Self::Undoing(_))
    }

    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Undoing(failure) | Self::Undone(failure) | Self::Failed(failure) => Some(failure),
            Self::Running | Self::Succeeded | Self::Superseded { .. } => None,
        }
    }

    /// Whether a rollback skips its revision.
    pub fn is_bad(&self) -> bool {
        self.failure().is_some_and(|failure| !failure.is_of_one_off)
            || matches!(self, Self::Superseded { was_serving: false, .. })
    }

    /// The word of `skep stack history` and the dashboard.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Running => "in progress",
            Self::Succeeded => "applied",
            Self::Superseded { .. } => "superseded",
            Self::Undoing(_) => "failed, being undone",
            Self::Undone(failure) if failure.undo.kept.is_empty() => "failed, undone",
            Self::Undone(_) => "failed, partly undone",
            Self::Failed(failure) if failure.is_of_one_off => "applied, a one-off failed",
            Self::Failed(_) => "failed",
        }
    }
}

impl Failure {
    pub fn new(cause: Cause, service: &str, detail: String) -> Self {
        Self { cause, service: service.to_owned(), task: None, detail, undo: Undo::default(), is_of_one_off: false }
    }

    /// What became of the services of `stack`, for people.
    pub fn outcome(&self, stack: &str) -> Vec<String> {
        if self.is_of_one_off {
            let service = &self.service;
            return vec![format!(
                "no service waits for {service}, so nothing was undone: the other services have the new version"
            )];
        }
        let mut lines = self.undo.lines();
        if !self.undo.kept.is_empty() {
            lines.push(format!(
                "`skep stack rollback {stack}` returns all services to the earlier version, but not their data"
            ));
        }
        lines
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, detail, .. } = self;
        match self.cause {
            Cause::Incomplete => f.write_str(detail),
            Cause::Removed => write!(f, "the service {service} was removed while waiting for it"),
            Cause::RolledBack => write!(f, "service {service}: the update failed and was rolled back ({detail})"),
            Cause::Paused => write!(f, "service {service}: the update is paused: {detail}"),
            Cause::GaveUp => write!(f, "service {service}: {detail}; its restart policy allows no further attempt"),
            Cause::CrashLoop => write!(f, "service {service}: {detail}; it keeps failing"),
            Cause::Stalled => write!(f, "service {service}: {detail}; it has made no progress for ten minutes"),
        }
    }
}

impl Undo {
    pub fn is_empty(&self) -> bool {
        self.restored.is_empty() && self.removed.is_empty()
    }

    pub fn is_being_written(&self) -> bool {
        self.began.is_some() && self.apply.is_none()
    }

    fn lines(&self) -> Vec<String> {
        let started = &self.kept - &self.unstarted;
        let parts = [
            ("back at the earlier version", &self.restored),
            ("removed again", &self.removed),
            ("stored variables that are as before", &self.variables),
            ("guarded paths stay closed until a service has them again, or you run `skep route rm`", &self.closed),
            ("left at the new version", &started),
            ("still waiting to start the new version", &self.unstarted),
            ("handed back to Compose", &self.restarted),
            ("Compose's containers stay stopped; to return to them, remove the stack and start them", &self.stopped),
        ];
        let line = |(what, names): (&str, &BTreeSet<String>)| {
            format!("{what}: {}", names.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
        };
        let error = self.error.iter().map(|error| format!("the earlier version does not run either: {error}"));
        parts.into_iter().filter(|(_, names)| !names.is_empty()).map(line).chain(error).collect()
    }
}
