//! `POST /do`: one action, and back to the page that asked for it.

use std::collections::HashMap;
use std::time::Duration;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::{IntoResponse, Redirect, Response};
use http::header::REFERER;
use http::{HeaderMap, StatusCode};
use skep_observe::undo::undo;
use skep_proto::model::action::Action;
use skep_proto::model::role::Role;
use url::{Position, Url};

use super::{failed, html};
use crate::session::Session;
use crate::view::messages::{self, Note};
use crate::{App, form};

/// Messages that were not shown.
const MAX_NOTES: usize = 1000;

/// The role that an action needs.
pub fn needed(action: &Action) -> Role {
    match action {
        Action::Scale { .. }
        | Action::SetImage { .. }
        | Action::Restart { .. }
        | Action::Rollback { .. }
        | Action::SetAvailability { .. } => Role::Operator,
        Action::Remove { .. } => Role::Admin,
    }
}

pub async fn perform(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let fields: HashMap<String, String> = url::form_urlencoded::parse(&body).into_owned().collect();
    let action = match form::read(&fields) {
        Ok(action) => action,
        Err(error) => return html(StatusCode::BAD_REQUEST, &messages::error("Not possible", &error)).into_response(),
    };
    let needed = needed(&action);
    if session.role < needed {
        let text = format!("This needs the role {needed}, and you are {}.", session.role);
        return html(StatusCode::FORBIDDEN, &messages::error("Not allowed", &text)).into_response();
    }
    let before = match app.observer.snapshot(Duration::ZERO).await {
        Ok(before) => before,
        Err(error) => return failed(&error),
    };
    let backend = app.observer.backend();
    let command = action.command();
    let result = backend.by(&session.name).perform(&action).await;
    if result.is_ok() {
        tracing::info!(by = %session.name, command, "an action of the dashboard");
    }
    let result = result.map(|()| undo(&action, &before.overview)).map_err(|error| error.to_string());
    let is_removed = result.is_ok() && matches!(action, Action::Remove { .. });
    app.keep_note(&session, Note { command, result, remark: None });
    let target = if is_removed { "/services".to_owned() } else { back(&headers) };
    Redirect::to(&target).into_response()
}

/// The path of the page with the form. Only our own pages get here, but a redirect must not leave the site.
fn back(headers: &HeaderMap) -> String {
    let referer = headers.get(REFERER).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let Ok(page) = Url::parse(referer) else { return "/".to_owned() };
    let path = &page[Position::BeforePath..Position::AfterQuery];
    let is_own = matches!(page.scheme(), "http" | "https") && !path.starts_with("//");
    if is_own && !path.starts_with("/login/") && path != "/do" { path.to_owned() } else { "/".to_owned() }
}

impl App {
    /// Keeps the result of an action for the session's next page.
    pub(super) fn keep_note(&self, session: &Session, note: Note) {
        let mut notes = self.shared.notes.lock();
        if notes.len() >= MAX_NOTES {
            notes.clear();
        }
        notes.insert(key(session), note);
    }

    pub(super) fn take_note(&self, session: &Session) -> Option<Note> {
        self.shared.notes.lock().remove(&key(session))
    }
}

fn key(session: &Session) -> String {
    format!("{} {}", session.expires.0, session.name)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn the_way_back_stays_on_this_site() {
        let from = |referer: &'static str| {
            let headers = HeaderMap::from_iter([(REFERER, HeaderValue::from_static(referer))]);
            back(&headers)
        };
        assert_eq!(from("http://127.0.0.1:7443/services/web?x=1"), "/services/web?x=1");
        assert_eq!(from("http://a//evil.example"), "/");
        assert_eq!(from("view-source:http://other.example"), "/");
        assert_eq!((from("nonsense"), from("http://a")), ("/".to_owned(), "/".to_owned()));
    }
}
