//! Gives the history of each stack today's form: one release for each revision, which has its number and its specs.
//!
//! Up to 0.5.0, the specs were in configs, and 0.5.0 numbered its releases apart from the revisions. 0.6.0 has
//! converted only some histories, and has added releases of today's form to the others.
//!
//! A history may be larger than a transaction, so it is migrated in phases. Each phase looks only at the state, and
//! returns no step once its work is done. Each step leaves a state that 0.6.0 reads as the same history, because such a
//! manager may become the leader in between. The configs go last, since they show that the stack has work left.

mod applies;
mod attempts;
mod configs;
mod numbers;
mod references;
#[cfg(test)]
mod tests;
mod undo_documents;

use std::sync::Arc;

use skep_core::apply::ApplyChange;
use skep_core::release::StoredRelease;
use skep_core::stacks::{Draft, Step};
use skep_core::trial::Trial;
use skep_core::view::View;
use skep_proto::model::document::{DOCUMENT_BYTES, Kind, Stored};
use skep_proto::model::stack::release::Release;
use skep_proto::model::{Document, Timestamp};

use self::configs::Configs;

/// Documents that one transaction removes.
const BATCH: usize = 500;

type Phase = fn(&OldStack<'_>) -> Vec<Step>;

/// These come first, because their documents name releases by the old numbers.
const OF_DOCUMENTS: &[Phase] = &[applies::end, applies::remove_targets, undo_documents::convert];
/// These run only while the stack has revisions or attempts in configs.
const OF_CONFIGS: &[Phase] = &[
    attempts::remove_outdated,
    references::end_superseded,
    references::detach,
    numbers::remove_surplus,
    numbers::move_next,
    references::follow_newest,
    attempts::convert,
    configs::convert,
];

/// The steps of the first unfinished phase of each stack.
pub fn next(state: &View, now: Timestamp) -> Vec<Step> {
    let mut stacks = Configs::by_stack(state);
    for kind in [Kind::Apply, Kind::Target, Kind::Undo] {
        for document in state.documents(&kind.prefix()) {
            stacks.entry(document.namespace().to_owned()).or_default();
        }
    }
    let mut steps = configs::remove_outdated_marks(state);
    for (name, configs) in stacks {
        steps.extend(OldStack::read(state, name, configs, now).next());
    }
    steps
}

/// A stack that has something in an old form.
struct OldStack<'a> {
    state: &'a View,
    name: String,
    configs: Configs,
    /// Those that can be read, by rising number.
    releases: Vec<StoredRelease>,
    now: Timestamp,
}

impl<'a> OldStack<'a> {
    fn read(state: &'a View, name: String, configs: Configs, now: Timestamp) -> Self {
        let is_at_its_path = |one: &StoredRelease| one.document.path == Release::path(&name, one.release.number);
        let releases = StoredRelease::each(state, &name).flatten().filter(is_at_its_path).collect();
        Self { state, name, configs, releases, now }
    }

    fn next(&self) -> Vec<Step> {
        let of_configs: &[Phase] = if self.configs.is_empty() { &[] } else { OF_CONFIGS };
        let mut phases = OF_DOCUMENTS.iter().chain(of_configs).map(|phase| phase(self));
        let steps = phases.find(|steps| !steps.is_empty()).unwrap_or_default();
        // No known state leads to a refusal. If one does, it must not keep the whole cluster from taking writes.
        let mut trial = Trial::of(self.state);
        steps.into_iter().take_while(|step| trial.execute(step.clone()).is_ok()).collect()
    }

    fn release(&self, number: u64) -> Option<&StoredRelease> {
        self.releases.iter().find(|one| one.release.number == number)
    }

    /// The release that already holds the specs of a revision.
    fn holder(&self, revision: u64) -> Option<&StoredRelease> {
        self.release(revision).filter(|one| one.release.specs.is_some())
    }

    /// Writes a release at the path of its number, in place of `old`. The parts that only `old` has are removed.
    fn write(&self, old: Option<&StoredRelease>, mut release: Release) -> Step {
        // A release near the limit has no room for the specs. It loses what is only there to be shown.
        if release.content().0.len() > DOCUMENT_BYTES {
            release.plan.clear();
            release.warnings.clear();
            if !release.state.is_open() {
                release.services.clear();
            }
        }
        if !release.state.is_open() {
            release.replaced = None;
        }
        let path = Release::path(&self.name, release.number);
        let mut steps = vec![Step::Put(Draft::new(old.map(|old| &*old.document), path, release.content()))];
        if let Some(old) = old {
            steps.extend(old.remove_parts(&release));
        }
        Step::Together(steps)
    }

    /// One transaction for each part that is not stored yet. They come before the release that refers to them.
    fn write_parts(&self, parts: &[ApplyChange]) -> Vec<Step> {
        parts.iter().filter_map(|part| part.step(self.state).ok().flatten()).collect()
    }

    fn documents(&self, kind: Kind) -> Vec<Arc<Document>> {
        self.state.documents(&kind.path(&self.name, ""))
    }

    fn remove_all(&self, kind: Kind) -> Vec<Step> {
        let remove = |batch: &[Arc<Document>]| Step::Together(batch.iter().map(|one| Step::remove(one)).collect());
        self.documents(kind).chunks(BATCH).map(remove).collect()
    }
}

/// Whether its state says what became of its revision. 0.5.0 stored the revision last, so one of its releases may have
/// failed without any.
fn has_begun(release: &Release) -> bool {
    release.written.is_some() || release.state.is_open()
}
