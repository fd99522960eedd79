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

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_backend::stacks::{Action, Draft, Step};
use skep_backend::state::ClusterState;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::{Cause, Failure, Release, State, Undo, Written};
use skep_proto::model::{Document, DocumentId, Timestamp};

use self::judge::Verdict;
pub use self::status::{ReleaseStatus, ServiceStatus};
use crate::{CANCELLED, Progress, earlier, revisions};

/// After this time without its next transaction, the manager that was writing an apply is taken for lost.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(60);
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

    pub fn numbered(state: &dyn ClusterState, stack: &str, number: u64) -> Option<Self> {
        let document = state.document(&Release::path(stack, number))?;
        Some(Self { release: document.read().ok()?, document })
    }

    fn stack(&self) -> &str {
        self.document.namespace()
    }

    fn undo(&self) -> Option<&Undo> {
        self.release.state.failure().map(|failure| &failure.undo)
    }

    /// Whether its apply or its undo has more to write.
    fn is_changing(&self) -> bool {
        match &self.release.state {
            State::Running => self.release.pending > 0,
            State::Undoing(failure) => failure.undo.is_being_written(),
            _ => false,
        }
    }

    /// The write is refused if another one came first, so a release gets one verdict.
    pub fn with_state(&self, state: State) -> Step {
        Step::Put(Draft::update(&self.document, &Release { state, ..self.release.clone() }))
    }

    /// Fails it before its last transaction.
    pub fn incomplete(&self, why: &str, now: Timestamp) -> Step {
        let state = State::Failed(Failure::new(Cause::Incomplete, "", skep_proto::text::clip(why).to_owned()));
        let written = Some(Written { at: now, index: self.document.meta.version.0 });
        Step::Put(Draft::update(&self.document, &Release { state, written, ..self.release.clone() }))
    }
}

/// When each release and each undo began to change its stack.
pub(crate) type Beginnings = BTreeSet<(DocumentId, Timestamp)>;

pub(crate) fn beginnings(all: &[StoredRelease]) -> Beginnings {
    let of = |one: &StoredRelease| {
        let times = [Some(one.document.meta.created_at), one.undo().and_then(|undo| undo.began)];
        times.into_iter().flatten().zip(std::iter::repeat(one.document.id))
    };
    all.iter().flat_map(of).map(|(at, id)| (id, at)).collect()
}

/// Whether an apply or an undo has written only a part of the stack so far. No other apply begins then.
pub(crate) fn is_changing(state: &dyn ClusterState, stack: &str) -> bool {
    StoredRelease::all(state, stack).iter().any(StoredRelease::is_changing) || earlier::is_applying(state, stack)
}

/// The number after those of a stack's releases.
fn next_number(state: &dyn ClusterState, stack: &str) -> u64 {
    let documents = state.documents(&Kind::Release.path(stack, "")).into_iter();
    let after = documents.filter_map(|document| document.name().parse::<u64>().ok()).map(|last| last.saturating_add(1));
    after.chain(StoredRelease::all(state, stack).iter().filter_map(|one| one.undo()?.apply)).max().unwrap_or(1)
}

/// How far the writes of a release are. Without a number it is the one that changes the stack, or else the last one.
pub(crate) fn progress(state: &dyn ClusterState, stack: &str, number: Option<u64>) -> Option<Progress> {
    let all = StoredRelease::all(state, stack).into_iter();
    let one = all.filter(|one| number.is_none_or(|number| one.release.number == number));
    let one = one.max_by_key(StoredRelease::is_changing)?;
    let Release { number, services, pending, .. } = &one.release;
    let failure = one.release.state.failure().filter(|failure| failure.cause == Cause::Incomplete);
    Some(Progress {
        apply: *number,
        steps: services.len().max(*pending),
        pending: *pending,
        has_ended: !one.is_changing() && !earlier::is_applying(state, stack),
        failures: failure.iter().flat_map(|failure| failure.detail.lines()).map(str::to_owned).collect(),
    })
}

/// The steps that stop whatever is changing the stack.
pub(crate) fn cancel(state: &dyn ClusterState, stack: &str) -> Vec<Step> {
    let changing = StoredRelease::all(state, stack).into_iter().filter(StoredRelease::is_changing);
    let stop = |one| undo::abort(state, &one, CANCELLED).unwrap_or_else(|| one.incomplete(CANCELLED, state.now()));
    changing.map(stop).chain(earlier::stop(state, stack, CANCELLED)).collect()
}

/// The leader's next steps for the releases of a stack, and when to look again.
pub(crate) fn plan(state: &dyn ClusterState, stack: &str, now: Timestamp) -> (Vec<Action>, Option<Timestamp>) {
    let all = StoredRelease::all(state, stack);
    let mut open = Vec::from_iter(all.iter().filter(|one| one.release.state.is_open()));
    // No verdict is given on a stack that is half written.
    if open.iter().any(|one| one.is_changing()) {
        open.retain(|one| one.is_changing());
    }
    let mut steps =
        open.iter().map(|one| advance(state, one, &all, now)).find(|steps| !steps.is_empty()).unwrap_or_default();
    if open.is_empty() {
        let obsolete = state.documents(&Kind::Undo.path(stack, "")).into_iter().chain(expired(state, &all, now));
        steps.extend(obsolete.map(|document| Step::RemoveDocument(document.id, document.meta.version).into()));
    }
    let pause = |one: &&StoredRelease| {
        let is_recent = now.since(one.document.meta.updated_at) < Duration::from_secs(60);
        if is_recent && one.release.services.len() < LARGE { POLL.0 } else { POLL.1 }
    };
    let pause = open.iter().map(pause).min().unwrap_or(KEPT_FOR);
    (steps, (!all.is_empty()).then(|| now.after(pause)))
}

fn advance(state: &dyn ClusterState, one: &StoredRelease, all: &[StoredRelease], now: Timestamp) -> Vec<Action> {
    let (release, meta) = (&one.release, one.document.meta);
    // An earlier manager may have stored a release, and none of its changes.
    let mut others = all.iter().map(|other| &other.release).filter(|own| own.written.is_some() || own.state.is_open());
    let successor = others.find_map(|other| Some((other.revision, *other.supersedes.get(&release.number)?)));
    let step = match (&release.state, release.written, successor) {
        (State::Undoing(failure), ..) => return undo::advance(state, one, failure, successor.is_some(), now),
        _ if release.pending > 0 => (now >= meta.updated_at.after(ABANDONED_AFTER))
            .then(|| one.incomplete("the manager that was writing the apply has stopped", now)),
        (_, None, _) => {
            let written = Some(Written { at: meta.updated_at, index: meta.version.0 });
            Some(Step::Put(Draft::update(&one.document, &Release { written, ..release.clone() })))
        }
        (_, _, Some((by_revision, was_serving))) => {
            Some(one.with_state(State::Superseded { by_revision, was_serving }))
        }
        (_, Some(written), None) => match judge::judge(state, one, written.at, now) {
            Verdict::Pending | Verdict::Serving => None,
            Verdict::Succeeded => Some(one.with_state(State::Succeeded)),
            Verdict::Failed(failure) => Some(one.with_state(undo::decide(state, one, *failure, now))),
        },
    };
    step.into_iter().map(Action::from).collect()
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
