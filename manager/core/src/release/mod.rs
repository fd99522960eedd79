//! The planner of releases. It follows a release from the apply that began it to its verdict, and undoes it if it
//! fails.
//!
//! | file | decides |
//! |---|---|
//! | `judge` | whether a release has succeeded or failed |
//! | `undo_choice` | which services are rolled back after a failure |
//! | `undo` | the steps of the undo |
//! | `status`, `as_configs` | what a client is shown |
//!
//! `stored`, `packed`, `replaced` and `member` read a release and its services from the state.

pub mod as_configs;
mod judge;
mod member;
mod packed;
mod replaced;
pub mod status;
mod stored;
mod undo;
mod undo_choice;

use std::time::Duration;

use skep_proto::model::Timestamp;
use skep_proto::model::stack::release::{Release, State, Written};

use self::judge::Verdict;
pub use self::member::{Member, STARTED};
pub use self::packed::{Field, PART_BYTES};
pub use self::replaced::{Earlier, ReadReplaced, Replaced, with_network_names};
pub use self::status::{ReleaseStatus, ServiceStatus};
pub use self::stored::*;
use crate::stacks::Action;
use crate::view::View;

/// The intervals at which an open release is checked. The second applies once the release has not changed for a minute,
/// and to large stacks.
const POLL: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(1));
const LARGE: usize = 100;

/// Returns the leader's next steps for the open releases of a stack, and the time at which to plan again. That
/// time is `None` if the stack has no open release.
pub fn plan(state: &View, stack: &str, read: ReadReplaced, now: Timestamp) -> (Vec<Action>, Option<Timestamp>) {
    let all = StoredRelease::all(state, stack);
    let mut open: Vec<_> = all.iter().filter(|one| one.release.state.is_open()).collect();
    // No verdict is given on a stack that is half written.
    if open.iter().any(|one| one.is_changing()) {
        open.retain(|one| one.is_changing());
    }
    let steps =
        open.iter().map(|one| advance(state, one, &all, read, now)).find(|steps| !steps.is_empty()).unwrap_or_default();
    let pause = |one: &&StoredRelease| {
        let is_recent = now.since(one.document.meta.updated_at) < Duration::from_secs(60);
        if is_recent && one.release.services.len() < LARGE { POLL.0 } else { POLL.1 }
    };
    (steps, open.iter().map(pause).min().map(|pause| now.after(pause)))
}

fn advance(
    state: &View,
    one: &StoredRelease,
    all: &[StoredRelease],
    read: ReadReplaced,
    now: Timestamp,
) -> Vec<Action> {
    let release = &one.release;
    let meta = one.document.meta;
    let replaced = || read(one);
    let mut others = all.iter().map(|other| &other.release);
    let successor = others.find_map(|other| Some((other.revision, *other.supersedes.get(&release.number)?)));
    let step = match (&release.state, release.written, successor) {
        (State::Undoing(failure), ..) => {
            return undo::advance(state, one, replaced, failure, successor.is_some(), now);
        }
        _ if release.pending > 0 => (now >= meta.updated_at.after(ABANDONED_AFTER))
            .then(|| one.incomplete("the manager that was writing the apply has stopped", now)),
        (_, None, _) => {
            let written = Some(Written { at: meta.updated_at, index: meta.version.0 });
            Some(one.with(Release { written, ..release.clone() }))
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
