//! `/secrets` and `/configs` (Engine API, Secret, Config). The content of a secret is never returned.

use axum::extract::Path;
use axum::routing::{get, post};
use axum::{Extension, Router};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;
use skep_control::ObjectFilter;
use skep_core::view::View;
use skep_docker_json::types::CreatedId;
use skep_docker_json::types::service as json_service;
use skep_docker_json::types::swarm as json;
use skep_observe::overview::Audience;
use skep_proto::labels::{FILE_LABEL, STACK_LABEL};
use skep_proto::model::annotations::Annotations;
use skep_proto::model::container::Driver;
use skep_proto::model::secret::{Config, ConfigSpec, Secret, SecretData, SecretSpec};
use skep_proto::model::validate;

use crate::error::ApiError;
use crate::extract::{Filters, Json, Query, object_version};
use crate::state::App;

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/secrets", get(list_secrets))
        .route("/secrets/create", post(create_secret))
        .route("/secrets/{id}", get(inspect_secret).delete(remove_secret))
        .route("/secrets/{id}/update", post(update_secret))
        .route("/configs", get(list_configs))
        .route("/configs/create", post(create_config))
        .route("/configs/{id}", get(inspect_config).delete(remove_config))
        .route("/configs/{id}/update", post(update_config))
}

#[derive(Deserialize)]
struct ListQuery {
    #[serde(default)]
    filters: Filters,
}

#[derive(Deserialize)]
struct UpdateQuery {
    version: Option<String>,
}

fn read_filter(filters: &Filters) -> Result<ObjectFilter, ApiError> {
    filters.only(&["id", "label", "name", "names"])?;
    let mut names = filters.get("name");
    names.extend(filters.get("names"));
    Ok(ObjectFilter { ids: filters.get("id"), names, labels: filters.get("label"), modes: Default::default() })
}

/// `GET /secrets` (Engine API, Secret, "List secrets").
async fn list_secrets(app: App, Query(query): Query<ListQuery>) -> Result<axum::Json<Vec<json::File>>, ApiError> {
    let filter = read_filter(&query.filters)?;
    let secrets = app.control()?.secrets(&filter).await?;
    Ok(axum::Json(secrets.iter().map(|s| show_secret(s)).collect()))
}

/// `GET /secrets/{id}` (Engine API, Secret, "Inspect a secret").
async fn inspect_secret(app: App, Path(id): Path<String>) -> Result<axum::Json<json::File>, ApiError> {
    let secret = app.control()?.secret(&id).await?;
    Ok(axum::Json(show_secret(&secret)))
}

/// `POST /secrets/create` (Engine API, Secret, "Create a secret").
async fn create_secret(
    app: App,
    Json(body): Json<json::FileSpec>,
) -> Result<(StatusCode, axum::Json<CreatedId>), ApiError> {
    let control = app.control()?;
    let id = control.create_secret(read_secret(body)?).await?.to_string();
    Ok((StatusCode::CREATED, axum::Json(CreatedId { id })))
}

/// `POST /secrets/{id}/update` (Engine API, Secret, "Update a secret").
async fn update_secret(
    app: App,
    Path(id): Path<String>,
    Query(query): Query<UpdateQuery>,
    Json(body): Json<json::FileSpec>,
) -> Result<(), ApiError> {
    let at = object_version("secret", query.version.as_deref())?;
    Ok(app.control()?.update_secret(&id, at, read_secret(body)?).await?)
}

/// `DELETE /secrets/{id}` (Engine API, Secret, "Delete a secret").
async fn remove_secret(app: App, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    app.control()?.remove_secret(&id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /configs` (Engine API, Config, "List configs").
async fn list_configs(
    app: App,
    audience: Option<Extension<Audience>>,
    Query(query): Query<ListQuery>,
) -> Result<axum::Json<Vec<json::File>>, ApiError> {
    let filter = read_filter(&query.filters)?;
    let control = app.control()?;
    let configs = control.configs(&filter).await?;
    let state = control.state();
    Ok(axum::Json(configs.iter().map(|config| show_config_to(audience, config, &state)).collect()))
}

/// `GET /configs/{id}` (Engine API, Config, "Inspect a config").
async fn inspect_config(
    app: App,
    audience: Option<Extension<Audience>>,
    Path(id): Path<String>,
) -> Result<axum::Json<json::File>, ApiError> {
    let control = app.control()?;
    let config = control.config(&id).await?;
    Ok(axum::Json(show_config_to(audience, &config, &control.state())))
}

/// A Compose file may write a stored variable into a config, so viewers get no content from a stack that has any.
fn show_config_to(audience: Option<Extension<Audience>>, config: &Config, state: &View) -> json::File {
    let labels = &config.spec.annotations.labels;
    let has_variables = |stack: &String| !state.stack(stack).is_ok_and(|stack| stack.variables.is_empty());
    let is_viewer = matches!(audience, Some(Extension(Audience::Viewers)));
    if !(is_viewer && labels.contains_key(FILE_LABEL) && labels.get(STACK_LABEL).is_some_and(has_variables)) {
        return show_config(config);
    }
    let mut config = config.clone();
    config.spec.data = Default::default();
    show_config(&config)
}

/// `POST /configs/create` (Engine API, Config, "Create a config").
async fn create_config(
    app: App,
    Json(body): Json<json::FileSpec>,
) -> Result<(StatusCode, axum::Json<CreatedId>), ApiError> {
    let control = app.control()?;
    let id = control.create_config(read_config(body)?).await?.to_string();
    Ok((StatusCode::CREATED, axum::Json(CreatedId { id })))
}

/// `POST /configs/{id}/update` (Engine API, Config, "Update a config").
async fn update_config(
    app: App,
    Path(id): Path<String>,
    Query(query): Query<UpdateQuery>,
    Json(body): Json<json::FileSpec>,
) -> Result<(), ApiError> {
    let at = object_version("config", query.version.as_deref())?;
    Ok(app.control()?.update_config(&id, at, read_config(body)?).await?)
}

/// `DELETE /configs/{id}` (Engine API, Config, "Delete a config").
async fn remove_config(app: App, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    let control = app.control()?;
    let config = control.config(&id).await;
    control.remove_config(&id).await?;
    if let Ok(config) = config {
        skep_stack::settings::end_with_last_revision(&*control, &config.spec.annotations.labels).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

fn read_secret(body: json::FileSpec) -> Result<SecretSpec, ApiError> {
    let (annotations, data) = read_common("SecretSpec", &body)?;
    Ok(SecretSpec {
        annotations,
        data: SecretData(data),
        driver: body.driver.map(read_driver),
        templating: body.templating.map(read_driver),
    })
}

fn read_config(body: json::FileSpec) -> Result<ConfigSpec, ApiError> {
    let (annotations, data) = read_common("ConfigSpec", &body)?;
    Ok(ConfigSpec { annotations, data, templating: body.templating.map(read_driver) })
}

fn read_common(context: &str, body: &json::FileSpec) -> Result<(Annotations, Bytes), ApiError> {
    validate::file_name(&body.name)?;
    let data = BASE64_STANDARD
        .decode(&body.data)
        .map_err(|e| ApiError::bad_request(format!("{context}.Data is not base64: {e}")))?;
    Ok((Annotations { name: body.name.clone(), labels: body.labels.clone() }, data.into()))
}

fn read_driver(driver: json_service::Driver) -> Driver {
    Driver { name: driver.name, options: driver.options }
}

fn show_driver(driver: &Driver) -> json_service::Driver {
    json_service::Driver { name: driver.name.clone(), options: driver.options.clone() }
}

fn show_secret(secret: &Secret) -> json::File {
    json::File {
        id: secret.id.to_string(),
        meta: secret.meta.into(),
        spec: json::FileSpec {
            name: secret.spec.annotations.name.clone(),
            labels: secret.spec.annotations.labels.clone(),
            driver: secret.spec.driver.as_ref().map(show_driver),
            templating: secret.spec.templating.as_ref().map(show_driver),
            ..Default::default()
        },
    }
}

fn show_config(config: &Config) -> json::File {
    json::File {
        id: config.id.to_string(),
        meta: config.meta.into(),
        spec: json::FileSpec {
            name: config.spec.annotations.name.clone(),
            labels: config.spec.annotations.labels.clone(),
            data: BASE64_STANDARD.encode(&config.spec.data),
            templating: config.spec.templating.as_ref().map(show_driver),
            ..Default::default()
        },
    }
}
