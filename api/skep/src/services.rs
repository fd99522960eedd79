//! Actions on services that Docker does not have.

use axum::Router;
use axum::extract::Path;
use axum::routing::post;
use http::StatusCode;
use skep_docker::error::ApiError;

use crate::state::App;

pub(super) fn routes() -> Router<App> {
    Router::new().route("/skep/services/{id}/rebalance", post(rebalance))
}

/// `POST /skep/services/{id}/rebalance`: spreads a service's running tasks over the nodes once (`skep service
/// rebalance`).
async fn rebalance(app: App, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    app.control()?.rebalance_service(&id).await?;
    Ok(StatusCode::NO_CONTENT)
}
