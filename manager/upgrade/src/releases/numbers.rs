//! Gives each release the number of its revision. 0.5.0 counted each apply and each undo, and began at 1 in a stack
//! whose revisions were older. So a release may have to move up or down, to a number that another one still has.

use std::collections::BTreeSet;

use skep_core::release::{Field, StoredRelease};
use skep_core::stacks::{Draft, Step};
use skep_proto::model::stack::release::Release;

use super::attempts::Attempt;
use super::{OldStack, has_begun, references};

/// Removes the releases that the history does not show: those that a retry has replaced, and those without a revision.
pub fn remove_surplus(stack: &OldStack<'_>) -> Vec<Step> {
    let attempt = Attempt::of(stack);
    let surplus = stack.releases.iter().filter(|one| target(stack, attempt.as_ref(), one).is_none());
    let remove = |one: &StoredRelease| {
        let mut steps = one.remove_parts(&Release::default());
        steps.push(Step::remove(&one.document));
        Step::Together(steps)
    };
    surplus.map(remove).collect()
}

/// Moves one release to its number. If all those numbers are taken, it moves a document out of the way.
pub fn move_next(stack: &OldStack<'_>) -> Vec<Step> {
    let attempt = Attempt::of(stack);
    let document_at = |number| stack.state.document(&Release::path(&stack.name, number));
    let mut needed: BTreeSet<u64> = stack.configs.whole_revisions().collect();
    needed.extend(attempt.as_ref().map(|attempt| attempt.number));
    let mut misplaced = Vec::new();
    for one in &stack.releases {
        let Some(number) = target(stack, attempt.as_ref(), one) else { continue };
        if number == one.release.number {
            continue;
        }
        if document_at(number).is_none() || stack.holder(number).is_some() {
            return renumber(stack, one, number);
        }
        needed.insert(number);
        misplaced.push(one);
    }
    let used = stack.releases.iter().map(|one| one.release.number).chain(needed.iter().copied());
    let after = used.max().unwrap_or(0).saturating_add(1);
    let Some(spare) = (after..u64::MAX).find(|number| document_at(*number).is_none()) else { return Vec::new() };
    // A release that cannot be read keeps its content, and still refuses the applies of its stack until it is removed.
    let mut unreadable = needed.iter().filter(|number| stack.release(**number).is_none());
    if let Some(document) = unreadable.find_map(|number| document_at(*number)) {
        let path = Release::path(&stack.name, spare);
        return vec![Step::Put(Draft::new(Some(&document), path, document.content.clone()))];
    }
    match misplaced.into_iter().find(|one| needed.contains(&one.release.number)) {
        Some(one) => renumber(stack, one, spare),
        None => Vec::new(),
    }
}

/// The highest number that a revision or a release has in the end, apart from an attempt.
pub fn highest(stack: &OldStack<'_>) -> u64 {
    let of_releases = stack.releases.iter().filter_map(|one| target(stack, None, one));
    of_releases.chain(stack.configs.whole_revisions()).max().unwrap_or(0)
}

/// The number that a release has in the end; `None` if it is removed.
fn target(stack: &OldStack<'_>, attempt: Option<&Attempt<'_>>, one: &StoredRelease) -> Option<u64> {
    let release = &one.release;
    if release.specs.is_some() {
        return Some(release.number);
    }
    if let Some(attempt) = attempt
        && attempt.release.is_some_and(|own| own.release.number == release.number)
    {
        return Some(attempt.number);
    }
    let revision = release.revision;
    let last = stack.releases.iter().rfind(|other| other.release.revision == revision && has_begun(&other.release))?;
    let is_stored = stack.holder(revision).is_some() || stack.configs.whole_revisions().any(|own| own == revision);
    let is_kept = last.release.number == release.number && (is_stored || release.state.is_open());
    is_kept.then_some(revision)
}

/// If an earlier release of the same revision has that number and the specs, this one takes both.
fn renumber(stack: &OldStack<'_>, one: &StoredRelease, number: u64) -> Vec<Step> {
    let mut steps = references::make_room(stack, number);
    if !steps.is_empty() {
        return steps;
    }
    let mut release = Release { number, replaced: None, ..one.release.clone() };
    // The paths of parts have the number of their release.
    if release.state.is_open()
        && let Some(bytes) = one.unpack(Field::Replaced)
    {
        let (packed, parts) = Field::Replaced.pack(&stack.name, number, &bytes);
        release.replaced = Some(packed);
        steps.extend(stack.write_parts(&parts));
    }
    let mut together = Vec::new();
    if let Some(holder) = stack.holder(number) {
        release.specs.clone_from(&holder.release.specs);
        together.extend(holder.remove_parts(&release));
        together.push(Step::remove(&holder.document));
    }
    together.push(stack.write(Some(one), release));
    steps.push(Step::Together(together));
    steps
}
