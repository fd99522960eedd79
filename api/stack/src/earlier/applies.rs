//! Applies as managers before [`Feature::Transactions`] store them: a record, `applies.skep/STACK/NUMBER`, and a target
//! for each change, `targets.skep/STACK/NUMBER.POSITION.NAME`. Pure.
//!
//! A leader of this release finishes those that it finds, and then removes them. Nothing else reads them.

mod target;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_backend::apply::Object;
use skep_backend::release::{ABANDONED_AFTER, StoredRelease};
use skep_backend::stacks::{Action, Draft, Step};
use skep_backend::state::ClusterState;
use skep_proto::model::document::records::{ApplyRecord, ApplyStage};
use skep_proto::model::document::{Kind, Stored, Unreadable};
use skep_proto::model::feature::Feature;
use skep_proto::model::stack::release::{Cause, Failure, Release, State, Written};
use skep_proto::model::{Document, Timestamp};

use self::target::Target;
use crate::pods;

/// Targets in one plan.
const BATCH: usize = 64;
/// How long the clients of earlier managers can read a record after its end.
const KEPT_FOR: Duration = Duration::from_secs(3600);

struct Record {
    number: u64,
    document: Arc<Document>,
    apply: ApplyRecord,
}

impl Record {
    /// Oldest first. One that cannot be read has ended.
    fn all(state: &dyn ClusterState, stack: &str) -> Vec<Self> {
        let failed = |error| ApplyRecord { failures: vec![cannot_be_read(&error)], ..ApplyRecord::default() };
        let read = |document: Arc<Document>| Self {
            number: document.name().parse().unwrap_or_default(),
            apply: document.read().unwrap_or_else(failed),
            document,
        };
        state.documents(&Kind::Apply.path(stack, "")).into_iter().map(read).collect()
    }

    fn is_open(&self) -> bool {
        self.apply.stage != ApplyStage::Ended
    }

    fn prefix(&self) -> String {
        Kind::Target.path(self.document.namespace(), &format!("{}.", self.number))
    }

    fn end(&self, failure: Option<&str>) -> Step {
        let mut apply = ApplyRecord { stage: ApplyStage::Ended, services: BTreeSet::new(), ..self.apply.clone() };
        failure.into_iter().for_each(|text| apply.fail(text));
        Step::Put(Draft::update(&self.document, &apply))
    }

    /// The step that gives its release the outcome that only the record has so far.
    fn verdict(&self, state: &dyn ClusterState) -> Option<Step> {
        let one = StoredRelease::numbered(state, self.document.namespace(), self.number)?;
        let is_due = one.release.state == State::Running && one.release.written.is_none() && !self.is_open();
        let (why, meta) = (self.apply.failures.join("\n"), self.document.meta);
        is_due.then(|| match one.release.pending {
            _ if why.is_empty() => {
                let written = Some(Written { at: meta.updated_at, index: meta.version.0 });
                one.with(Release { written, ..one.release.clone() })
            }
            // It has stored no revision, and its attempt says what it may have written.
            0 => one.with_state(State::Failed(Failure::new(Cause::Incomplete, "", why))),
            _ => one.incomplete(&why, state.now()),
        })
    }

    /// Replaces the record of an undo by what its release now holds of it.
    fn convert_undo(&self, state: &dyn ClusterState, undoes: u64) -> Step {
        let one = StoredRelease::numbered(state, self.document.namespace(), undoes);
        let converted = one.and_then(|mut one| {
            let State::Undoing(failure) = &mut one.release.state else { return None };
            let undo = &mut failure.undo;
            undo.began = Some(self.document.meta.created_at);
            undo.versions.clone_from(&self.apply.undone_versions);
            undo.apply = (!self.is_open()).then_some(self.number);
            let failed = self.apply.failures.first().and_then(|why| one.abort(state, why));
            Some(failed.unwrap_or_else(|| one.with_state(one.release.state.clone())))
        });
        Step::Together(converted.into_iter().chain([Step::remove(&self.document)]).collect())
    }

    /// The steps for the first targets of the current phase; none while they wait.
    fn advance(&self, state: &dyn ClusterState, now: Timestamp) -> Result<Vec<Action>, String> {
        let documents = state.documents(&self.prefix());
        if documents.is_empty() {
            return Ok(vec![self.end(None).into()]);
        }
        let to_come = BTreeSet::from_iter(documents.iter().filter_map(|target| target.name().splitn(3, '.').nth(2)));
        let is_removed = |name: &&String| !to_come.contains(name.as_str()) && state.service_named(name).is_none();
        if let Some(name) = self.apply.services.iter().find(is_removed) {
            return Err(format!("the service {name} was removed during the apply, which stopped there"));
        }
        let (mut actions, mut current, mut before) = (Vec::new(), self.apply.failed_phase, BTreeSet::new());
        for document in documents.iter().take(BATCH) {
            let Target { phase, change } = document.read().map_err(|error| cannot_be_read(&error))?;
            if phase != *current.get_or_insert(phase) {
                return Ok(if before.is_empty() { vec![self.end(None).into()] } else { actions });
            }
            // The steps of one plan run at the same time.
            let waits = change.dependencies().any(|name| before.contains(name));
            before.insert(change.name.clone());
            let failure = |why: &str| format!("{}: {why}", change.describe());
            let is_namespace = matches!(change.wanted, Object::Namespace(_));
            match change.step(state).map_err(|why| failure(&why.to_string()))? {
                _ if waits => {}
                Some(step) if is_namespace => actions.push(step.into()),
                Some(step) => actions.push(Action { step, concerns: vec![document.id], consumes: vec![document.id] }),
                None if !is_namespace || pods::is_included(state, &change.name) => {
                    actions.push(Step::remove(document).into());
                }
                None if now < self.document.meta.updated_at.after(ABANDONED_AFTER) => {}
                None => return Err(failure(pods::NOT_INCLUDED)),
            }
        }
        Ok(actions)
    }
}

/// Whether an apply is open, or its release does not show its failure yet.
pub fn is_applying(state: &dyn ClusterState, stack: &str) -> bool {
    let has_failed = |record: &Record| !record.apply.failures.is_empty() && record.verdict(state).is_some();
    Record::all(state, stack).iter().any(|record| record.is_open() || has_failed(record))
}

/// The leader's next steps; `None` if it has no such apply to finish or to remove.
pub fn plan(state: &dyn ClusterState, stack: &str, now: Timestamp) -> Option<Vec<Action>> {
    let records = Record::all(state, stack);
    let open = records.iter().find(|record| record.is_open());
    let mut obsolete = state.documents(&Kind::Target.path(stack, ""));
    obsolete.retain(|target| open.is_none_or(|record| !target.path.starts_with(&record.prefix())));
    let settle = |record: &Record| match record.apply.undoes {
        Some(undoes) => Some(record.convert_undo(state, undoes)),
        None => record
            .verdict(state)
            .or_else(|| expiry(record).filter(|at| *at <= now).map(|_| Step::remove(&record.document))),
    };
    let steps =
        Vec::from_iter(obsolete.iter().map(|target| Step::remove(target)).chain(records.iter().filter_map(settle)));
    if !steps.is_empty() {
        return Some(steps.into_iter().map(Action::from).collect());
    }
    let record = open?;
    let actions = match record.apply.stage {
        ApplyStage::Running => record.advance(state, now),
        _ if now < record.document.meta.updated_at.after(ABANDONED_AFTER) => Ok(Vec::new()),
        _ => Err("the apply was not stored completely".to_owned()),
    };
    Some(actions.unwrap_or_else(|why| vec![record.end(Some(&why)).into()]))
}

/// When [`plan`] removes the next record.
pub fn next_expiry(state: &dyn ClusterState, stack: &str) -> Option<Timestamp> {
    Record::all(state, stack).iter().filter_map(expiry).min()
}

fn expiry(record: &Record) -> Option<Timestamp> {
    (!record.is_open()).then(|| record.document.meta.updated_at.after(KEPT_FOR))
}

/// Ends the open applies with a failure. Their targets go too, so that the leader's planned steps are refused.
pub fn stop(state: &dyn ClusterState, stack: &str, why: &str) -> Vec<Step> {
    let open = Record::all(state, stack).into_iter().filter(Record::is_open);
    let end = |record: Record| {
        let targets = state.documents(&record.prefix()).into_iter().take(2 * BATCH);
        targets.map(|target| Step::remove(&target)).chain([record.end(Some(why))])
    };
    open.flat_map(end).collect()
}

/// Shows a release to earlier managers, which wait for an open record and refuse a plan that is older than one.
pub fn announce(state: &dyn ClusterState, stack: &str, release: &Release) -> Vec<Step> {
    let path = Kind::Apply.path(stack, &format!("{:012}", release.number));
    let records = Record::all(state, stack);
    // A number is used again by the same files, and after `skep stack rm`.
    let is_outdated = |one: &&Record| one.number >= release.number || one.apply.undoes == Some(release.number);
    let mut steps = Vec::from_iter(records.iter().filter(is_outdated).map(|record| Step::remove(&record.document)));
    if !state.managers_support(Feature::Transactions) {
        let stage = if release.pending == 0 { ApplyStage::Ended } else { ApplyStage::Storing };
        let record = ApplyRecord { stage, author: release.author.clone(), targets: 1, ..ApplyRecord::default() };
        steps.push(Step::Put(Draft::new(None, path, record.content())));
    }
    steps
}

/// The failure of an apply. It outlasts the document, and so the finding about that.
fn cannot_be_read(Unreadable { path, cause }: &Unreadable) -> String {
    format!("the stored document {path} cannot be read: it {cause}; apply the stack again")
}
