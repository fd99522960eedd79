//! `POST /stacks/NAME/variables`: the plan of a changed variable, and then the change.

use std::collections::HashMap;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Redirect, Response};
use http::{HeaderMap, StatusCode};
use skep_proto::model::repository::Confidential;
use skep_stack::settings::SettingsChange;
use skep_stack::{Request, StackError, Stacks, VariablesOutcome, VariablesRequest, is_stack_name};

use super::apply::{Refused, apply_if_seen, fingerprint};
use super::html;
use super::page::form_page;
use crate::App;
use crate::session::Session;
use crate::view::apply::Outcome;
use crate::view::messages::{self, Note};
use crate::view::stack::variables::{self, Change};

/// The fields `name`, `value` or `unset`, and `seen`, as for `/apply`.
pub async fn change(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    Path(stack): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    if !session.may_deploy() {
        let text = "Changing a variable needs the role admin.";
        return html(StatusCode::FORBIDDEN, &messages::error("Not allowed", text)).into_response();
    }
    let fields: HashMap<String, String> = url::form_urlencoded::parse(&body).into_owned().collect();
    let change = match read(stack, &fields) {
        Ok(change) => change,
        Err(error) => return html(StatusCode::BAD_REQUEST, &messages::error("Not possible", error)).into_response(),
    };
    let stacks = match Stacks::new(app.observer.backend().by(&session.name)) {
        Ok(stacks) => stacks.within(session.limit.clone()),
        Err(error) => {
            return html(StatusCode::SERVICE_UNAVAILABLE, &messages::error("Not possible", &error.to_string()))
                .into_response();
        }
    };
    let seen = fields.get("seen");
    let outcome = match plan(&stacks, &change).await {
        Ok(outcome) if seen == Some(&outcome.fingerprint) => {
            let result = carry_out(&stacks, &change, &outcome).await.map_err(|error| error.0);
            let command = change.command();
            tracing::info!(by = %session.name, command, is_done = result.is_ok(), "an action of the dashboard");
            let remark = Some("Stored. The state of the last release is below.".to_owned());
            app.keep_note(&session, Note { command, result: result.map(|()| None), remark });
            return Redirect::to(&format!("/stacks/{}", change.stack)).into_response();
        }
        Ok(outcome) => Ok(Outcome { is_other: seen.is_some(), ..outcome }),
        Err(error) => Err(error.0),
    };
    form_page(&app, &session, &headers, "/services", "Change a variable", variables::planned(&change, &outcome)).await
}

fn read(stack: String, fields: &HashMap<String, String>) -> Result<Change, &'static str> {
    if !is_stack_name(&stack) {
        return Err("This is not the name of a stack.");
    }
    let name = fields.get("name").ok_or("The form lacks a field.")?.trim().to_owned();
    if fields.contains_key("unset") {
        return Ok(Change { stack, name, value: None });
    }
    let value = fields.get("value").filter(|value| !value.is_empty());
    let value = value.ok_or("Nothing was stored: give the variable a value.")?;
    Ok(Change { stack, name, value: Some(value.clone()) })
}

async fn plan(stacks: &Stacks, change: &Change) -> Result<Outcome, Refused> {
    let VariablesRequest { set, unset, .. } = request(change);
    let amendment =
        stacks.plan_variables(&change.stack, SettingsChange { set, unset, ..SettingsChange::default() }).await?;
    let input = fingerprint(&[&change.name, change.value.as_deref().unwrap_or_default()]);
    let mut outcome = match amendment.request {
        Some(request) => apply_if_seen(stacks, request, &input, None).await??,
        None => Outcome { plan: "No service changes.".into(), fingerprint: input, ..Outcome::default() },
    };
    outcome.warnings.extend(amendment.warnings);
    if amendment.unused.contains(&change.name) {
        outcome.warnings.push(format!("no service uses {}", change.name));
    }
    if change.value.is_some() && stacks.values(&change.stack).await?.variables.contains_key(&change.name) {
        outcome.warnings.push(format!("this replaces the stored value of {}", change.name));
    }
    Ok(outcome)
}

/// The user has accepted the losses of `seen`, and no others.
async fn carry_out(stacks: &Stacks, change: &Change, seen: &Outcome) -> Result<(), Refused> {
    let unreleased = |why: String| Refused(format!("the change is stored, but {why}"));
    let (request, mut answer) = match stacks.change_variables(&change.stack, request(change)).await?.outcome {
        VariablesOutcome::Stored | VariablesOutcome::AwaitsFirstApply => return Ok(()),
        VariablesOutcome::Failed(why) => return Err(unreleased(why)),
        VariablesOutcome::Applied { request, answer } => (*request, *answer),
    };
    if answer.accepted.is_none() && !seen.losses.is_empty() {
        let applied = stacks.apply(Request { accepted_losses: seen.losses.clone(), ..request }).await;
        answer = applied.map_err(|error: StackError| unreleased(error.to_string()))?;
    }
    if answer.refusals.is_empty() { Ok(()) } else { Err(unreleased(Refused::from(answer.refusals).0)) }
}

fn request(change: &Change) -> VariablesRequest {
    let mut request = VariablesRequest::default();
    if let Some(value) = &change.value {
        request.set.insert(change.name.clone(), Confidential(value.clone()));
    } else {
        request.unset.insert(change.name.clone());
    }
    request
}
