//! Begins releases, and shows them to clients. The core gives their verdicts (`manager/core/src/release`).
//!
//! | file | decides |
//! |---|---|
//! | `begin` | what a new release waits for, takes over, and keeps for an undo |
//! | `ports` | which published ports its new tasks must accept connections on |
//! | `replaced` | how the objects for an undo are stored |

pub(crate) mod begin;
pub(crate) mod ports;
pub(crate) mod replaced;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

pub(crate) use skep_backend::release::StoredRelease;
pub use skep_backend::release::{ReleaseStatus, ServiceStatus};
use skep_backend::stacks::Step;
use skep_backend::state::ClusterState;
use skep_proto::model::stack::release::{Cause, Release};
use skep_proto::model::{DocumentId, Timestamp};

use crate::{CANCELLED, Progress, earlier};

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
    let stop =
        |one: StoredRelease| one.abort(state, CANCELLED).unwrap_or_else(|| one.incomplete(CANCELLED, state.now()));
    changing.map(stop).chain(earlier::stop(state, stack, CANCELLED)).collect()
}
