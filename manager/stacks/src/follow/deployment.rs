//! When a deployment begins, ends and is repeated. Pure: each function returns the stack's next document.
//!
//! | event | then |
//! |---|---|
//! | a look finds another commit, or somebody asks for a retry | it becomes `current`, in place of any other |
//! | a look after `retry_at`, or one that the webhook asks for before that | the last deployment is `current` again |
//! | the deployer reports | `current` has it |
//! | the deployer fails, or the release has its verdict | `current` becomes `last`, and `released` if its apply was accepted |

use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_proto::digest::Digest;
use skep_proto::model::Timestamp;
use skep_proto::model::follow::{ApplyFlags, Cause, Commit, Deployment, Follow, Phase};
use skep_proto::text::{clip, printable};

use super::MIN_INTERVAL;
use crate::sealed::Vault;

/// The longest pause after a repository could not be read.
const RETRY: Duration = Duration::from_secs(60);
/// For how long missing images are waited for: longer than a usual pipeline builds.
pub(super) const PATIENCE: Duration = Duration::from_secs(30 * 60);
/// The longest pause between two attempts, each of which fetches the commit.
const MAX_PAUSE: Duration = Duration::from_secs(5 * 60);
/// Bytes of a plan or a failure, and warnings, that are recorded. Three deployments fit into the document.
const MAX_TEXT: usize = 16 << 10;
const MAX_WARNINGS: usize = 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    pub commit: String,
    /// See [`Follow::known_hosts`].
    pub known_hosts: String,
}

/// What the process that reads a commit is to do. It holds secrets, and so has no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Order {
    pub stack: String,
    /// Empty for production.
    pub environment: String,
    pub commit: Commit,
    pub files: Vec<String>,
    pub no_build: bool,
    pub flags: ApplyFlags,
    /// Somebody has asked for this deployment.
    #[serde(default)]
    pub is_requested: bool,
    pub vault: Vault,
    /// A commit with this [result](Deployment::result) is not applied.
    pub held: Option<Digest>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The branch may have moved since the look.
    Fetched(Commit),
    Warnings(Vec<String>),
    Plan(String),
    Phase(Phase),
    Result(Digest),
    /// `apply` is the release to wait for; `None` if nothing had to be changed.
    Accepted {
        apply: Option<u64>,
        revision: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    pub cause: Cause,
    pub text: String,
}

impl Failure {
    pub fn new(cause: Cause, text: impl Into<String>) -> Self {
        Self { cause, text: text.into() }
    }
}

/// Records a look at the repository, which began with the document `before`.
pub(super) fn looked(mut follow: Follow, before: &Follow, head: Result<Head, String>, now: Timestamp) -> Follow {
    // The next look follows at once.
    if (&follow.source, &follow.retry) != (&before.source, &before.retry) {
        return follow;
    }
    let is_requested = before.requests > std::mem::replace(&mut follow.served, before.requests);
    let Head { commit: id, known_hosts } = match head {
        Ok(head) => head,
        Err(why) => {
            let unreachable_since = follow.unreachable_since.or(Some(now));
            return Follow { unreachable: Some(clip(&why).to_owned()), unreachable_since, ..follow };
        }
    };
    follow.unreachable = None;
    follow.unreachable_since = None;
    if follow.known_hosts.is_empty() {
        follow.known_hosts = known_hosts;
    }
    let newest = follow.current.as_ref().or(follow.last.as_ref());
    let same = newest.filter(|newest| newest.commit.id == id);
    let (flags, since) = match (follow.retry.take(), same) {
        (Some(retry), _) if retry.commit.is_empty() || retry.commit == id => (Some(retry.flags), now),
        (Some(_), _) => (Some(ApplyFlags::default()), now),
        (None, None) => (None, now),
        (None, Some(same)) if same.retry_at.is_some_and(|at| at <= now || is_requested) => {
            (same.flags.clone(), same.since)
        }
        (None, Some(_)) => return follow,
    };
    let commit = Commit { id, ..Commit::default() };
    let number = newest.map_or(1, |newest| newest.number + 1);
    let begun = Deployment { commit, number, flags, since, at: now, phase: Phase::Fetching, ..Deployment::default() };
    Follow { current: Some(begun), ..abandon(follow) }
}

/// Drops the deployment in progress. If it may have changed the stack, that must not be taken for a rollback.
pub(super) fn abandon(mut follow: Follow) -> Follow {
    if follow.current.take().is_some_and(|current| matches!(current.phase, Phase::Building | Phase::Releasing)) {
        follow.released = None;
    }
    follow
}

/// See [`Order::held`]. `is_replaced` says that the stack has left the last release from git.
pub(super) fn held(follow: &Follow, is_replaced: bool) -> Option<Digest> {
    let (current, released) = follow.current.as_ref().zip(follow.released.as_ref())?;
    let is_new = current.flags.is_none() && !matches!(current.phase, Phase::Building | Phase::Releasing);
    if is_new && (is_replaced || released.failure.is_some()) { released.result } else { None }
}

pub(super) fn reported(mut follow: Follow, report: Report) -> Follow {
    let Some(current) = &mut follow.current else { return follow };
    match report {
        Report::Fetched(commit) => {
            if commit.id != current.commit.id {
                current.flags = current.flags.as_ref().and(Some(ApplyFlags::default()));
            }
            current.commit = commit;
            // A repeated deployment keeps the phase that it had reached.
            if current.phase == Phase::Fetching {
                current.phase = Phase::Planning;
            }
        }
        Report::Warnings(warnings) => {
            for warning in warnings.iter().map(|warning| clip(&printable(warning.trim_end())).to_owned()) {
                if current.warnings.len() < MAX_WARNINGS && !current.warnings.contains(&warning) {
                    current.warnings.push(warning);
                }
            }
        }
        Report::Plan(plan) => current.plan = recorded(&plan),
        Report::Phase(phase) => current.phase = phase,
        Report::Result(result) => current.result = Some(result),
        Report::Accepted { apply, revision } => {
            current.phase = Phase::Releasing;
            current.apply = apply;
            current.revision = Some(revision);
        }
    }
    follow
}

pub(super) fn ended(mut follow: Follow, failure: Option<Failure>, now: Timestamp) -> Follow {
    let Some(mut last) = follow.current.clone() else { return follow };
    last.at = now;
    if let Some(Failure { cause, text }) = failure {
        let waited = now.since(last.since);
        let may_pass = matches!(cause, Cause::Images { .. } | Cause::Interrupted) && waited < PATIENCE;
        last.retry_at =
            (may_pass || cause == Cause::Fetch).then(|| now.after((waited / 8).clamp(MIN_INTERVAL, MAX_PAUSE)));
        last.cause = Some(cause);
        last.failure = Some(recorded(&text));
    }
    match (last.phase, &follow.released) {
        (Phase::Held, Some(same)) => {
            last.cause = same.cause.clone();
            last.failure = same.failure.clone();
        }
        _ => last.phase = Phase::Ended,
    }
    if last.cause == Some(Cause::Interrupted) {
        follow = abandon(follow);
    } else if last.revision.is_some() {
        follow.released = Some(last.clone());
    }
    Follow { current: None, last: Some(last), ..follow }
}

/// The time from a look at `looked_at` to the next; `None` to wait for the webhook.
pub(super) fn pause(follow: &Follow, looked_at: Timestamp) -> Option<Duration> {
    if follow.requests > follow.served {
        return Some(Duration::ZERO);
    }
    let interval = (follow.source.interval > 0).then(|| Duration::from_secs(follow.source.interval));
    let sooner = match (&follow.unreachable, &follow.current) {
        (Some(_), _) => Some(RETRY),
        // The next commit may be the revert of this one.
        (None, Some(_)) => interval.and(Some(MIN_INTERVAL)),
        (None, None) => follow.last.as_ref().and_then(|last| Some(last.retry_at?.since(looked_at))),
    };
    interval.into_iter().chain(sooner).min()
}

fn recorded(text: &str) -> String {
    let text = text.lines().map(printable).collect::<Vec<_>>().join("\n");
    if text.len() > MAX_TEXT { format!("{}…", &text[..text.floor_char_boundary(MAX_TEXT)]) } else { text }
}
