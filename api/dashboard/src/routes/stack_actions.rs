//! `POST /stacks/NAME/do`: what an admin does on the page of a stack. `/stacks/NAME/backups`: the choice for a restore.

use std::collections::HashMap;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Redirect, Response};
use http::{HeaderMap, StatusCode};
use skep_operations::Backend;
use skep_proto::command_line::quote;
use skep_proto::model::role::Role;
use skep_proto::model::stack::points::{Restore, Work};
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::previews::{environment_of, project_of};
use skep_stack::restore_plan::{self, RestoreChoice};
use skep_stack::{StackError, is_stack_name, previews, protection};

use super::html;
use super::page::form_page;
use crate::App;
use crate::session::Session;
use crate::view;
use crate::view::messages::{self, Note};

enum StackAction {
    Protect,
    BackUp,
    Restore(Restore),
    EndPreview(String),
}

pub async fn perform(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    Path(stack): Path<String>,
    body: Bytes,
) -> Response {
    if !session.may_deploy() {
        return not_allowed();
    }
    let action = match StackAction::read(&stack, &url::form_urlencoded::parse(&body).into_owned().collect()) {
        Ok(action) => action,
        Err(error) => return html(StatusCode::BAD_REQUEST, &messages::error("Not possible", error)).into_response(),
    };
    let is_allowed = match (&session.limit, &action) {
        (None, _) => true,
        (Some(limit), StackAction::EndPreview(preview)) => limit.has(preview),
        (Some(_), StackAction::Protect | StackAction::BackUp | StackAction::Restore(_)) => false,
    };
    if !is_allowed {
        return not_allowed();
    }
    let command = action.command(&stack);
    let result = action.perform(app.observer.backend().by(&session.name), &stack).await;
    tracing::info!(by = %session.name, command, is_done = result.is_ok(), "an action of the dashboard");
    let (remark, result) = match result {
        Ok(remark) => (remark, Ok(None)),
        Err(error) => (None, Err(error.to_string())),
    };
    app.keep_note(&session, Note { command, result, remark });
    Redirect::to(&format!("/stacks/{stack}")).into_response()
}

pub async fn backups(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    Path(stack): Path<String>,
    headers: HeaderMap,
) -> Response {
    if session.role < Role::Admin {
        return not_allowed();
    }
    let list = async { protection::list(app.observer.backend().control()?.protect()?.points(), &stack, "").await };
    let list = list.await.map_err(|error| error.to_string());
    form_page(&app, &session, &headers, "/services", "Restore", view::stack::protection::backups(&stack, &list)).await
}

fn not_allowed() -> Response {
    html(StatusCode::FORBIDDEN, &messages::error("Not allowed", "This needs the role admin.")).into_response()
}

impl StackAction {
    fn read(stack: &str, fields: &HashMap<String, String>) -> Result<Self, &'static str> {
        let field = |name: &str| fields.get(name).cloned().ok_or("The form lacks a field.");
        if !is_stack_name(stack) {
            return Err("This is not the name of a stack.");
        }
        Ok(match &*field("do")? {
            "protect" => Self::Protect,
            "backup" => Self::BackUp,
            "restore" if field("confirmation")?.trim() != stack => {
                return Err("Nothing was restored: type the name of the stack.");
            }
            "restore" => {
                Self::Restore(Restore { target: field("target")?, point: field("point")?, ..Restore::default() })
            }
            "end-preview" if field("preview")? == stack || project_of(&field("preview")?) == Some(stack) => {
                Self::EndPreview(field("preview")?)
            }
            _ => return Err("There is no such action."),
        })
    }

    /// The command that does the same.
    fn command(&self, stack: &str) -> String {
        match self {
            Self::Protect => format!("skep stack protect {stack} -d"),
            Self::BackUp => format!("skep stack backup {stack} -d"),
            Self::Restore(restore) => format!("skep stack restore {stack} --from {:.8} -d", quote(&restore.point)),
            Self::EndPreview(own) => {
                let project = project_of(own).unwrap_or(stack);
                format!("skep preview rm --stack {project} {}", quote(environment_of(own).unwrap_or(own)))
            }
        }
    }

    /// Returns a remark for an action whose result is not known yet.
    async fn perform(self, backend: Backend, stack: &str) -> Result<Option<String>, StackError> {
        let control = &*backend.control()?;
        let begun = match self {
            Self::Protect => {
                let policy = protection::policy(&*control.current_state().await?, Some(stack))?.unwrap_or_default();
                protection::set_policy(control.protect()?.points(), Some(stack), Policy { is_on: true, ..policy })
                    .await?;
                return Ok(None);
            }
            Self::EndPreview(own) => return previews::end(control, &own).await.map(|_| None),
            Self::BackUp => Work::Backup { target: String::new(), is_scheduled: false },
            Self::Restore(Restore { target, point, .. }) => {
                let choice = RestoreChoice { target, from: Some(point), ..RestoreChoice::default() };
                let plan = restore_plan::plan(&backend, stack, &choice).await?;
                Work::Restore(Restore { author: backend.author.as_deref().map(str::to_owned), ..plan.restore })
            }
        };
        protection::begin(control.protect()?.points(), stack, begun).await?;
        Ok(Some("Begun. Its result is under Protection.".to_owned()))
    }
}
