//! Applies as 0.3.0 to 0.5.0 stored them: a record, `applies.skep/STACK/NUMBER`, and a target for each change that the
//! leader had yet to make, `targets.skep/STACK/NUMBER.POSITION.NAME`. No target is carried out.

use std::collections::BTreeSet;

use skep_core::release::StoredRelease;
use skep_core::stacks::Step;
use skep_proto::model::Document;
use skep_proto::model::document::Kind;
use skep_proto::model::document::records::{ApplyRecord, ApplyStage};
use skep_proto::model::stack::release::{Cause, Failure, Release, State, Written};

use super::OldStack;

pub const INTERRUPTED: &str = "the apply was interrupted before it had written all changes";

/// Removes each record, and in the same transaction gives its release the outcome that only the record has.
pub fn end(stack: &OldStack<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut written = BTreeSet::new();
    for document in stack.documents(Kind::Apply) {
        let unreadable = || ApplyRecord { stage: ApplyStage::Storing, ..ApplyRecord::default() };
        let record: ApplyRecord = document.read().unwrap_or_else(|_| unreadable());
        let number: u64 = document.name().parse().unwrap_or_default();
        let mut together = vec![Step::remove(&document)];
        if let Some(one) = stack.release(record.undoes.unwrap_or(number)) {
            // The records of an apply and of its undo write the same release, so the second waits for the next call.
            if !written.insert(one.release.number) {
                continue;
            }
            let outcome = match record.undoes {
                Some(_) => end_undo(stack, one, &document, &record, number),
                None => end_apply(stack, one, &document, &record),
            };
            together.extend(outcome);
        }
        steps.push(Step::Together(together));
    }
    steps
}

/// After the records, because an apply without targets looks complete.
pub fn remove_targets(stack: &OldStack<'_>) -> Vec<Step> {
    stack.remove_all(Kind::Target)
}

fn end_apply(stack: &OldStack<'_>, one: &StoredRelease, document: &Document, record: &ApplyRecord) -> Option<Step> {
    let release = one.release.clone();
    if release.state != State::Running || release.written.is_some() {
        return None;
    }
    let targets = Kind::Target.path(&stack.name, &format!("{}.", release.number));
    let is_finished = match record.stage {
        ApplyStage::Storing => false,
        ApplyStage::Running => stack.state.documents(&targets).is_empty(),
        ApplyStage::Ended => true,
    };
    if is_finished && record.failures.is_empty() && release.pending == 0 {
        let written = Some(Written { at: document.meta.updated_at, index: document.meta.version.0 });
        return Some(stack.write(Some(one), Release { written, ..release }));
    }
    let why = if record.failures.is_empty() { INTERRUPTED.to_owned() } else { record.failures.join("\n") };
    if release.pending > 0 {
        // 0.6.0 was writing it, and stores the revision before any change.
        return Some(one.incomplete(&why, stack.now));
    }
    // It has not begun: its attempt says what it may have written.
    let state = State::Failed(Failure::new(Cause::Incomplete, "", why));
    Some(stack.write(Some(one), Release { state, ..release }))
}

/// The steps of an undo follow from its release, so today's leader continues an unfinished one.
fn end_undo(
    stack: &OldStack<'_>,
    one: &StoredRelease,
    document: &Document,
    record: &ApplyRecord,
    number: u64,
) -> Option<Step> {
    let mut one = one.clone();
    let State::Undoing(failure) = &mut one.release.state else { return None };
    failure.undo.began = Some(document.meta.created_at);
    failure.undo.versions.clone_from(&record.undone_versions);
    failure.undo.apply = (record.stage == ApplyStage::Ended).then_some(number);
    match record.failures.first() {
        Some(why) => one.abort(stack.state, why),
        None => Some(stack.write(Some(&one), one.release.clone())),
    }
}
