//! Removes all that a preview has. It runs the steps of every [removal](crate::removal), and also takes what outlives
//! other stacks: closed paths, recovery points and the stack's documents.

use skep_core::view::View;
use skep_operations::Backend;
use skep_proto::model::document::Kind;
use skep_proto::model::route::closed::ClosedRoute;
use skep_proto::model::stack::previews::Previews;
use skep_proto::model::stack::storage::{Origin, Storage, StorageKind};
use skep_proto::model::{NodeState, Version};

use super::places;
use crate::removal::{StackRemoval, or_gone, remove_documents};
use crate::{StackError, Stacks, inventory};

pub(super) async fn attempt(backend: &Backend, project: &str, stack: &str) -> Result<(), StackError> {
    let control = &*backend.control()?;
    let now = control.current_state().await?.now();
    // A deployment may have renewed it since the look.
    let expire = |previews: &mut Previews| {
        places::expire(previews, now);
        Ok(())
    };
    let preview = super::change(control, project, expire).await?.stacks.remove(stack);
    let Some(preview) = preview.filter(|preview| preview.is_ending) else { return Ok(()) };
    remove_documents(control, stack, &[Kind::Follow]).await?;
    let stacks = Stacks::new(backend.clone())?;
    let removal = StackRemoval::new(&stacks, backend, stack).without_waiting();
    let objects = removal.remove_services(&[]).await?;
    let state = control.current_state().await?;
    check_stopped(&state, stack)?;
    removal.remove_others(&objects).await?;
    for document in state.documents(&Kind::ClosedRoute.prefix()) {
        if document.read::<ClosedRoute>().is_ok_and(|closed| closed.stack == stack) {
            or_gone(control.remove_document(document.id, Version(0)).await)?;
        }
    }
    let state = control.current_state().await?;
    if state.points(stack)?.running().is_some() {
        return Err(super::refused("its data is still being copied".to_owned()));
    }
    let storage = removal.storage().await?;
    removal.remove_storage(&storage.removed).await?;
    for name in preview.copied {
        let kind = StorageKind::Volume(name.clone());
        let copy = Storage { name, kind, origin: Origin::Containers, mounts: [].into(), is_replaced: false };
        inventory::delete(control, backend, &*control.current_state().await?, &copy).await?;
    }
    let kinds = [Kind::Follow, Kind::Release, Kind::ReleasePart, Kind::Points, Kind::Stack];
    remove_documents(control, stack, &kinds).await?;
    let forget = |previews: &mut Previews| {
        previews.stacks.remove(stack);
        Ok(())
    };
    if !super::change(control, project, forget).await?.waiting.is_empty() {
        or_gone(crate::follow::wake(control, project).await)?;
    }
    Ok(())
}

/// Fails until the tasks of the removed services have ended.
fn check_stopped(state: &View, stack: &str) -> Result<(), StackError> {
    let services = state.services_being_removed();
    let Some(service) = services.iter().find(|one| one.spec.annotations.is_of(stack)) else { return Ok(()) };
    let mut nodes = state.tasks_of(service.id).into_iter().filter_map(|task| state.node(task.node?));
    Err(super::refused(match nodes.find(|node| node.state != NodeState::Ready) {
        Some(node) => format!("its node {} is down", node.description.hostname),
        None => "its containers have not stopped yet".to_owned(),
    }))
}
