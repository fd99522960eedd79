//! `/login/SECRET`: turns a link into a session. `/logout` removes it from the browser.

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use http::header::SET_COOKIE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use super::{failed, html};
use crate::view::messages;
use crate::{App, Transport, session};

/// Chats and mail filters fetch a link before its reader does, so only a POST uses it up (RFC 9110 section 9.2.1). They
/// do not reach a link to 127.0.0.1.
pub async fn open(State(app): State<App>, Path(secret): Path<String>, method: Method, headers: HeaderMap) -> Response {
    if method != Method::POST && (method != Method::GET || app.transport != Transport::Loopback) {
        return html(StatusCode::OK, &messages::invitation()).into_response();
    }
    let backend = app.observer.backend();
    let control = match backend.control() {
        Ok(control) => control,
        Err(error) => return failed(&error),
    };
    // Before the link is used up.
    let key = match session::key(&*control).await {
        Ok(key) => key,
        Err(error) => return failed(&error),
    };
    let now = (backend.clock)();
    let Some(session) = app.shared.links.open(&secret, &key, now) else {
        return html(StatusCode::FORBIDDEN, &messages::sign_in(true)).into_response();
    };
    let seconds = session.expires.since(now).as_secs();
    let secure = if app.transport == Transport::Tls { "; Secure" } else { "" };
    let name = app.transport.cookie(&headers);
    let value = session.sign(&key);
    let cookie = format!("{name}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
    let role = if session.token.is_some() { "developer" } else { session.role.as_str() };
    let user = format!("{} ({role})", session.name);
    let page = messages::resume(Some((&session::proof(&value, &key), &user)));
    let mut response = html(StatusCode::OK, &page).into_response();
    let cookie = HeaderValue::from_str(&cookie).expect("the cookie has only letters, digits and signs of its own");
    response.headers_mut().insert(SET_COOKIE, cookie);
    response
}

pub async fn close(State(app): State<App>, headers: HeaderMap) -> Response {
    let secure = if app.transport == Transport::Tls { "; Secure" } else { "" };
    let cookie = format!("{}=; Path=/; Max-Age=0; HttpOnly; SameSite=Lax{secure}", app.transport.cookie(&headers));
    ([(SET_COOKIE, cookie)], html(StatusCode::OK, &messages::sign_in(false))).into_response()
}
