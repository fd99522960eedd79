//! `/services` (Engine API, Service).

use axum::Router;
use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http::header::USER_AGENT;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use skep_control::{ControlPlane, ObjectFilter};
use skep_core::admission::services::ServiceUpdate;
use skep_core::stacks::Resolve;
use skep_docker_json::spec::service;
use skep_docker_json::types::service as json;
use skep_proto::ControlError;
use skep_proto::model::ContainerSpec;
use skep_proto::model::autoscale;
use skep_proto::model::credentials::Credentials;
use skep_proto::model::service::ServiceSpec;
use skep_proto::model::validate;
use skep_proto::reference::split_registry;
use skep_proto::settings::{mistakes, normalise_service};

use crate::error::ApiError;
use crate::extract::{Filters, Flag, Json, Query, object_version, registry_auth};
use crate::names;
use crate::state::App;

/// The `Host` header of skep's own client.
const OWN_CLIENT: &str = "skep";

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/services", get(list))
        .route("/services/create", post(create))
        .route("/services/{id}", get(inspect).delete(remove))
        .route("/services/{id}/update", post(update))
        .route("/services/{id}/logs", get(super::logs::service))
}

#[derive(Deserialize)]
struct ListQuery {
    #[serde(default)]
    filters: Filters,
    #[serde(default)]
    status: Flag,
}

/// `GET /services` (Engine API, Service, "List services").
async fn list(app: App, Query(query): Query<ListQuery>) -> Result<Response, ApiError> {
    let control = app.control()?;
    let filters = query.filters;
    filters.only(&["id", "label", "mode", "name", "runtime"])?;
    if !filters.any("runtime", |runtime| runtime == "container") {
        return Ok(axum::Json([(); 0]).into_response());
    }
    let filter = ObjectFilter {
        ids: filters.get("id"),
        names: filters.get("name"),
        labels: filters.get("label"),
        modes: filters.get("mode"),
    };
    let services = control.services(&filter).await?;
    Ok(crate::list::answer(services, move |s| service::show_service(s, query.status.0)).await)
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct InspectQuery {
    #[serde(default)]
    insert_defaults: Flag,
}

/// `GET /services/{id}` (Engine API, Service, "Inspect a service").
async fn inspect(
    app: App,
    Path(id): Path<String>,
    Query(query): Query<InspectQuery>,
) -> Result<axum::Json<json::Service>, ApiError> {
    let status = app.control()?.service(&id).await?;
    let mut shown = service::show_service(&status, false);
    if query.insert_defaults.0 {
        service::insert_defaults(&mut shown.spec);
    }
    Ok(axum::Json(shown))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CreateQuery {
    #[serde(default)]
    resolve_image: String,
}

/// `POST /services/create` (Engine API, Service, "Create a service").
async fn create(
    app: App,
    Query(query): Query<CreateQuery>,
    headers: HeaderMap,
    Json(mut body): Json<json::ServiceSpec>,
) -> Result<(StatusCode, axum::Json<json::ServiceCreated>), ApiError> {
    let control = app.control()?;
    if body.name.is_empty() {
        // dockerd also generates missing names. A service's name is a DNS label, which has no underscore.
        body.name = names::generate((app.host.new_id)(), 0).replace('_', "-");
    }
    let resolve = resolution(&query.resolve_image, &headers)?;
    let mut spec = read(&*control, body, &headers).await?;
    let mut warnings = pin_images(&app, &mut spec, None, resolve, &headers).await;
    warnings.extend(skep_control::gateway::terms(&spec, &control.state()));
    warnings.extend(about_settings(&spec));
    warnings.extend(skep_stack::empty_starts(&spec, None, &*control).await);
    let id = control.create_service(spec.clone()).await?.to_string();
    warnings.extend(review(&*control, None, &spec));
    Ok((StatusCode::CREATED, axum::Json(json::ServiceCreated { id, warnings })))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct UpdateQuery {
    version: Option<String>,
    #[serde(default)]
    rollback: String,
    #[serde(default)]
    registry_auth_from: String,
    #[serde(default)]
    resolve_image: String,
}

/// `POST /services/{id}/update` (Engine API, Service, "Update a service").
async fn update(
    app: App,
    Path(id): Path<String>,
    Query(query): Query<UpdateQuery>,
    headers: HeaderMap,
    Json(body): Json<json::ServiceSpec>,
) -> Result<axum::Json<json::ServiceUpdated>, ApiError> {
    let control = app.control()?;
    let at = object_version("service", query.version.as_deref())?;
    let rollback = match query.rollback.as_str() {
        "" | "none" => false,
        "previous" => true,
        other => return Err(ApiError::bad_request(format!("unrecognized rollback option {other}"))),
    };
    let auth_from_previous = match query.registry_auth_from.as_str() {
        "" | "spec" => false,
        "previous-spec" => true,
        _ => return Err(ApiError::bad_request("unsupported registryAuthFrom value")),
    };
    let resolve = if rollback { Resolve::Never } else { resolution(&query.resolve_image, &headers)? };
    let privileges = body.task_template.container_spec.as_ref().and_then(|container| container.privileges.as_ref());
    let knows_privileges =
        is_own_client(&headers) || privileges.is_some_and(|own| own.privileged.is_some() || own.devices.is_some());
    let mut spec = read(&*control, body, &headers).await?;
    let mut warnings = pin_images(&app, &mut spec, Some(&id), resolve, &headers).await;
    let has_client_resolved = resolve == Resolve::Never && !rollback && query.resolve_image.is_empty();
    if has_client_resolved {
        warnings.extend(app.backend.keep_pins_without_registry(&mut spec, &id).await);
    }
    warnings.extend(skep_control::gateway::terms(&spec, &control.state()));
    if !rollback {
        warnings.extend(about_settings(&spec));
    }
    if !rollback && autoscale::has_any(&spec.annotations.labels) {
        let present = control.service(&id).await?.service;
        let is_scaling = present.spec.mode != spec.mode && present.meta.version == at && present.spec.task == spec.task;
        if is_scaling {
            warnings.push(
                "the service is autoscaled and keeps its tasks: change its labels skep.autoscale.min and .max instead"
                    .into(),
            );
        }
    }
    let before = control.state().service_named(&spec.annotations.name);
    if let Some(before) = &before {
        warnings.extend(skep_stack::empty_starts(&spec, Some(&before.spec), &*control).await);
        if spec.task.force_update > before.spec.task.force_update {
            warnings.extend(app.backend.outdated_pins(&spec).await);
        }
    }
    control.update_service(&id, ServiceUpdate { at, spec, rollback, auth_from_previous, knows_privileges }).await?;
    // The stored spec also has what the client does not know.
    if let Some(before) = before
        && let Some(after) = control.state().service(before.id)
    {
        warnings.extend(review(&*control, Some(&before.spec), &after.spec));
    }
    Ok(axum::Json(json::ServiceUpdated { warnings: (!warnings.is_empty()).then_some(warnings) }))
}

/// `DELETE /services/{id}` (Engine API, Service, "Delete a service"). Answers 200.
async fn remove(app: App, Path(id): Path<String>) -> Result<(), ApiError> {
    Ok(app.control()?.remove_service(&id).await?)
}

/// A fault is only a warning here: `docker stack deploy` creates services in any order.
fn review(control: &dyn ControlPlane, before: Option<&ServiceSpec>, after: &ServiceSpec) -> Vec<String> {
    let review = control.state().review(before, Some(after));
    [review.faults, review.warnings].concat()
}

fn is_own_client(headers: &HeaderMap) -> bool {
    headers.get(http::header::HOST).is_some_and(|host| host == OWN_CLIENT)
}

fn about_settings(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    mistakes::of_service(spec).take(mistakes::MAX_REPORTED).map(|mistake| mistake.to_string())
}

/// Pins the images of a spec. Only for skep's own client does the spec also get their platforms: other programs compare
/// the spec that they read with the one that they sent, and dockerd adds none.
async fn pin_images(
    app: &App,
    spec: &mut ServiceSpec,
    service: Option<&str>,
    resolve: Resolve,
    headers: &HeaderMap,
) -> Vec<String> {
    let sent = spec.task.placement.platforms.clone();
    let warnings = app.backend.pin_images(spec, service, resolve).await;
    if !is_own_client(headers) {
        spec.task.placement.platforms = sent;
    }
    warnings
}

/// Which images to resolve: what the query `resolveImage` of skep's client says. Docker's client resolves images before its
/// request, and sends a tag alone if its user wants that (`--no-resolve-image`).
fn resolution(given: &str, headers: &HeaderMap) -> Result<Resolve, ApiError> {
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    match given {
        "" if agent.starts_with("Docker-Client/") => Ok(Resolve::Never),
        "" => Ok(Resolve::Changed),
        "always" => Ok(Resolve::Always),
        "never" => Ok(Resolve::Never),
        other => Err(ApiError::bad_request(format!("resolveImage is always or never, not {other:?}"))),
    }
}

/// Sets the registry credentials of each container. Docker sends those of its only container in `X-Registry-Auth`. For
/// several containers, skep's client sends credentials per registry in `X-Registry-Config`. Each registry receives only
/// its own.
fn set_registry_auth(containers: &mut [ContainerSpec], headers: &HeaderMap) {
    let by_image = headers.get("x-registry-config").and_then(|value| Credentials::from_header(value.to_str().ok()?));
    let given = registry_auth(headers);
    let first = containers.first().map(|first| split_registry(&first.image).0.to_owned());
    for container in containers {
        let is_of_first = Some(split_registry(&container.image).0) == first.as_deref();
        container.registry_auth = match &by_image {
            Some(by_image) => by_image.for_image(&container.image),
            None if is_of_first => given.clone(),
            None => None,
        };
    }
}

/// Parses a spec, adds registry credentials, and replaces network names by ids: stacks send names.
async fn read(
    control: &dyn ControlPlane,
    body: json::ServiceSpec,
    headers: &HeaderMap,
) -> Result<ServiceSpec, ApiError> {
    let mut spec = service::read(body)?;
    normalise_service(&mut spec);
    set_registry_auth(&mut spec.task.containers, headers);
    for network in &mut spec.task.networks {
        match control.network(&network.target).await {
            Ok(found) => network.target = found.id.to_string(),
            // Predefined networks are not in the cluster's store.
            Err(ControlError::NotFound { .. }) if super::networks::PREDEFINED.contains(&network.target.as_str()) => {}
            Err(error) => return Err(error.into()),
        }
    }
    validate::service(&spec)?;
    Ok(spec)
}
