//! The end of a deployment: the verdict on the release that its commit has begun.

use skep_core::view::View;
use skep_operations::Backend;
use skep_proto::model::Timestamp;
use skep_proto::model::follow::{Cause, Deployment};
use skep_proto::model::history::HistoryQuery;
use skep_proto::model::stack::release::{self, State};
use skep_proto::units::parse_lenient_duration;

use super::Failure;
use crate::release::StoredRelease;
use crate::sealed::Vault;

/// Lines shown of the log of a failed task.
const LOG_LINES: usize = 10;
const REMOVED: &str = "its release was removed";

/// A release that this leader has found open.
#[derive(Clone, Copy)]
pub struct Awaited {
    pub release: u64,
    pub since: Timestamp,
}

pub enum Verdict {
    /// The deployment waits for this release. Without a timeout in its flags there is no `until`: the leader ends a
    /// release that makes no progress.
    Open {
        release: u64,
        until: Option<Timestamp>,
    },
    Succeeded,
    Failed(Reason),
}

pub enum Reason {
    Release(Box<release::Failure>),
    Other(String),
}

/// The verdict on a deployment whose apply was accepted. Pure.
pub fn of(state: &View, stack: &str, current: &Deployment, awaited: Option<Awaited>) -> Verdict {
    let failed = |text: String| Verdict::Failed(Reason::Other(text));
    let own = match awaited {
        Some(awaited) => StoredRelease::numbered(state, stack, awaited.release),
        // The release is found by its revision, because the stored number of a release may be missing or outdated.
        None => StoredRelease::all(state, stack).into_iter().rfind(|one| {
            Some(one.release.revision) == current.revision && (current.apply.is_some() || one.release.state.is_open())
        }),
    };
    let own = match own {
        Some(own) => own.release,
        None if awaited.is_none() && current.apply.is_none() => return Verdict::Succeeded,
        None => return failed(REMOVED.to_owned()),
    };
    match own.state {
        State::Succeeded => Verdict::Succeeded,
        State::Undone(failure) | State::Failed(failure) => Verdict::Failed(Reason::Release(Box::new(failure))),
        State::Superseded { by_revision, .. } => {
            failed(format!("another apply (revision {by_revision}) has replaced this release"))
        }
        State::Running | State::Undoing(_) => {
            let timeout = current.flags.as_ref().and_then(|flags| flags.timeout.as_deref());
            let Some(limit) = timeout.and_then(parse_lenient_duration).filter(|limit| !limit.is_zero()) else {
                return Verdict::Open { release: own.number, until: None };
            };
            let until = awaited.map_or(state.now(), |awaited| awaited.since).after(limit);
            if until <= state.now() {
                return failed(format!("not done after {} s; the cluster continues", limit.as_secs()));
            }
            Verdict::Open { release: own.number, until: Some(until) }
        }
    }
}

/// What is recorded of a failed release.
pub async fn failure(backend: &Backend, state: &View, stack: &str, reason: Reason) -> Failure {
    let text = match reason {
        Reason::Release(failure) => explained(backend, stack, &failure).await,
        Reason::Other(text) => text,
    };
    // A program may print the values of its variables.
    let text = Vault::of(state, stack).map_or_else(|error| error.to_string(), |vault| vault.concealed(&text));
    Failure::new(Cause::Release, text)
}

/// The failure with the last output of its service, which the nodes keep when an undo removes the tasks.
async fn explained(backend: &Backend, stack: &str, failure: &release::Failure) -> String {
    let mut lines = vec![failure.to_string()];
    if failure.task.is_some() {
        let stacks = vec![stack.to_owned()];
        let service = Some(failure.service.clone());
        let found = backend.failures(&HistoryQuery { stacks, service, ..HistoryQuery::default() }).await;
        let output = found.ok().and_then(|mut found| found.failures.pop()).map(|last| last.lines).unwrap_or_default();
        if !output.is_empty() {
            lines.push("  the last lines of its log:".to_owned());
        }
        lines.extend(
            output[output.len().saturating_sub(LOG_LINES)..].iter().map(|line| format!("    {}", line.trim_end())),
        );
    }
    [lines, failure.outcome(stack)].concat().join("\n")
}
