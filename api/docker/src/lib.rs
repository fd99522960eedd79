//! The Docker Engine API, versions 1.24 to 1.52 (`routes/`).
//!
//! A request passes the version layer (`api_version.rs`), for containers and exec sessions also the proxy to the node
//! that has them, then one handler that extracts, parses, calls the backend and converts the result.
//!
//! The public modules are what `api/skep` needs to answer in the same form.

mod access;
mod activities;
mod api_version;
mod client_socket;
mod closable;
mod connection_slots;
pub mod error;
pub mod extract;
mod list;
mod listener;
mod log_lines;
mod names;
mod one_host;
mod peer;
mod podman;
mod proxy;
pub mod remote;
mod removed_fields;
mod request_body;
mod routes;
mod serve;
mod state;
pub mod stream;
mod sys;

use std::sync::Arc;

use axum::Router;
use skep_backend::Engine;
use skep_buildkit::BuildKit;
use skep_operations::Backend;
use skep_proto::model::Clock;
use tokio_util::task::TaskTracker;

pub use access::{for_repository, read_only, with_tokens};
pub use listener::{Listener, TlsSettings};
pub use one_host::as_one_host;
pub use remote::HttpEngines;
pub use serve::{bind_unix, give_to_group, serve, serve_connection};
pub use state::Host;

use state::{App, Local};
use stream::delivery::{self, Deliveries};

/// A node's API: Docker's routes, and `extensions` behind the same version layer.
pub fn router(backend: Backend, host: Host, extensions: Router) -> Router {
    let local =
        Local { engine: backend.engine.clone(), clock: backend.clock.clone(), stream_tasks: TaskTracker::new() };
    let version = host.version.clone();
    let buildkit = backend.engine.builder().map(BuildKit::new);
    let app = App { started_at: (backend.clock)(), backend, local: local.clone(), host, compose: Default::default() };
    let recording = axum::middleware::from_fn_with_state(app.clone(), activities::record);
    let proxied = routes::containers::container_routes()
        .merge(routes::exec::routes())
        .merge(routes::build::routes(buildkit.clone()))
        .with_state(local)
        .layer(axum::middleware::from_fn_with_state(app.clone(), proxy::route))
        .layer(axum::middleware::from_fn_with_state(app.clone(), one_host::refusals::guard))
        .layer(axum::middleware::from_fn_with_state(Deliveries::default(), delivery::check))
        .layer(recording.clone());
    let builds = buildkit.map(|buildkit| buildkit.routes()).unwrap_or_default();
    let routes = Router::new()
        .merge(routes::system::routes())
        .merge(routes::events::routes())
        .merge(routes::swarm::routes())
        .merge(routes::nodes::routes())
        .merge(routes::services::routes())
        .merge(routes::tasks::routes())
        .merge(routes::networks::routes())
        .merge(routes::volumes::routes().layer(recording))
        .merge(routes::images::routes())
        .merge(routes::images::transfer::routes())
        .merge(routes::secrets::routes())
        .merge(routes::containers::collection_routes())
        .merge(routes::unsupported::routes())
        .with_state(app)
        .merge(extensions)
        .merge(builds)
        .merge(proxied);
    api_version::layer(with_not_found(routes), &version)
}

/// Routes for this node's own containers, exec sessions and builds only, and `extensions`. Managers call them on other
/// nodes.
pub fn local_router(engine: Arc<dyn Engine>, version: &str, clock: Clock, extensions: Router) -> Router {
    let local = Local { engine, clock, stream_tasks: TaskTracker::new() };
    let routes =
        routes::exec::routes().layer(axum::middleware::from_fn_with_state(Deliveries::default(), delivery::check));
    let routes = routes.merge(routes::containers::container_routes()).merge(routes::networks::node_routes());
    // A client has its session with the node that it speaks to.
    let routes = routes.merge(routes::build::routes(None));
    let routes = routes.merge(routes::container_list::node_routes()).merge(routes::events::node_routes());
    let routes = routes.with_state(local).merge(extensions);
    api_version::layer(with_not_found(routes), version)
}

/// Unknown methods get the answer of unknown paths, as with dockerd.
fn with_not_found(routes: Router) -> Router {
    routes.fallback(api_version::page_not_found).method_not_allowed_fallback(api_version::page_not_found)
}
