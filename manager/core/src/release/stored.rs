//! The releases of stacks as they are stored.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::document::{Kind, Unreadable};
use skep_proto::model::stack::release::{Cause, Failure, Release, State, Undo, Written};
use skep_proto::model::{Document, DocumentId, Timestamp};

use super::{Replaced, packed};
use crate::stacks::{Draft, Step};
use crate::view::View;

/// After this time without its next transaction, the manager that was writing an apply is taken for lost.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(60);
/// How long a refused step is repeated: containers may still be leaving a network.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(60);

/// A release with its place in the store.
#[derive(Debug, Clone)]
pub struct StoredRelease {
    pub document: Arc<Document>,
    pub release: Release,
    pub(super) parts: Vec<Arc<Document>>,
}

impl StoredRelease {
    /// # Errors
    /// [`Unreadable`], which is a finding too.
    pub fn read(state: &View, document: Arc<Document>) -> Result<Self, Unreadable> {
        let release: Release = document.read()?;
        Ok(Self { parts: state.documents(&packed::prefix(document.namespace(), release.number)), release, document })
    }

    /// Oldest first, with the [unjudged](Release::is_unjudged) ones.
    pub fn each(state: &View, stack: &str) -> impl Iterator<Item = Result<Self, Unreadable>> {
        state.documents(&Kind::Release.path(stack, "")).into_iter().map(move |document| Self::read(state, document))
    }

    /// Those that the leader judges, oldest first.
    pub fn all(state: &View, stack: &str) -> Vec<Self> {
        Self::each(state, stack).flatten().filter(|one| !one.release.is_unjudged).collect()
    }

    /// The newest one that the leader judges.
    pub fn last(state: &View, stack: &str) -> Option<Self> {
        let newest_first = state.documents(&Kind::Release.path(stack, "")).into_iter().rev();
        newest_first.filter_map(|document| Self::read(state, document).ok()).find(|one| !one.release.is_unjudged)
    }

    pub fn numbered(state: &View, stack: &str, number: u64) -> Option<Self> {
        Self::read(state, state.document(&Release::path(stack, number))?).ok()
    }

    pub fn stack(&self) -> &str {
        self.document.namespace()
    }

    pub fn undo(&self) -> Option<&Undo> {
        self.release.state.failure().map(|failure| &failure.undo)
    }

    /// Whether its apply or its undo has more to write.
    pub fn is_changing(&self) -> bool {
        match &self.release.state {
            State::Running => self.release.pending > 0,
            State::Undoing(failure) => failure.undo.is_being_written(),
            _ => false,
        }
    }

    /// Writes its next version. The write is refused if another one came first, so a release gets one verdict.
    pub fn with(&self, mut release: Release) -> Step {
        release.replaced.take_if(|_| !release.state.is_open());
        let put = Step::Put(Draft::update(&self.document, &release));
        let removals = self.remove_parts(&release);
        if removals.is_empty() { put } else { Step::Together([vec![put], removals].concat()) }
    }

    pub fn with_state(&self, state: State) -> Step {
        self.with(Release { state, ..self.release.clone() })
    }

    /// Takes it out of the stack's history. Its verdict stays for a while, because a client may be waiting for that.
    pub fn without_specs(&self) -> Step {
        self.with(Release { specs: None, ..self.release.clone() })
    }

    /// Fails it before its last transaction.
    pub fn incomplete(&self, why: &str, now: Timestamp) -> Step {
        let state = State::Failed(Failure::new(Cause::Incomplete, "", skep_proto::text::clip(why).to_owned()));
        let written = Some(Written { at: now, index: self.document.meta.version.0 });
        self.with(Release { state, written, ..self.release.clone() })
    }

    /// Fails it because its undo cannot be written; `None` if it is not being undone.
    pub fn abort(&self, state: &View, why: &str) -> Option<Step> {
        let State::Undoing(failure) = &self.release.state else { return None };
        let apply = failure.undo.apply.or_else(|| Some(next_number(state, self.stack())));
        let error = Some(skep_proto::text::clip(why).to_owned());
        let undo = Undo { apply, error, restarted: BTreeSet::new(), ..failure.undo.clone() };
        Some(self.with_state(State::Failed(Failure { undo, ..failure.clone() })))
    }

    /// The same after the cluster has refused the steps of the undo for some time.
    pub fn give_up(&self, state: &View, why: &str, now: Timestamp) -> Option<Step> {
        if now < self.undo()?.began?.after(REFUSAL_TIMEOUT) {
            return None;
        }
        self.abort(state, why)
    }

    /// Whether this is a container of Compose that its undo has yet to start again.
    pub fn hands_back(&self, replaced: &Replaced) -> bool {
        let is_due = |undo: &Undo, name| undo.restarted.contains(name) && !undo.done.contains(&replaced.key());
        self.undo().zip(replaced.container()).is_some_and(|(undo, found)| is_due(undo, &found.name))
    }
}

/// The number after those of the releases that the leader judges.
pub fn next_number(state: &View, stack: &str) -> u64 {
    let all = StoredRelease::all(state, stack);
    let after = all.iter().map(|one| one.release.number.saturating_add(1));
    after.chain(all.iter().filter_map(|one| one.undo()?.apply)).max().unwrap_or(1)
}

/// Whether the stack has the specs of any release.
pub fn has_history(state: &View, stack: &str) -> bool {
    StoredRelease::each(state, stack).any(|one| one.is_ok_and(|one| one.release.specs.is_some()))
}

/// When a release or its undo began to change the stack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Beginning {
    pub document: DocumentId,
    pub at: Timestamp,
    /// Of the release.
    pub number: u64,
}

pub type Beginnings = BTreeSet<Beginning>;

pub fn beginnings(all: &[StoredRelease]) -> Beginnings {
    let of = |one: &StoredRelease| {
        let id = one.document.id;
        let number = one.release.number;
        let times = [Some(one.document.meta.created_at), one.undo().and_then(|undo| undo.began)];
        times.into_iter().flatten().map(move |at| Beginning { document: id, at, number })
    };
    all.iter().flat_map(of).collect()
}
