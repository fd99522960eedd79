//! Previews. A limited token reaches a single one below `/skep/stacks`, but not the settings of its project.

use std::time::Duration;

use axum::extract::Path;
use axum::routing::{get, post};
use axum::{Json, Router};
use http::StatusCode;
use skep_docker::error::ApiError;
use skep_docker::extract;
use skep_stack::previews::{self, Listing, PreviewsChange};

use crate::state::App;

/// How long a request waits for a removal. Containers get ten seconds to stop, unless their file says otherwise.
const REMOVAL: Duration = Duration::from_secs(60);

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/previews/{project}", get(list).post(configure))
        .route("/skep/stacks/{name}/preview", post(open).delete(end))
}

/// `GET /skep/previews/{project}`: the previews of a project, and their settings.
async fn list(app: App, Path(project): Path<String>) -> Result<Json<Listing>, ApiError> {
    Ok(Json(previews::list(&*app.control()?.current_state().await?, &project)?))
}

/// `POST /skep/previews/{project}`: changes those settings (`skep preview set`).
async fn configure(
    app: App,
    Path(project): Path<String>,
    extract::Json(change): extract::Json<PreviewsChange>,
) -> Result<StatusCode, ApiError> {
    previews::configure(&*app.control()?, &project, &change).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/stacks/{name}/preview`: creates a preview with its variables and data, or renews it; returns notes.
async fn open(app: App, Path(name): Path<String>) -> Result<Json<Vec<String>>, ApiError> {
    Ok(Json(previews::open(&*app.control()?, &name).await?))
}

/// `DELETE /skep/stacks/{name}/preview`: removes it with its data; returns `null`, or after a minute why it is still there.
async fn end(app: App, Path(name): Path<String>) -> Result<Json<Option<String>>, ApiError> {
    let control = app.control()?;
    if !previews::end(&*control, &name).await? {
        return Err(ApiError::not_found(format!("there is no preview {name}")));
    }
    Ok(Json(previews::remains(&*control, &name, REMOVAL).await?))
}
