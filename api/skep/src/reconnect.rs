//! New addresses of a worker's managers.

use axum::Router;
use axum::routing::post;
use skep_docker::error::ApiError;
use skep_docker::extract::Json;

use crate::state::App;

pub(super) fn routes() -> Router<App> {
    Router::new().route("/skep/reconnect", post(reconnect))
}

/// `POST /skep/reconnect`: gives this worker the addresses of managers that are posted as a list, and waits for its
/// session (`skep swarm reconnect`).
async fn reconnect(app: App, Json(managers): Json<Vec<String>>) -> Result<(), ApiError> {
    Ok(app.backend.swarm.reconnect(&managers).await?)
}
