//! Routes, the gateway and canaries, which Docker does not have.

use axum::Router;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::routing::{get, post};
use serde::Deserialize;
use skep_docker::error::ApiError;
use skep_docker::extract::{Json, Query};
use skep_proto::model::certificate::Renewal;
use skep_proto::model::gateway::{GatewaySettings, RouteStatus};

use crate::state::App;

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/certificates/renew", post(renew))
        .route("/skep/gateway", get(settings).post(set))
        .route("/skep/routes", get(list).delete(remove))
        .route("/skep/routes/{host}/adopt", post(adopt))
        .route("/skep/routes/{host}/retry", post(retry))
        .route("/skep/services/{id}/promote", post(promote))
}

/// `GET /skep/gateway`: the settings of the gateway (`skep gateway inspect`).
async fn settings(app: App) -> Result<axum::Json<GatewaySettings>, ApiError> {
    Ok(axum::Json(app.control()?.cluster().await?.gateway.clone().unwrap_or_default()))
}

/// `POST /skep/gateway`: replaces all settings of the gateway (`skep gateway update`).
async fn set(app: App, Json(settings): Json<GatewaySettings>) -> Result<StatusCode, ApiError> {
    app.control()?.gateway()?.set_gateway(settings).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /skep/routes`: all routes, with their certificates and requests (`skep route ls`).
async fn list(app: App) -> Result<axum::Json<Vec<RouteStatus>>, ApiError> {
    Ok(axum::Json(app.control()?.gateway()?.routes().await?))
}

#[derive(Deserialize)]
struct RemoveQuery {
    route: String,
}

/// `DELETE /skep/routes`: opens a path that the guarded route of a removed service keeps closed (`skep route rm`).
async fn remove(app: App, Query(query): Query<RemoveQuery>) -> Result<StatusCode, ApiError> {
    app.control()?.gateway()?.remove_route(&query.route).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/routes/{host}/adopt`: lets the cluster replace a host's address records in DNS (`skep route adopt`).
async fn adopt(app: App, Path(host): Path<String>) -> Result<StatusCode, ApiError> {
    app.control()?.gateway()?.adopt_host(&host).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/routes/{host}/retry`: orders a host's certificate now, after an order has failed (`skep route retry`).
async fn retry(app: App, Path(host): Path<String>) -> Result<StatusCode, ApiError> {
    app.control()?.gateway()?.retry_certificate(&host).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/certificates/renew`: replaces keys and certificates of routes before they are due (`skep route renew`).
async fn renew(app: App, Json(renewal): Json<Renewal>) -> Result<axum::Json<Vec<String>>, ApiError> {
    Ok(axum::Json(app.control()?.gateway()?.renew_certificates(renewal).await?))
}

/// `POST /skep/services/{id}/promote`: ends a service's canary early, so that its update continues (`skep service
/// promote`).
async fn promote(app: App, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    app.control()?.gateway()?.promote_service(&id).await?;
    Ok(StatusCode::NO_CONTENT)
}
