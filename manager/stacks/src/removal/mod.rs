//! The path of every removal of a stack: `skep stack rm`, `skep down`, and the end of a preview.
//!
//! 1. A request that deletes data names the data that its user has seen. If the stack has more, nothing is changed.
//! 2. The stack stops following its repository, and an unfinished apply is cancelled. Otherwise the leader would
//!    create again what is removed.
//! 3. The services are removed, and then the secrets, configs, revisions and networks.
//! 4. If the request says so, the storage is deleted, and then the variables that stayed for its sake.
//!
//! `decide` chooses the objects and the storage, and is pure. A removal is no transaction, because each object and each
//! volume must wait until nothing uses it. So every step can be repeated, and skips what is gone: a removal that has
//! stopped halfway is completed by the next one. A step that loses the leader is repeated under the next leader.
//! Docker's client removes the same objects, with a request for each.

mod decide;
mod deletions;
mod messages;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use skep_control::Documents;
use skep_core::release::StoredRelease;
use skep_core::stacks::Step;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::model::Version;
use skep_proto::model::document::Kind;
use skep_proto::model::engine::LocalNetwork;
use skep_proto::model::stack::storage::Storage;
use tokio::time::{Instant, sleep};

use self::decide::{ObjectId, StackObject, StackObjects, StorageDecision};
pub use self::deletions::Deletions;
pub use self::messages::{PlannedObject, RemovalAnswer, RemovalPlan, RemovalRequest};
use crate::{StackError, Stacks, inventory, settings};

/// How long the removal of an object is repeated while it is in use.
const OBJECT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the containers may take to release all volumes.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a step waits for the next leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);
/// Removals of services at a time.
const PARALLEL: usize = 16;

/// The removal of one stack. It checks no limit of a token: only an admin may ask for it.
pub struct StackRemoval<'a> {
    stacks: &'a Stacks,
    deletions: &'a dyn Deletions,
    stack: &'a str,
    /// Whether it waits for a leader, and for objects and volumes that are in use.
    waits: bool,
}

impl<'a> StackRemoval<'a> {
    pub fn new(stacks: &'a Stacks, deletions: &'a dyn Deletions, stack: &'a str) -> Self {
        Self { stacks, deletions, stack, waits: true }
    }

    /// For a caller that records why a step has failed, and repeats it.
    pub(crate) fn without_waiting(self) -> Self {
        Self { waits: false, ..self }
    }

    /// What a removal would do now. It changes nothing.
    ///
    /// # Errors
    /// With `lists_storage`, when the stack's document cannot be read.
    pub async fn plan(&self, lists_storage: bool) -> Result<RemovalPlan, StackError> {
        let local = self.deletions.local_networks().await?;
        let state = self.documents().current_state().await?;
        let objects = decide::objects(&state, &local, self.stack);
        let storage = if lists_storage { decide::storage(&state, self.stack)? } else { StorageDecision::default() };
        Ok(decide::plan(&objects, &storage))
    }

    /// Removes the stack. A preview also loses its data without [`RemovalRequest::volumes`]: the leader deletes it.
    ///
    /// # Errors
    /// Before any change, for data that the request does not accept to lose. Later, for what stays in use or is on a
    /// node that is down, and when no new leader is elected. The call can be repeated.
    pub async fn run(&self, request: &RemovalRequest) -> Result<RemovalAnswer, StackError> {
        if request.is_environment {
            self.stacks.check_environment(self.stack).await?;
        }
        let state = self.documents().current_state().await?;
        // The restore would bring the stack back.
        if state.points(self.stack).is_ok_and(|points| points.is_restoring()) {
            return Err(refused(format!(
                "the stack {} is being restored; nothing was changed: remove it afterwards",
                self.stack
            )));
        }
        let has_settings = settings::has_any(&state, self.stack)?;
        let mut has_storage = false;
        if request.volumes {
            let storage = decide::storage(&state, self.stack)?;
            storage.check_consent(self.stack, &request.accepted_losses)?;
            has_storage = !storage.removed.is_empty();
        }
        let local = self.deletions.local_networks().await?;
        self.end_settings().await?;
        let objects = self.remove_services(&local).await?;
        self.remove_others(&objects).await?;
        let mut deleted = Vec::new();
        if request.volumes {
            deleted = self.remove_accepted_storage(&request.accepted_losses).await.map_err(|error| {
                refused(format!("the stack is removed, but not all its data: run this again: {error}"))
            })?;
            self.end_settings().await?;
        }
        Ok(RemovalAnswer { is_found: has_settings || has_storage || !objects.is_empty(), deleted })
    }

    /// Cancels an unfinished apply, and removes the services. Returns all objects that the stack had then, with its
    /// networks among `local`.
    pub(crate) async fn remove_services(&self, local: &[LocalNetwork]) -> Result<StackObjects, StackError> {
        self.with_next_leader(|| self.stacks.cancel(self.stack)).await?;
        let state = self.state().await?;
        let objects = decide::objects(&state, local, self.stack);
        let removals: Vec<_> = objects.services.iter().map(|service| self.remove_object(service)).collect();
        stream::iter(removals).buffer_unordered(PARALLEL).try_collect::<()>().await?;
        Ok(objects)
    }

    /// Removes the objects that are not services.
    pub(crate) async fn remove_others(&self, objects: &StackObjects) -> Result<(), StackError> {
        for object in &objects.others {
            self.remove_object(object).await?;
        }
        Ok(())
    }

    pub(crate) async fn storage(&self) -> Result<StorageDecision, StackError> {
        let state = self.state().await?;
        decide::storage(&state, self.stack)
    }

    /// Deletes the volumes of these entries on all nodes, and the entries.
    pub(crate) async fn remove_storage(&self, entries: &[Storage]) -> Result<(), StackError> {
        let deadline = self.deadline(STORAGE_TIMEOUT);
        for entry in entries {
            let remove = || inventory::remove(self.documents(), self.deletions, self.stack, entry.key());
            loop {
                match self.with_next_leader(remove).await {
                    Ok(()) | Err(StackError::NotFound(_)) => break,
                    Err(StackError::Control(ControlError::InUse { .. })) if Instant::now() < deadline => {
                        sleep(POLL).await
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Decides again, because another stack may have begun to share some storage. Returns the deleted data by name.
    async fn remove_accepted_storage(&self, accepted: &BTreeSet<String>) -> Result<Vec<String>, StackError> {
        let storage = self.storage().await?.within(accepted);
        self.remove_storage(&storage.removed).await?;
        Ok(storage.data().map(|entry| entry.name.clone()).collect())
    }

    async fn remove_object(&self, object: &StackObject) -> Result<(), StackError> {
        let deadline = self.deadline(OBJECT_TIMEOUT);
        let remove = || async move { or_gone(self.write(&object.id).await) };
        loop {
            match self.with_next_leader(remove).await {
                Ok(()) => return Ok(()),
                // The object has just changed, and this manager's state must catch up.
                Err(StackError::Control(ControlError::OutOfSequence)) => drop(self.state().await?),
                Err(StackError::Control(ControlError::InUse { .. })) if Instant::now() < deadline => sleep(POLL).await,
                Err(error) => {
                    return Err(refused(format!("removing the {} {}: {error}", object.id.kind(), object.name)));
                }
            }
        }
    }

    async fn end_settings(&self) -> Result<(), StackError> {
        self.with_next_leader(|| settings::end(self.documents(), self.stack)).await?;
        Ok(())
    }

    async fn state(&self) -> Result<Arc<View>, StackError> {
        self.with_next_leader(|| self.documents().current_state()).await
    }

    /// Repeats a step that has lost the leader. The step may have taken effect, and must then skip what is gone.
    async fn with_next_leader<T, E, F>(&self, step: impl Fn() -> F) -> Result<T, StackError>
    where
        F: Future<Output = Result<T, E>>,
        StackError: From<E>,
    {
        let mut deadline = None;
        loop {
            let error = match step().await {
                Ok(done) => return Ok(done),
                Err(error) => StackError::from(error),
            };
            if !matches!(error, StackError::Control(ControlError::NoLeader | ControlError::Timeout)) {
                return Err(error);
            }
            let deadline = *deadline.get_or_insert_with(|| self.deadline(LEADER_TIMEOUT));
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(POLL).await;
        }
    }

    async fn write(&self, id: &ObjectId) -> Result<(), ControlError> {
        let step = match id {
            ObjectId::Service(id) => return self.deletions.remove_service(*id).await,
            ObjectId::Secret(id) => Step::RemoveSecret(*id),
            ObjectId::Config(id) => Step::RemoveConfig(*id),
            ObjectId::Network(id) => Step::RemoveNetwork(*id),
            ObjectId::LocalNetwork(id) => return self.deletions.remove_local_network(id).await,
            ObjectId::Revision(number) => {
                let state = self.documents().current_state().await?;
                let Some(release) = StoredRelease::numbered(&state, self.stack, *number) else { return Ok(()) };
                release.without_specs()
            }
        };
        self.documents().transact(vec![step]).await
    }

    fn deadline(&self, timeout: Duration) -> Instant {
        if self.waits { Instant::now() + timeout } else { Instant::now() }
    }

    fn documents(&self) -> &dyn Documents {
        &*self.stacks.documents
    }
}

/// Removes a stack's documents of these kinds. Returns whether it had any.
pub(crate) async fn remove_documents(
    documents: &dyn Documents,
    stack: &str,
    kinds: &[Kind],
) -> Result<bool, ControlError> {
    let state = documents.current_state().await?;
    let found: Vec<_> = kinds.iter().flat_map(|kind| state.documents(&kind.path(stack, ""))).collect();
    for document in &found {
        or_gone(documents.remove_document(document.id, Version(0)).await)?;
    }
    Ok(!found.is_empty())
}

/// A client or the leader may remove the same objects.
pub(crate) fn or_gone(result: Result<(), ControlError>) -> Result<(), ControlError> {
    match result {
        Err(ControlError::NotFound { .. }) => Ok(()),
        result => result,
    }
}

fn refused(why: String) -> StackError {
    ControlError::FailedPrecondition(why).into()
}
