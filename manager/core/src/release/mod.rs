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
pub use self::replaced::{Earlier, NeedsReplaced, Replaced, ReplacedByRelease, with_network_names};
pub use self::status::{ReleaseStatus, ServiceStatus};
pub use self::stored::*;
use crate::stacks::Action;
use crate::view::View;

/// The interval at which an open release is checked.
const POLL: Duration = Duration::from_millis(200);
/// The same once the release has not changed for a minute, and for large stacks.
const SLOW_POLL: Duration = Duration::from_secs(1);
const LARGE: usize = 100;

/// The leader's next steps for the open releases of a stack.
pub struct ReleaseSteps {
    pub actions: Vec<Action>,
    /// When to plan again. `None` if the stack has no open release.
    pub recheck_at: Option<Timestamp>,
}

/// `unpacked` may be empty. Only a failure and its undo need it, so a sound release is judged without unpacking.
///
/// # Errors
/// When the steps depend on a release that `unpacked` lacks.
pub fn plan(
    state: &View,
    stack: &str,
    unpacked: &ReplacedByRelease,
    now: Timestamp,
) -> Result<ReleaseSteps, NeedsReplaced> {
    let all = StoredRelease::all(state, stack);
    let mut open: Vec<_> = all.iter().filter(|one| one.release.state.is_open()).collect();
    // No verdict is given on a stack that is half written.
    if open.iter().any(|one| one.is_changing()) {
        open.retain(|one| one.is_changing());
    }
    let mut actions = Vec::new();
    for one in &open {
        actions = advance(state, one, &all, unpacked, now)?;
        if !actions.is_empty() {
            break;
        }
    }
    let pause = |one: &&StoredRelease| {
        let is_recent = now.since(one.document.meta.updated_at) < Duration::from_secs(60);
        if is_recent && one.release.services.len() < LARGE { POLL } else { SLOW_POLL }
    };
    let recheck_at = open.iter().map(pause).min().map(|pause| now.after(pause));
    Ok(ReleaseSteps { actions, recheck_at })
}

fn advance(
    state: &View,
    one: &StoredRelease,
    all: &[StoredRelease],
    unpacked: &ReplacedByRelease,
    now: Timestamp,
) -> Result<Vec<Action>, NeedsReplaced> {
    let release = &one.release;
    let meta = one.document.meta;
    let mut others = all.iter().map(|other| &other.release);
    let successor = others.find_map(|other| Some((other.revision, *other.supersedes.get(&release.number)?)));
    let step = match (&release.state, release.written, successor) {
        (State::Undoing(failure), ..) => {
            return undo::advance(state, one, unpacked, failure, successor.is_some(), now);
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
            Verdict::Failed(failure) => {
                let replaced = replaced::of(one, unpacked)?;
                Some(one.with_state(undo::decide(state, one, replaced, *failure, now)))
            }
        },
    };
    Ok(step.into_iter().map(Action::from).collect())
}
