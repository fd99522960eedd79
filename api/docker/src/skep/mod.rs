//! skep's own routes, below `/skep/`, one file per subject.
//!
//! These routers have no middleware and no fallback. [`crate::router`] and [`crate::local_router`] merge them with
//! Docker's routes, so both kinds get the same version prefixes, headers and answer to unknown paths. `access` decides
//! which of them a viewer or a limited token may use.

mod backups;
mod doctor;
pub(crate) mod follows;
mod gateway;
mod history;
pub(crate) mod image_content;
mod images;
mod logins;
mod old_client;
mod previews;
mod removals;
mod sent_files;
mod services;
mod snapshots;
mod stack_files;
mod stack_protection;
mod stack_storage;
mod stacks;
mod volume_copies;

use axum::Router;

use crate::state::{App, Local};

/// The routes that clients reach.
pub(crate) fn router(app: App) -> Router {
    let of_node: Router = shared_node_routes().with_state(app.local.clone());
    Router::new()
        .merge(backups::routes())
        .merge(doctor::routes())
        .merge(follows::routes())
        .merge(gateway::routes())
        .merge(history::routes())
        .merge(images::routes())
        .merge(logins::routes())
        .merge(previews::routes())
        .merge(removals::routes())
        .merge(sent_files::routes())
        .merge(services::routes())
        .merge(snapshots::routes())
        .merge(stack_files::routes())
        .merge(stack_protection::routes())
        .merge(stack_storage::routes())
        .merge(stacks::routes())
        .merge(volume_copies::routes())
        .with_state(app)
        .merge(of_node)
}

/// The routes that managers call on a node.
pub(crate) fn local_router(local: Local) -> Router {
    shared_node_routes()
        .merge(history::node_routes())
        .merge(image_content::node_routes())
        .merge(stack_files::node_routes())
        .with_state(local)
}

/// The routes between nodes that a node also serves to its own clients.
fn shared_node_routes() -> Router<Local> {
    Router::new()
        .merge(doctor::node_routes())
        .merge(sent_files::node_routes())
        .merge(snapshots::node_routes())
        .merge(stack_storage::node_routes())
        .merge(volume_copies::node_routes())
}
