//! Puts stored variables back when the release that has changed them is undone. Pure.
//!
//! That is the first step of the undo, so the next apply does not bring the value that has failed. If a service stays
//! at the new version, the new values stay stored too.

use skep_core::stacks::{Draft, Step};
use skep_core::view::View;
use skep_proto::model::document::Stored;
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::release::State;
use skep_proto::model::stack::variables::VariableChanges;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::sources::Variables;
use skep_proto::model::stack::{Stack, StackChange};

use super::interpolation::{differing, used_by};
use crate::release::StoredRelease;
use crate::{revisions, settings};

/// `None` unless the stack's last release is such a one, and its undo has yet to begin.
pub(crate) fn plan(state: &View, stack: &str) -> Option<Step> {
    let last = StoredRelease::last(state, stack)?;
    let State::Undoing(failure) = &last.release.state else { return None };
    let undo = &failure.undo;
    if !last.release.is_amendment || undo.began.is_some() || !undo.kept.is_empty() || !undo.variables.is_empty() {
        return None;
    }
    let history = revisions::history(state, stack).ok()?;
    let stored = settings::values(state, stack).ok()?.variables;
    let (failed, earlier) = history.revisions.split_last()?;
    let target = earlier.iter().rfind(|one| one.state.as_ref().is_none_or(has_lasted))?;
    let variables = changes(&failed.wanted, &target.wanted, &stored);
    if variables.is_empty() {
        return None;
    }
    let mut failure = failure.clone();
    failure.undo.variables = variables.keys().cloned().collect();
    let changed = state.stack(stack).ok()?.with(StackChange { variables, ..StackChange::default() });
    let path = Stack::path(stack);
    let put = Step::Put(Draft::new(state.document(&path).as_deref(), path, changed.content()));
    Some(Step::Together(vec![put, last.with_state(State::Undoing(failure))]))
}

/// Whether an undo can return to a release. That includes a failed one which was not undone, such as the first.
fn has_lasted(state: &State) -> bool {
    let is_undone = state.failure().is_some_and(|failure| !failure.undo.is_empty() && failure.undo.kept.is_empty());
    !is_undone && !matches!(state, State::Superseded { was_serving: false, .. })
}

/// What the store needs when the stack returns from `present` to `earlier`. A variable that the files do not use, or
/// that somebody has changed again, stays as it is.
pub(super) fn changes(present: &Wanted, earlier: &Wanted, stored: &Variables) -> VariableChanges {
    let (Some(present), Some(earlier)) = (&present.sources, &earlier.sources) else { return VariableChanges::new() };
    let used = &used_by(present) | &used_by(earlier);
    let is_undone = |name: &String| used.contains(name) && stored.get(name) == present.stored.get(name);
    let change = |name: String| {
        let value = earlier.stored.get(&name).cloned().map(Confidential);
        (name, value)
    };
    differing(&present.stored, &earlier.stored).filter(is_undone).map(change).collect()
}
