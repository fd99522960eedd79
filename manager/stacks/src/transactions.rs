//! Writes an accepted apply: its release and its changes, as one transaction.
//!
//! An apply needs several if it is larger than an entry of the log, or if its services must wait for the policies of
//! their namespace. The first one then holds the release, which counts the changes that are
//! [pending](Release::pending). If this manager dies before the last one, the leader fails the release as incomplete.

use std::sync::Arc;

use futures_util::StreamExt;
use skep_control::Documents;
use skep_control::state::Followed;
use skep_core::apply::{Apply, ApplyChange, NewRelease, Object};
use skep_core::release::{Field, as_configs};
use skep_core::stacks::{Draft, Step};
use skep_core::view::View;
use skep_io::thread::Workers;
use skep_proto::ControlError;
use skep_proto::model::document::Stored;
use skep_proto::model::stack::packed::Specs;
use skep_proto::model::stack::release::{Release, State};
use skep_proto::model::{ServiceSpec, Version};
use skep_wire::convert::encode;

use crate::release::{self, Beginnings, StoredRelease};
use crate::stacks::internal;
use crate::{StackError, pods, revisions};

/// Of one transaction. An entry of the log has room for 3 MiB.
const MAX_CHANGES: usize = 1000;
const MAX_BYTES: usize = 2 << 20;
/// The removal of a secret or config writes it once more for its author, up to this size.
const REMOVAL_BYTES: usize = 64 << 10;
/// Attempts at a transaction whose objects the leader changes at the same time, as it does during their updates.
const TRIES: usize = 20;

pub struct Transactions {
    stack: String,
    release: Release,
    /// What the stack's releases had begun when the apply was decided.
    seen: Beginnings,
    /// The stack has no revision, so its releases are those of a stack that was removed.
    is_first: bool,
    changes: Vec<ApplyChange>,
    /// How many of them are written; `None` before the first transaction.
    written: Option<usize>,
    /// Secrets and configs that only displaced revisions needed. Another stack may use one, which then stays.
    pub unneeded: Vec<ApplyChange>,
}

pub struct Transaction {
    pub steps: Vec<Step>,
    /// How many changes are written after it.
    pub written: usize,
    /// See [`Release::pending`].
    pub pending: usize,
}

/// How far the writes are after a transaction.
#[derive(Clone, Copy)]
struct Reached {
    written: usize,
    is_last: bool,
}

/// A transaction whose answer was lost with a leader.
struct InDoubt {
    /// The version of the release before it.
    before: Version,
    pending: usize,
    reached: Reached,
}

impl Transactions {
    pub fn of(Apply { release, revision, displaced, changes, unneeded }: Apply, state: &View) -> Self {
        let NewRelease { stack, mut release, replaced, seen, is_first } = release;
        let mut all = Vec::new();
        if let Some(revision) = revision {
            let bytes = revisions::pack(revision);
            let (packed, parts) = Field::Specs.pack(&stack, release.number, &bytes);
            release.specs = Some(Specs { packed, config: as_configs::for_new(&bytes, state) });
            all.extend(parts);
        }
        if !replaced.is_empty() {
            let (packed, parts) = Field::Replaced.pack(&stack, release.number, &release::replaced::pack(replaced));
            release.replaced = Some(packed);
            all.extend(parts);
        }
        all.extend(changes);
        // Last, because the next plan needs all revisions since the good one if this apply stays incomplete.
        let displaced = displaced.iter().filter_map(|number| StoredRelease::numbered(state, &stack, *number));
        let displaced = displaced.filter(|one| one.release.specs.is_some());
        all.extend(displaced.map(|one| ApplyChange::new(&*one.document.path, Object::NoDocument)));
        Self { stack, release, seen, is_first, changes: all, written: None, unneeded }
    }

    /// Returns the number of the release. After the first transaction, a failure is the verdict on it.
    pub async fn run(self, documents: Arc<dyn Documents>, workers: Workers) -> Result<u64, StackError> {
        let mut this = Arc::new(self);
        loop {
            let result = Self::write_next(&this, &*documents, workers).await;
            let Reached { written, is_last } = match result {
                Ok(progress) => progress,
                Err(error) if this.written.is_none() => return Err(error),
                Err(error) => return this.give_up(&*documents, &error.to_string()).await,
            };
            let before = this.written.unwrap_or(0);
            Arc::get_mut(&mut this).expect("the worker has ended").written = Some(written);
            if is_last {
                break;
            }
            for change in &this.changes[before..written] {
                if let Err(why) = until_included(change, &*documents).await {
                    return this.give_up(&*documents, &why).await;
                }
            }
        }
        for change in &this.unneeded {
            if let Ok(Some(step)) = change.step(&documents.state())
                && let Err(error) = documents.transact(vec![step]).await
            {
                tracing::debug!(stack = this.stack, %error, "{} has failed", change.describe());
            }
        }
        Ok(this.release.number)
    }

    async fn write_next(this: &Arc<Self>, to: &dyn Documents, workers: Workers) -> Result<Reached, StackError> {
        let mut in_doubt: Vec<InDoubt> = Vec::new();
        let release = |state: &View| StoredRelease::numbered(state, &this.stack, this.release.number);
        let is_lost = |error: &ControlError| {
            this.written.is_some() && matches!(error, ControlError::NoLeader | ControlError::Timeout)
        };
        for attempt in 0..TRIES {
            let state = match to.current_state().await {
                Err(error) if is_lost(&error) => continue,
                state => state?,
            };
            let own = release(&state).map(|own| (own.document.meta.version, own.release.pending));
            let (version, present) = own.unwrap_or_default();
            if let Some(done) = in_doubt.iter().find(|one| one.before < version && one.pending == present) {
                return Ok(done.reached);
            }
            // A smaller transaction meets fewer changes of others.
            let limit = (MAX_CHANGES >> attempt.saturating_sub(TRIES / 2)).max(1);
            let own = Arc::clone(this);
            let next = workers.run(move || own.next(&state, limit)).await.map_err(internal)?;
            let Transaction { steps, written, pending } = next?;
            let reached = Reached { written, is_last: pending == 0 };
            match to.transact(steps).await {
                Ok(()) => return Ok(reached),
                Err(ControlError::OutOfSequence) => {}
                Err(error) if is_lost(&error) => in_doubt.push(InDoubt { before: version, pending, reached }),
                // The next attempt finds the object gone, or the release that came first.
                Err(ControlError::NotFound { .. } | ControlError::NameConflict(_)) if attempt == 0 => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ControlError::FailedPrecondition("other clients keep changing the stack: apply again".into()).into())
    }

    /// The next transaction, with at most `limit` changes. Pure.
    pub fn next(&self, state: &View, limit: usize) -> Result<Transaction, StackError> {
        // First, because the changes of another apply would be reported as those of a client.
        if self.written.is_none() {
            self.check_order(state)?;
        }
        let releases = |pending| match self.written {
            None => Ok(self.begin(Release { pending, ..self.release.clone() }, state)),
            Some(_) => self.go_on(pending, state),
        };
        let start = self.written.unwrap_or(0);
        let mut bytes = releases(0)?.iter().map(Step::document_bytes).sum::<usize>();
        let mut steps = Vec::new();
        let mut written = start;
        let mut must_wait = false;
        for change in self.changes[start..].iter().take(limit) {
            let is_namespace = matches!(change.wanted, Object::Namespace(_));
            bytes += size(change, state);
            if (must_wait && !is_namespace) || (bytes > MAX_BYTES && written > start) {
                break;
            }
            steps.extend(change.step(state).map_err(|why| self.failure(&format!("{}: {why}", change.describe())))?);
            written += 1;
            must_wait = is_namespace;
        }
        let pending = (self.changes.len() - written).max(must_wait.into());
        let mut all = releases(pending)?;
        all.extend(steps);
        Ok(Transaction { steps: all, written, pending })
    }

    /// Creates the release. It also writes the open releases and the last one as they are, so that the transaction is
    /// refused if another apply or an undo begins first.
    fn begin(&self, mut release: Release, state: &View) -> Vec<Step> {
        let all: Vec<_> = StoredRelease::each(state, &self.stack).flatten().collect();
        let mut steps = Vec::new();
        let last = all.last().map(|last| last.release.number);
        for one in &all {
            let number = one.release.number;
            if self.is_first || number == release.number {
                // The same files are released again.
                if !self.is_first && release.specs.is_none() {
                    release.specs.clone_from(&one.release.specs);
                }
                steps.extend(one.remove_parts(&release).into_iter().chain([Step::remove(&one.document)]));
            } else if one.release.state.is_open() || Some(number) == last {
                let document = &one.document;
                steps.push(Step::Put(Draft::new(Some(document), document.path.clone(), document.content.clone())));
            }
        }
        steps.push(Step::Put(Draft::new(None, Release::path(&self.stack, release.number), release.content())));
        steps
    }

    /// Refuses the apply if another one or an undo has begun since it was decided.
    fn check_order(&self, state: &View) -> Result<(), StackError> {
        let begun = release::beginnings(&StoredRelease::all(state, &self.stack));
        if release::is_changing(state, &self.stack) || !begun.is_subset(&self.seen) {
            return Err(StackError::Conflict(self.stack.clone()));
        }
        Ok(())
    }

    fn go_on(&self, pending: usize, state: &View) -> Result<Vec<Step>, StackError> {
        let own = self.unfinished(state).ok_or_else(|| self.failure("its release has ended"))?;
        let mut services = self.changes[..self.written.unwrap_or(0)].iter().filter(|one| one.service().is_some());
        // `docker stack rm` is at work.
        if let Some(ApplyChange { name, .. }) = services.find(|one| state.service_named(&one.name).is_none()) {
            return Err(self.failure(&format!("the service {name} was removed during the apply, which stopped there")));
        }
        Ok(vec![own.with(Release { pending, ..own.release.clone() })])
    }

    /// Its release, unless a client has cancelled it or the leader has given it up.
    fn unfinished(&self, state: &View) -> Option<StoredRelease> {
        let one = StoredRelease::numbered(state, &self.stack, self.release.number)?;
        let is_own = one.release.pending == (self.changes.len() - self.written?).max(1);
        (is_own && one.release.state == State::Running).then_some(one)
    }

    fn failure(&self, why: &str) -> StackError {
        let outcome = if self.written.is_none() { "; nothing was changed: apply again" } else { "" };
        ControlError::FailedPrecondition(format!("{why}{outcome}")).into()
    }

    /// If this fails too, the leader ends the release after a while.
    async fn give_up(&self, documents: &dyn Documents, why: &str) -> Result<u64, StackError> {
        let state = documents.current_state().await?;
        if let Some(own) = self.unfinished(&state) {
            documents.transact(vec![own.incomplete(why, state.now())]).await?;
        }
        Ok(self.release.number)
    }

    #[cfg(test)]
    pub fn note(&mut self, done: &Transaction) {
        self.written = Some(done.written);
    }
}

/// More than the bytes of a change in the log. A stored service has its previous spec too.
fn size(change: &ApplyChange, state: &View) -> usize {
    let of_spec = |spec: &ServiceSpec| encode(spec).len();
    let present = || {
        let service = state.service_named(&change.name)?;
        Some(of_spec(&service.spec) + service.previous.as_ref().map_or(0, |previous| of_spec(&previous.spec)))
    };
    512 + match &change.wanted {
        Object::Service { spec, .. } => of_spec(spec) + present().unwrap_or(0),
        Object::NoService(_) => present().unwrap_or(0),
        Object::File(_, content) => content.data.0.len(),
        Object::Document(content) => content.0.len(),
        Object::Namespace(pods) => pods.content().0.len(),
        Object::Stack(new) => state.stack(&change.name).map_or(0, |old| old.with((**new).clone()).content().0.len()),
        Object::NoFile(..) => REMOVAL_BYTES,
        Object::Network(_) | Object::NoNamespace {} | Object::NoNetwork(_) | Object::NoDocument => 0,
    }
}

/// Waits until nodes are sent the policies of a namespace. Any other change is in force at once.
async fn until_included(change: &ApplyChange, documents: &dyn Documents) -> Result<(), String> {
    let Object::Namespace(_) = change.wanted else { return Ok(()) };
    let Followed { mut state, changes } = documents.follow();
    let mut changes = std::pin::pin!(changes.take_until(tokio::time::sleep(pods::INCLUSION_TIMEOUT)));
    while !pods::is_included(&state, &change.name) {
        state = changes.next().await.ok_or_else(|| format!("{}: {}", change.describe(), pods::NOT_INCLUDED))?.state;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, Failover, SharedCluster};

    #[tokio::test]
    async fn a_large_apply_continues_under_the_next_leader() {
        for takes_effect in [true, false] {
            let mut cluster = Cluster::new();
            let names: Vec<_> = (0..6).map(|n| format!("c{n}")).collect();
            let configs: String = names.iter().map(|name| format!("{name}: {{content: x}}, ")).collect();
            let text =
                format!("services: {{a: {{image: x, configs: [{}]}}}}\nconfigs: {{{configs}}}", names.join(", "));
            let mut request = cluster.request(&text);
            request.contents.iter_mut().flatten().for_each(|content| content.data.0.resize(900 << 10, b'x'));
            let apply = Transactions::of(cluster.decide(&request).apply.unwrap(), &cluster.state());
            let documents = SharedCluster::with_failover(cluster, Some(Failover { write: 2, takes_effect }));
            assert_eq!(apply.run(documents.clone(), Workers::INLINE).await.unwrap(), 1);
            let cluster = documents.cluster.lock();
            assert_eq!((cluster.failures().len(), cluster.services().len()), (0, 1));
            assert_eq!(*documents.writes.lock(), if takes_effect { 3 } else { 4 });
        }
    }
}
