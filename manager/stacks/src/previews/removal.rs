//! Removes all that a preview has.

use skep_backend::ControlError;
use skep_operations::Backend;
use skep_proto::model::document::Kind;
use skep_proto::model::route::closed::ClosedRoute;
use skep_proto::model::stack::previews::Previews;
use skep_proto::model::stack::storage::{Origin, Storage, StorageKind};
use skep_proto::model::{NodeState, Version};

use super::places;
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
    remove_documents(backend, stack, &[Kind::Follow]).await?;
    remove_objects(backend, stack).await?;
    let state = control.current_state().await?;
    if state.points(stack)?.running().is_some() {
        return Err(super::refused("its data is still being copied".to_owned()));
    }
    for listed in inventory::list(&*state, stack)?.iter().filter(|listed| !listed.is_shared) {
        inventory::remove(backend, stack, listed.storage.key()).await?;
    }
    for name in preview.copied {
        let kind = StorageKind::Volume(name.clone());
        let copy = Storage { name, kind, origin: Origin::Containers, mounts: [].into(), is_replaced: false };
        inventory::delete(backend, &*control.current_state().await?, &copy).await?;
    }
    let kinds = [Kind::Follow, Kind::Release, Kind::ReleasePart, Kind::Points, Kind::Stack];
    remove_documents(backend, stack, &kinds).await?;
    let forget = |previews: &mut Previews| {
        previews.stacks.remove(stack);
        Ok(())
    };
    if !super::change(control, project, forget).await?.waiting.is_empty() {
        or_gone(crate::follow::wake(control, project).await)?;
    }
    Ok(())
}

/// Its services, secrets, configs, networks and closed paths.
async fn remove_objects(backend: &Backend, stack: &str) -> Result<(), StackError> {
    let control = backend.control()?;
    Stacks::new(backend.clone())?.cancel(stack).await?;
    for service in control.current_state().await?.services().iter().filter(|one| one.spec.annotations.is_of(stack)) {
        or_gone(control.remove_service(&service.id.to_string()).await)?;
    }
    let state = control.current_state().await?;
    if let Some(service) = state.services_being_removed().iter().find(|one| one.spec.annotations.is_of(stack)) {
        let mut nodes = state.tasks_of(service.id).into_iter().filter_map(|task| state.node(task.node?));
        return Err(super::refused(match nodes.find(|node| node.state != NodeState::Ready) {
            Some(node) => format!("its node {} is down", node.description.hostname),
            None => "its containers have not stopped yet".to_owned(),
        }));
    }
    for secret in state.secrets().iter().filter(|one| one.spec.annotations.is_of(stack)) {
        or_gone(control.remove_secret(&secret.id.to_string()).await)?;
    }
    for config in state.configs().iter().filter(|one| one.spec.annotations.is_of(stack)) {
        or_gone(control.remove_config(&config.id.to_string()).await)?;
    }
    for network in state.networks().iter().filter(|one| one.spec.annotations.is_of(stack)) {
        or_gone(control.remove_network(&network.id.to_string()).await)?;
    }
    for document in state.documents(&Kind::ClosedRoute.prefix()) {
        if document.read::<ClosedRoute>().is_ok_and(|closed| closed.stack == stack) {
            or_gone(control.remove_document(document.id, Version(0)).await)?;
        }
    }
    Ok(())
}

async fn remove_documents(backend: &Backend, stack: &str, kinds: &[Kind]) -> Result<(), ControlError> {
    let control = backend.control()?;
    let state = control.current_state().await?;
    for document in kinds.iter().flat_map(|kind| state.documents(&kind.path(stack, ""))).collect::<Vec<_>>() {
        or_gone(control.remove_document(document.id, Version(0)).await)?;
    }
    Ok(())
}

/// A client may remove the same objects.
fn or_gone(result: Result<(), ControlError>) -> Result<(), ControlError> {
    match result {
        Err(ControlError::NotFound { .. }) => Ok(()),
        result => result,
    }
}
