//! The routes for a token that is limited to stacks. [`StackLimit`] checks what it applies.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde_json::{Value, json};
use skep_control::ControlPlane;
use skep_core::view::View;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::stack::previews;
use skep_proto::model::stack::rights::{Right, RightKind};
use skep_proto::percent;
use skep_stack::StackLimit;
use tower::ServiceExt;
use url::form_urlencoded;

use super::{commands, developer};
use crate::api_version::split_version;
use crate::error::ApiError;
use crate::extract::Filters;

/// Parameters of a build that may have any value. The others must be unset, or are checked.
const BUILD_OPTIONS: [&str; 13] = [
    "contexts",
    "dockerfile",
    "target",
    "platform",
    "q",
    "nocache",
    "pull",
    "labels",
    "rm",
    "forcerm",
    "shmsize",
    "memory",
    "memswap",
];

fn forbidden(what: &str) -> ApiError {
    ApiError::forbidden(format!("this token is limited to stacks, and cannot use {what}"))
}

fn foreign_stack(stack: &str, limit: &StackLimit) -> ApiError {
    forbidden(&format!("the stack {stack}: take {} (--stack)", limit.stacks.join(" or ")))
}

/// An empty list would say that the stack does not exist.
fn check_filtered_stacks(query: &str, limit: &StackLimit) -> Result<(), ApiError> {
    for (_, text) in form_urlencoded::parse(query.as_bytes()).filter(|(key, _)| key == "filters") {
        for label in Filters::parse(&text)?.get("label") {
            if let Some((STACK_LABEL, stack)) = label.split_once('=')
                && !limit.has_preview(stack)
            {
                return Err(foreign_stack(stack, limit));
            }
        }
    }
    Ok(())
}

pub async fn answer(
    api: Router,
    control: &dyn ControlPlane,
    token: &str,
    limit: StackLimit,
    mut request: Request,
) -> Result<Response, ApiError> {
    let uri = request.uri().clone();
    let method = request.method().clone();
    let route = split_version(uri.path()).map_or(uri.path(), |(_, rest)| rest);
    let version = &uri.path()[..uri.path().len() - route.len()];
    let mut path = route.to_owned();
    let mut query = uri.query().unwrap_or_default().to_owned();
    let parts: Vec<&str> = route.split('/').skip(1).collect();
    // The key of the service's or network's id in the items of a list.
    let mut listed = None;
    let is_of_developer = limit.is_developer() && developer::admits(method.as_str(), &parts, &limit, &control.state())?;
    match (method.as_str(), parts.as_slice()) {
        ("POST", ["containers", _, "exec"]) if is_of_developer => request = developer::unprivileged(request).await?,
        _ if is_of_developer => {}
        ("GET" | "HEAD", ["_ping" | "version"]) | ("POST", ["skep", "stacks", "apply"]) => {}
        // Their handlers select only within the limit.
        ("GET", ["skep", "logs" | "failures" | "load"]) => {}
        (_, ["skep", "stacks", stack, "preview"]) if limit.has_preview(stack) => {}
        (_, ["skep", "stacks", stack, _, ..]) if limit.has(stack) => {}
        (_, ["skep", "stacks", stack, _, ..]) if limit.has_preview(stack) => {
            return Err(forbidden(&format!(
                "the stack {stack}, which is no preview: `skep apply -e pr-NAME` makes one"
            )));
        }
        ("GET", ["skep", "previews", project]) if limit.has(&previews::stack_name(project, "*")) => {}
        (_, ["skep", "stacks", stack, _, ..]) => return Err(foreign_stack(stack, &limit)),
        // Clients ask for the names of the nodes of tasks.
        ("GET", ["nodes"]) => return Ok(Json([(); 0]).into_response()),
        // `docker inspect` asks whether there is a swarm, and tries each kind of object until it finds the name.
        ("GET", ["info"]) => {
            return Ok(Json(json!({"Swarm": {"LocalNodeState": "active", "ControlAvailable": true}})).into_response());
        }
        (
            "GET",
            [kind @ ("containers" | "images" | "plugins"), name, "json"] | [kind @ ("networks" | "volumes"), name],
        ) => {
            return Err(ApiError::not_found(format!("no such {}: {name}", kind.trim_end_matches('s'))));
        }
        ("GET", ["networks"]) => listed = Some("Id"),
        ("GET", ["services"]) => {
            check_filtered_stacks(&query, &limit)?;
            listed = Some("ID");
        }
        ("GET", ["tasks"]) => listed = Some("ServiceID"),
        ("GET", [kind @ ("services" | "tasks"), name, rest @ ..]) if matches!(rest, [] | ["logs"]) => {
            let found = match *kind {
                "services" => control
                    .service(name)
                    .await
                    .ok()
                    .map(|found| (found.service.id.to_string(), found.service.spec.annotations.labels.to_labels())),
                _ => control
                    .task(name)
                    .await
                    .ok()
                    .map(|found| (found.task.id.to_string(), found.task.service_labels.clone())),
            };
            let own = found.filter(|(_, labels)| limit.covers(labels));
            let (id, _) =
                own.ok_or_else(|| ApiError::not_found(format!("{} {name} not found", kind.trim_end_matches('s'))))?;
            // The name may mean another one a moment later.
            path = [&["", kind, id.as_str()], rest].concat().join("/");
        }
        ("GET", ["distribution", image @ .., "json"])
            if percent::decode(&image.join("/")).is_some_and(|name| limit.owns_image(&name, &control.state())) => {}
        ("POST", ["build"]) => query = build_query(&query, token, &limit, &*control.current_state().await?)?,
        _ => return Err(forbidden(&commands::describe(&parts))),
    }
    *request.uri_mut() = format!("{version}{path}?{query}").parse().map_err(|_| forbidden("this address"))?;
    request.extensions_mut().insert(limit.clone());
    let response = api.oneshot(request).await.into_response();
    if !response.status().is_success() {
        return Ok(response);
    }
    let Some(key) = listed else { return Ok(response) };
    let services = control.state().services().into_iter().filter(|one| limit.covers(&one.spec.annotations.labels));
    let networks = control.state().networks().into_iter().filter(|one| limit.covers(&one.spec.annotations.labels));
    let own = services.map(|service| service.id.to_string()).chain(networks.map(|network| network.id.to_string()));
    let own: BTreeSet<_> = own.into_iter().collect();
    let (mut head, body) = response.into_parts();
    let body =
        axum::body::to_bytes(body, usize::MAX).await.map_err(|error| ApiError::bad_gateway(error.to_string()))?;
    let mut items: Vec<Value> =
        serde_json::from_slice(&body).map_err(|error| ApiError::bad_gateway(error.to_string()))?;
    items.retain(|item| item[key].as_str().is_some_and(|id| own.contains(id)));
    head.headers.remove(http::header::CONTENT_LENGTH);
    Ok((head, Json(items)).into_response())
}

/// The query of a build that can change no other stack's images, or the steps that are cached for them.
fn build_query(query: &str, token: &str, limit: &StackLimit, state: &View) -> Result<String, ApiError> {
    let mut kept = form_urlencoded::Serializer::new(String::new());
    let mut arguments: BTreeMap<String, Option<String>> = BTreeMap::new();
    for (key, value) in form_urlencoded::parse(query.as_bytes()) {
        match (&*key, &*value) {
            (key, _) if BUILD_OPTIONS.contains(&key) => {}
            (_, "" | "0" | "null" | "[]" | "{}" | "default") => continue,
            ("networkmode", "none") | ("version", _) => {}
            ("networkmode", name) if limit.allows(&Right::new(RightKind::Network, name)) => {}
            ("remote" | "extrahosts", _) if limit.allows(&Right::downloads()) => {}
            ("t", name) if limit.owns_image(name, state) => {}
            ("t", name) => {
                let prefixes = limit.stacks.join("- or ");
                let advice = format!("begin it with {prefixes}-, and take one that no other stack has");
                return Err(forbidden(&format!("the image name {name}: {advice}")));
            }
            ("buildargs", text) => {
                arguments = serde_json::from_str(text).map_err(|error| ApiError::bad_request(error.to_string()))?;
                continue;
            }
            ("session", _) => return Err(forbidden("BuildKit's sessions: set DOCKER_BUILDKIT=0")),
            (key, _) => return Err(forbidden(&format!("the option {key} of a build"))),
        }
        kept.append_pair(&key, &value);
    }
    // They change what a step makes, but not its key in the cache.
    if let Some(name) = arguments.keys().find(|name| name.to_lowercase().ends_with("_proxy")) {
        return Err(forbidden(&format!("the build argument {name}")));
    }
    arguments.insert("BUILDKIT_CACHE_MOUNT_NS".to_owned(), Some(format!("token:{token}")));
    Ok(kept.append_pair("buildargs", &json!(arguments).to_string()).finish())
}
