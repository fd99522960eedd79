//! The two ways in which a release refers to the numbers of others. Both must keep their meaning while those change.
//!
//! - `supersedes` names the open releases that it takes over. They get their verdicts, and the field is emptied.
//! - `undo.apply` is the number of the first release that was planned after its undo. All that counts is whether that
//!   release exists yet. If it does, the number becomes [`SEEN`]. Otherwise it is kept above the newest release.

use skep_core::release::StoredRelease;
use skep_core::stacks::Step;
use skep_proto::model::stack::release::{Failure, Release, State, Undo, Written};

use super::attempts::Attempt;
use super::{OldStack, has_begun};

/// No release has a lower number.
const SEEN: u64 = 1;

/// Gives the verdicts that the leader would give next.
pub fn end_superseded(stack: &OldStack<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for one in &stack.releases {
        let mut others = stack.releases.iter().map(|other| &other.release).filter(|other| has_begun(other));
        let Some(successor) = others.find(|other| other.supersedes.contains_key(&one.release.number)) else { continue };
        let state = match one.release.state.clone() {
            State::Running => {
                let was_serving = successor.supersedes[&one.release.number];
                State::Superseded { by_revision: successor.revision, was_serving }
            }
            State::Undoing(failure) => end_undo(failure),
            State::Succeeded | State::Superseded { .. } | State::Undone(_) | State::Failed(_) => continue,
        };
        let mut release = Release { state, ..one.release.clone() };
        // A release with a verdict counts only if it was written.
        release.written = release.written.or(Some(last_write(one)));
        steps.push(stack.write(Some(one), release));
    }
    steps
}

pub fn detach(stack: &OldStack<'_>) -> Vec<Step> {
    let newest = newest(stack);
    let mut steps = Vec::new();
    for one in &stack.releases {
        let mut release = one.release.clone();
        release.supersedes.clear();
        if let Some(next) = next_after_undo(&mut release)
            && *next <= newest
        {
            *next = SEEN;
        }
        if release != one.release {
            steps.push(stack.write(Some(one), release));
        }
    }
    steps
}

/// The steps that must come before a release takes `number`.
pub fn make_room(stack: &OldStack<'_>, number: u64) -> Vec<Step> {
    change_unseen(stack, |next| next.max(number.saturating_add(1)))
}

/// Once all releases have their numbers. The next release then continues without a gap.
pub fn follow_newest(stack: &OldStack<'_>) -> Vec<Step> {
    let newest = Attempt::of(stack).map_or_else(|| newest(stack), |attempt| attempt.number);
    change_unseen(stack, |_| newest.saturating_add(1))
}

/// Changes the number in each undo after which no release was planned.
fn change_unseen(stack: &OldStack<'_>, change: impl Fn(u64) -> u64) -> Vec<Step> {
    let newest = newest(stack);
    let mut steps = Vec::new();
    for one in &stack.releases {
        let mut release = one.release.clone();
        if let Some(next) = next_after_undo(&mut release)
            && *next > newest
        {
            *next = change(*next);
        }
        if release != one.release {
            steps.push(stack.write(Some(one), release));
        }
    }
    steps
}

/// An undo ends where it is when another release takes over.
fn end_undo(mut failure: Failure) -> State {
    if failure.undo.is_empty() {
        return State::Failed(failure);
    }
    if failure.undo.began.is_none() && failure.undo.apply.is_none() {
        return State::Failed(Failure { undo: Undo::default(), ..failure });
    }
    failure.undo.apply.get_or_insert(SEEN);
    State::Undone(failure)
}

fn last_write(one: &StoredRelease) -> Written {
    Written { at: one.document.meta.updated_at, index: one.document.meta.version.0 }
}

fn newest(stack: &OldStack<'_>) -> u64 {
    stack.releases.iter().rfind(|one| has_begun(&one.release)).map_or(0, |one| one.release.number)
}

fn next_after_undo(release: &mut Release) -> Option<&mut u64> {
    match &mut release.state {
        State::Undoing(failure) | State::Undone(failure) | State::Failed(failure) => failure.undo.apply.as_mut(),
        State::Running | State::Succeeded | State::Superseded { .. } => None,
    }
}
