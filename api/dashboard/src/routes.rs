//! The addresses of the dashboard.

mod actions;
mod api;
mod apply;
mod assets;
mod live;
mod login;
mod logs;
mod page;
pub mod stack;
mod stack_actions;
pub mod storage;
pub mod terminal;
mod variables;

use axum::Router;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http::StatusCode;
use maud::Html;

use crate::App;
use crate::view::messages;

pub use api::api;
use skep_proto::ControlError;

pub(crate) fn pages() -> Router<App> {
    Router::new()
        .route("/live", get(live::follow))
        .route("/logs/{service}", get(logs::follow))
        .route("/apply", get(apply::show).post(apply::run))
        .route("/do", post(actions::perform))
        .route("/login/{secret}", get(login::open).post(login::open))
        .route("/logout", post(login::close))
        .route("/terminal/{container}", get(terminal::show))
        .route("/terminal/{container}/open", post(terminal::open))
        .route("/terminal/{container}/in", post(terminal::send))
        .route("/session.js", get(assets::session))
        .route("/term.js", get(assets::terminal))
        .route("/stacks/{name}", get(stack::show))
        .route("/stacks/{name}/rollback/{number}", get(stack::rollback).post(stack::rollback))
        .route("/stacks/{name}/variables", post(variables::change))
        .route("/stacks/{name}/do", post(stack_actions::perform))
        .route("/stacks/{name}/backups", get(stack_actions::backups))
        .route("/storage", get(storage::show))
        .route("/doctor", get(page::doctor))
        .route("/metrics", get(api::metrics_of_app))
        .route("/app.css", get(assets::style))
        .route("/app.js", get(assets::script))
        .route("/mark.svg", get(assets::mark))
        .route("/mark-bad.svg", get(assets::mark_with_problems))
        .fallback(page::show)
}

pub(crate) fn html(status: StatusCode, page: &Html) -> impl IntoResponse {
    (status, axum::response::Html(page.clone().into_string()))
}

/// A page for an error of the cluster.
pub(crate) fn failed(error: &ControlError) -> Response {
    let status = match error {
        ControlError::NotFound { .. } => StatusCode::NOT_FOUND,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    html(status, &messages::error("The cluster does not answer", &error.to_string())).into_response()
}
