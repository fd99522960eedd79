//! Releases, from the apply that begins one to its verdict. Clients only watch.
//!
//! | file | decides |
//! |---|---|
//! | `begin` | what a new release waits for, takes over, and keeps for an undo |
//! | `ports` | which published ports its new tasks must accept connections on |
//! | `judge` | whether it has succeeded or failed |
//! | `undo_choice` | which services return after a failure |
//! | `undo` | the steps for that |
//! | `status` | what a client is shown |

pub(crate) mod begin;
mod judge;
pub(crate) mod ports;
mod status;
#[cfg(test)]
mod tests;
pub(crate) mod undo;
mod undo_choice;

use std::sync::Arc;
use std::time::Duration;

use skep_backend::stacks::{Draft, Step};
use skep_backend::state::ClusterState;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::{Cause, Failure, Release, State, Written};
use skep_proto::model::{Document, Timestamp};

use self::judge::Verdict;
pub use self::status::{ReleaseStatus, ServiceStatus};
use crate::record::Apply;
use crate::revisions;

/// Between two looks at an open release: at first, and after a minute or for a large stack.
const POLL: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(1));
const LARGE: usize = 100;
/// A release that is not the last one of a stored revision is kept this long for its clients, among so many.
const KEPT_FOR: Duration = Duration::from_secs(3600);
const KEPT: usize = 20;

/// A release with its place in the store.
#[derive(Debug, Clone)]
pub(crate) struct StoredRelease {
    pub document: Arc<Document>,
    pub release: Release,
}

impl StoredRelease {
    /// Oldest first. One that cannot be read is a finding.
    pub fn all(state: &dyn ClusterState, stack: &str) -> Vec<Self> {
        let documents = state.documents(&Kind::Release.path(stack, "")).into_iter();
        documents.filter_map(|document| Some(Self { release: document.read().ok()?, document })).collect()
    }

    fn stack(&self) -> &str {
        self.document.namespace()
    }

    /// The write is refused if another one came first, so a release gets one verdict.
    fn with_state(&self, state: State) -> Step {
        Step::Put(Draft::update(&self.document, &Release { state, ..self.release.clone() }))
    }
}

/// The leader's next steps for the releases of a stack that has no open apply, and when to look again.
pub(crate) fn plan(state: &dyn ClusterState, stack: &str, now: Timestamp) -> (Vec<Step>, Option<Timestamp>) {
    let (all, applies) = (StoredRelease::all(state, stack), Apply::all(state, stack));
    if applies.iter().any(Apply::is_open) {
        return (Vec::new(), None);
    }
    let open = Vec::from_iter(all.iter().filter(|one| one.release.state.is_open()));
    let mut steps = Vec::from_iter(open.iter().find_map(|one| advance(state, one, (&all, &applies), now)));
    if open.is_empty() {
        let obsolete = state.documents(&Kind::Undo.path(stack, "")).into_iter().chain(expired(state, &all, now));
        steps.extend(obsolete.map(|document| Step::RemoveDocument(document.id, document.meta.version)));
    }
    let pause = |one: &&StoredRelease| {
        let is_recent = now.since(one.document.meta.updated_at) < Duration::from_secs(60);
        if is_recent && one.release.services.len() < LARGE { POLL.0 } else { POLL.1 }
    };
    let pause = open.iter().map(pause).min().unwrap_or(KEPT_FOR);
    (steps, (!all.is_empty()).then(|| now.after(pause)))
}

fn advance(
    state: &dyn ClusterState,
    one: &StoredRelease,
    (all, applies): (&[StoredRelease], &[Apply]),
    now: Timestamp,
) -> Option<Step> {
    let release = &one.release;
    let apply_of = |release: &Release| applies.iter().find(|apply| apply.number == release.number);
    let mut others =
        all.iter().map(|other| &other.release).filter(|other| !apply_of(other).is_some_and(Apply::is_abandoned));
    let successor = others.find_map(|other| Some((other.revision, *other.supersedes.get(&release.number)?)));
    if let State::Undoing(failure) = &release.state {
        return undo::advance(state, one, failure, (applies, successor.is_some()), now);
    }
    let Some(written) = release.written else {
        let apply = apply_of(release);
        if let Some(apply) = apply.filter(|apply| !apply.record.failures.is_empty()) {
            let failure = Failure::new(Cause::Incomplete, "", apply.record.failures.join("\n"));
            return Some(one.with_state(State::Failed(failure)));
        }
        let ended = apply.map_or(one.document.meta, |apply| apply.document.meta);
        let written = Some(Written { at: ended.updated_at, index: ended.version.0 });
        return Some(Step::Put(Draft::update(&one.document, &Release { written, ..release.clone() })));
    };
    if let Some((by_revision, was_serving)) = successor {
        return Some(one.with_state(State::Superseded { by_revision, was_serving }));
    }
    match judge::judge(state, one, written.at, now) {
        Verdict::Pending | Verdict::Serving => None,
        Verdict::Succeeded => Some(one.with_state(State::Succeeded)),
        Verdict::Failed(failure) => Some(one.with_state(undo::decide(state, one, *failure, now))),
    }
}

fn expired(state: &dyn ClusterState, all: &[StoredRelease], now: Timestamp) -> Vec<Arc<Document>> {
    let Some(first) = all.first() else { return Vec::new() };
    let mut without_verdict = revisions::numbers(state, first.stack());
    let mut is_expired = |newer: usize, one: &StoredRelease| {
        let is_needed = one.release.written.is_some() && without_verdict.remove(&one.release.revision);
        !is_needed && (newer >= KEPT || now >= one.document.meta.updated_at.after(KEPT_FOR))
    };
    let expired = all.iter().rev().enumerate().filter(|(newer, one)| is_expired(*newer, one));
    expired.map(|(_, one)| Arc::clone(&one.document)).collect()
}
