//! Shows releases to clients. The core begins them, and gives their verdicts.
//!
//! | file | decides |
//! |---|---|
//! | `ports` | which published ports its new tasks must accept connections on |
//! | `packing`, `replaced` | how it stores its specs, and the objects for an undo |
//! | `upkeep` | when it is removed |

pub(crate) mod packing;
pub(crate) mod ports;
pub mod replaced;
#[cfg(test)]
mod tests;
pub(crate) mod upkeep;

use skep_proto::model::stack::release::{Cause, Release};

pub(crate) use skep_core::release::{Beginnings, StoredRelease, beginnings};
pub use skep_core::release::{ReleaseStatus, ServiceStatus};
use skep_core::stacks::Step;
use skep_core::view::View;
use skep_proto::text::clip;

use crate::{Answer, CANCELLED, Progress};

/// Bytes of a plan, and warnings, that are stored.
const MAX_PLAN: usize = 32 << 10;
const MAX_WARNINGS: usize = 50;

/// Adds what the client is shown.
pub(crate) fn describe(release: &mut Release, answer: &Answer, later_warnings: &[String], author: Option<String>) {
    answer.text[..answer.text.floor_char_boundary(MAX_PLAN)].clone_into(&mut release.plan);
    let warnings = answer.warnings.iter().chain(later_warnings);
    release.warnings = warnings.take(MAX_WARNINGS).map(|text| clip(text).to_owned()).collect();
    release.author = author;
}

/// Whether an apply or an undo has written only a part of the stack so far. No other apply begins then.
pub(crate) fn is_changing(state: &View, stack: &str) -> bool {
    StoredRelease::all(state, stack).iter().any(StoredRelease::is_changing)
}

/// How far the writes of a release are. Without a number it is the one that changes the stack, or else the last one.
pub(crate) fn progress(state: &View, stack: &str, number: Option<u64>) -> Option<Progress> {
    let all = StoredRelease::all(state, stack).into_iter();
    let one = all.filter(|one| number.is_none_or(|number| one.release.number == number));
    let one = one.max_by_key(StoredRelease::is_changing)?;
    let Release { number, services, pending, .. } = &one.release;
    let failure = one.release.state.failure().filter(|failure| failure.cause == Cause::Incomplete);
    Some(Progress {
        apply: *number,
        steps: services.len().max(*pending),
        pending: *pending,
        has_ended: !one.is_changing(),
        failures: failure.iter().flat_map(|failure| failure.detail.lines()).map(str::to_owned).collect(),
    })
}

/// The steps that stop whatever is changing the stack.
pub(crate) fn cancel(state: &View, stack: &str) -> Vec<Step> {
    let changing = StoredRelease::all(state, stack).into_iter().filter(StoredRelease::is_changing);
    let stop =
        |one: StoredRelease| one.abort(state, CANCELLED).unwrap_or_else(|| one.incomplete(CANCELLED, state.now()));
    changing.map(stop).collect()
}
