//! The planner of releases. It follows a release from the apply that began it to its verdict, and undoes it if it
//! fails.
//!
//! | file | decides |
//! |---|---|
//! | `judge` | whether a release has succeeded or failed |
//! | `undo_choice` | which services are rolled back after a failure |
//! | `undo` | the steps of the undo |
//! | `status` | what a client is shown |

mod judge;
pub(crate) mod status;
mod undo;
mod undo_choice;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_cluster::release::{ABANDONED_AFTER, ReadReplaced, Replaced, StoredRelease};
use skep_cluster::stacks::{Action, Draft, Step};
use skep_cluster::state::ClusterState;
use skep_proto::labels::REVISION_LABEL;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::{Release, State, Written};
use skep_proto::model::{Document, Timestamp};

use self::judge::Verdict;
use crate::view::View;

/// The intervals at which an open release is checked. The second applies once the release has not changed for a minute,
/// and to large stacks.
const POLL: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(1));
const LARGE: usize = 100;
/// A finished release is kept this long for its clients, if it is among the `KEPT` newest. The last release of a stored
/// revision is kept as long as that revision.
const KEPT_FOR: Duration = Duration::from_secs(3600);
const KEPT: usize = 20;

/// Returns the leader's next steps for the releases of a stack, and the time at which to plan again.
pub fn plan(state: &View, stack: &str, read: ReadReplaced, now: Timestamp) -> (Vec<Action>, Option<Timestamp>) {
    let all = StoredRelease::all(state, stack);
    let mut open = Vec::from_iter(all.iter().filter(|one| one.release.state.is_open()));
    // No verdict is given on a stack that is half written.
    if open.iter().any(|one| one.is_changing()) {
        open.retain(|one| one.is_changing());
    }
    let mut steps =
        open.iter().map(|one| advance(state, one, &all, read, now)).find(|steps| !steps.is_empty()).unwrap_or_default();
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

fn advance(
    state: &View,
    one: &StoredRelease,
    all: &[StoredRelease],
    read: ReadReplaced,
    now: Timestamp,
) -> Vec<Action> {
    let (release, meta) = (&one.release, one.document.meta);
    let replaced = || Replaced::all(state, one, read);
    // A manager of an earlier version may have stored a release without writing any of its changes.
    let mut others = all.iter().map(|other| &other.release).filter(|own| own.written.is_some() || own.state.is_open());
    let successor = others.find_map(|other| Some((other.revision, *other.supersedes.get(&release.number)?)));
    let step = match (&release.state, release.written, successor) {
        (State::Undoing(failure), ..) => {
            return undo::advance(state, one, &replaced(), failure, successor.is_some(), now);
        }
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
            Verdict::Failed(failure) => Some(one.with_state(undo::decide(state, one, &replaced(), *failure, now))),
        },
    };
    step.into_iter().map(Action::from).collect()
}

fn expired(state: &View, all: &[StoredRelease], now: Timestamp) -> Vec<Arc<Document>> {
    let Some(first) = all.first() else { return Vec::new() };
    let mut without_verdict = revision_numbers(state, first.stack());
    let mut is_expired = |newer: usize, one: &StoredRelease| {
        let is_needed = one.release.written.is_some() && without_verdict.remove(&one.release.revision);
        !is_needed && (newer >= KEPT || now >= one.document.meta.updated_at.after(KEPT_FOR))
    };
    let expired = all.iter().rev().enumerate().filter(|(newer, one)| is_expired(*newer, one));
    expired.map(|(_, one)| Arc::clone(&one.document)).collect()
}

/// The numbers of a stack's revisions, without reading them.
fn revision_numbers(state: &View, stack: &str) -> BTreeSet<u64> {
    let own = state.configs().into_iter().filter(|config| config.spec.annotations.is_of(stack));
    own.filter_map(|config| config.spec.annotations.labels.get(REVISION_LABEL)?.parse().ok()).collect()
}
