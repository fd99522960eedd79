//! skep's own routes, below `/skep/`, one file per subject.
//!
//! These routers have no middleware and no fallback. The daemon passes them to [`skep_docker::router`] and
//! [`skep_docker::local_router`], so they get the same version prefixes, headers and answer to unknown paths as Docker's
//! routes. `api/docker/src/access.rs` decides which of them a viewer or a limited token may use.

mod backups;
mod doctor;
mod dry_runs;
mod follows;
mod gateway;
mod history;
mod image_content;
mod images;
mod logins;
mod old_client;
mod previews;
mod reconnect;
mod removals;
mod sent_files;
mod services;
mod snapshots;
mod stack_files;
mod stack_protection;
mod stack_storage;
mod stacks;
mod state;
mod volume_copies;

use std::sync::Arc;

use axum::Router;
use skep_backend::Engine;
use skep_operations::Backend;

use crate::state::{App, Local};

/// The routes that clients reach.
pub fn router(backend: Backend) -> Router {
    let of_node: Router = shared_node_routes().with_state(Local { engine: backend.engine.clone() });
    Router::new()
        .merge(backups::routes())
        .merge(doctor::routes())
        .merge(dry_runs::routes())
        .merge(follows::routes())
        .merge(gateway::routes())
        .merge(history::routes())
        .merge(images::routes())
        .merge(logins::routes())
        .merge(previews::routes())
        .merge(reconnect::routes())
        .merge(removals::routes())
        .merge(sent_files::routes())
        .merge(services::routes())
        .merge(snapshots::routes())
        .merge(stack_files::routes())
        .merge(stack_protection::routes())
        .merge(stack_storage::routes())
        .merge(stacks::routes())
        .merge(volume_copies::routes())
        .with_state(App { backend })
        .merge(of_node)
}

/// The routes that managers call on a node.
pub fn local_router(engine: Arc<dyn Engine>) -> Router {
    shared_node_routes()
        .merge(history::node_routes())
        .merge(image_content::node_routes())
        .merge(stack_files::node_routes())
        .with_state(Local { engine })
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
