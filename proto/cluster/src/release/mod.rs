//! The releases of stacks as they are stored. An API begins them, and the core gives their verdicts.

mod member;
mod replaced;
mod status;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::{Cause, Failure, Release, State, Undo, Written};
use skep_proto::model::{Document, DocumentId, Timestamp};

pub use self::member::{Member, STARTED};
pub use self::replaced::{Earlier, ReadReplaced, Replaced, with_network_names};
pub use self::status::{ReleaseStatus, ServiceStatus};
use crate::stacks::{Draft, Step};
use crate::state::ClusterState;

/// After this time without its next transaction, the manager that was writing an apply is taken for lost.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(60);
/// How long a refused step is repeated: containers may still be leaving a network.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(60);

/// A release with its place in the store.
#[derive(Debug, Clone)]
pub struct StoredRelease {
    pub document: Arc<Document>,
    pub release: Release,
}

impl StoredRelease {
    /// Oldest first. One that cannot be read is a finding.
    pub fn all(state: &dyn ClusterState, stack: &str) -> Vec<Self> {
        let documents = state.documents(&Kind::Release.path(stack, "")).into_iter();
        documents.filter_map(|document| Some(Self { release: document.read().ok()?, document })).collect()
    }

    pub fn numbered(state: &dyn ClusterState, stack: &str, number: u64) -> Option<Self> {
        let document = state.document(&Release::path(stack, number))?;
        Some(Self { release: document.read().ok()?, document })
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

    /// The write is refused if another one came first, so a release gets one verdict.
    pub fn with_state(&self, state: State) -> Step {
        Step::Put(Draft::update(&self.document, &Release { state, ..self.release.clone() }))
    }

    /// Fails it before its last transaction.
    pub fn incomplete(&self, why: &str, now: Timestamp) -> Step {
        let state = State::Failed(Failure::new(Cause::Incomplete, "", skep_proto::text::clip(why).to_owned()));
        let written = Some(Written { at: now, index: self.document.meta.version.0 });
        Step::Put(Draft::update(&self.document, &Release { state, written, ..self.release.clone() }))
    }

    /// Fails it because its undo cannot be written; `None` if it is not being undone.
    pub fn abort(&self, state: &dyn ClusterState, why: &str) -> Option<Step> {
        let State::Undoing(failure) = &self.release.state else { return None };
        let apply = failure.undo.apply.or_else(|| Some(next_number(state, self.stack())));
        let error = Some(skep_proto::text::clip(why).to_owned());
        let undo = Undo { apply, error, restarted: BTreeSet::new(), ..failure.undo.clone() };
        Some(self.with_state(State::Failed(Failure { undo, ..failure.clone() })))
    }

    /// The same after the cluster has refused the steps of the undo for some time.
    pub fn give_up(&self, state: &dyn ClusterState, why: &str, now: Timestamp) -> Option<Step> {
        if now < self.undo()?.began?.after(REFUSAL_TIMEOUT) {
            return None;
        }
        self.abort(state, why)
    }

    /// Whether this is a container of Compose that its undo starts again.
    pub fn hands_back(&self, replaced: &Replaced) -> bool {
        self.undo().zip(replaced.container()).is_some_and(|(undo, found)| undo.restarted.contains(&found.name))
    }
}

/// The number after those of a stack's releases.
pub fn next_number(state: &dyn ClusterState, stack: &str) -> u64 {
    let documents = state.documents(&Kind::Release.path(stack, "")).into_iter();
    let after = documents.filter_map(|document| document.name().parse::<u64>().ok()).map(|last| last.saturating_add(1));
    after.chain(StoredRelease::all(state, stack).iter().filter_map(|one| one.undo()?.apply)).max().unwrap_or(1)
}

/// When each release and each undo began to change its stack.
pub type Beginnings = BTreeSet<(DocumentId, Timestamp)>;

pub fn beginnings(all: &[StoredRelease]) -> Beginnings {
    let of = |one: &StoredRelease| {
        let times = [Some(one.document.meta.created_at), one.undo().and_then(|undo| undo.began)];
        times.into_iter().flatten().zip(std::iter::repeat(one.document.id))
    };
    all.iter().flat_map(of).map(|(at, id)| (id, at)).collect()
}
