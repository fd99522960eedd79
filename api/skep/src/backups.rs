//! Backups, which Docker does not have: their targets, and those of volumes and of the managers' state.

use axum::Router;
use axum::extract::Path;
use axum::routing::{delete, get, post};
use http::StatusCode;
use serde::Deserialize;
use skep_docker::error::ApiError;
use skep_docker::extract::{Flag, Json, Query};
use skep_proto::ControlError;
use skep_proto::model::backup::{
    BackupList, BackupRequest, BackupTarget, NewTarget, SavedBackup, StateBackupRequest, TargetPassword, TargetSummary,
};

use crate::state::App;

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/backup-targets", get(targets).post(add_target))
        .route("/skep/backup-targets/{name}", delete(remove_target))
        .route("/skep/backup-targets/{name}/password", get(password))
        .route("/skep/cluster/backup", get(backup))
        .route("/skep/cluster/backups", get(of_state).post(back_up_state))
        .route("/skep/cluster/backups/resume", post(resume))
        .route("/skep/cluster/backups/{id}", delete(remove_of_state))
        .route("/skep/volumes/{name}/backups/{id}", delete(remove_of_volume))
        .route("/skep/volumes/{name}/backups", get(of_volume).post(back_up_volume))
}

#[derive(Deserialize)]
struct TargetQuery {
    #[serde(default)]
    target: String,
}

#[derive(Deserialize)]
struct RemoveQuery {
    #[serde(default)]
    force: Flag,
}

/// `GET /skep/backup-targets`: the places for backups, without their keys (`skep backup-target ls`).
async fn targets(app: App) -> Result<axum::Json<Vec<TargetSummary>>, ApiError> {
    Ok(axum::Json(app.control()?.cluster().await?.backup_targets.iter().map(BackupTarget::summary).collect()))
}

/// `POST /skep/backup-targets`: adds a target or changes its keys, and returns its recovery password.
async fn add_target(app: App, Json(new): Json<NewTarget>) -> Result<axum::Json<TargetPassword>, ApiError> {
    Ok(axum::Json(TargetPassword { password: app.control()?.protect()?.add_target(new).await? }))
}

/// `DELETE /skep/backup-targets/{name}`: makes the cluster forget a target. Its backups stay.
async fn remove_target(
    app: App,
    Path(name): Path<String>,
    Query(query): Query<RemoveQuery>,
) -> Result<StatusCode, ApiError> {
    app.control()?.protect()?.remove_target(&name, query.force.0).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /skep/backup-targets/{name}/password`: the recovery password of a target.
async fn password(app: App, Path(name): Path<String>) -> Result<axum::Json<TargetPassword>, ApiError> {
    let cluster = app.control()?.cluster().await?;
    let target = cluster.backup_targets.iter().find(|target| target.name == name);
    let target = target.ok_or(ControlError::NotFound { kind: "backup target", reference: name })?;
    Ok(axum::Json(TargetPassword { password: target.password.clone() }))
}

/// `GET /skep/cluster/backup`: the cluster's whole state with all keys (`skep cluster backup`).
async fn backup(app: App) -> Result<Vec<u8>, ApiError> {
    Ok(app.control()?.backup().await?)
}

/// `GET /skep/cluster/backups`: the backups of the managers' state in a target.
async fn of_state(app: App, Query(query): Query<TargetQuery>) -> Result<axum::Json<BackupList>, ApiError> {
    Ok(axum::Json(app.control()?.protect()?.backups(None, &query.target).await?))
}

/// `POST /skep/cluster/backups`: saves the managers' state to a target, and sets a schedule for that.
async fn back_up_state(app: App, Json(request): Json<StateBackupRequest>) -> Result<axum::Json<SavedBackup>, ApiError> {
    Ok(axum::Json(app.control()?.protect()?.back_up_state(request).await?))
}

/// `GET /skep/volumes/{name}/backups`: the backups of a volume in a target (`skep volume backup ls`).
async fn of_volume(
    app: App,
    Path(name): Path<String>,
    Query(query): Query<TargetQuery>,
) -> Result<axum::Json<BackupList>, ApiError> {
    Ok(axum::Json(app.control()?.protect()?.backups(Some(&name), &query.target).await?))
}

/// `POST /skep/volumes/{name}/backups`: begins or cancels a backup or a verification (`skep volume backup`).
async fn back_up_volume(
    app: App,
    Path(name): Path<String>,
    Json(request): Json<BackupRequest>,
) -> Result<StatusCode, ApiError> {
    app.control()?.protect()?.back_up_volume(&name, request).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/cluster/backups/resume`: lets a restored cluster write to its targets (`skep backup-target resume`).
async fn resume(app: App) -> Result<StatusCode, ApiError> {
    app.control()?.protect()?.resume_backups().await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `DELETE /skep/cluster/backups/{id}`: removes a backup of the managers' state (`skep cluster backups --rm`).
async fn remove_of_state(
    app: App,
    Path(id): Path<String>,
    Query(query): Query<TargetQuery>,
) -> Result<StatusCode, ApiError> {
    app.control()?.protect()?.remove_backup(None, &query.target, &id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `DELETE /skep/volumes/{name}/backups/{id}`: removes a backup of a volume (`skep volume backup rm`).
async fn remove_of_volume(
    app: App,
    Path((name, id)): Path<(String, String)>,
    Query(query): Query<TargetQuery>,
) -> Result<StatusCode, ApiError> {
    app.control()?.protect()?.remove_backup(Some(&name), &query.target, &id).await?;
    Ok(StatusCode::NO_CONTENT)
}
