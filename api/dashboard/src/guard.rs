//! What every request passes: its host and origin, its session, and the headers of the answer. Streams end with the
//! session.

use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, COOKIE, HOST, HeaderName, ORIGIN, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use skep_operations::access::{self, Credential};
use skep_proto::ControlError;
use skep_proto::origin::is_same_host;
use skep_stack::StackLimit;

use crate::routes::{failed, html};
use crate::session::{self, Session};
use crate::view::messages;
use crate::{App, Transport, developer};

/// Nothing but our own files; scripts make HTML in one place (`ui/app.js`).
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types skep";
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Paths that need no session.
fn is_public(path: &str) -> bool {
    path.starts_with("/login/")
        || path == "/logout"
        || ["/app.css", "/app.js", "/session.js", "/term.js", "/mark.svg", "/mark-bad.svg"].contains(&path)
}

pub async fn check(State(app): State<App>, mut request: Request, next: Next) -> Response {
    let proof = take_proof(request.uri_mut());
    let headers = request.headers();
    let response = if app.transport == Transport::Loopback && !is_loopback(headers) {
        // A foreign name that leads to 127.0.0.1 must not read pages for the site that owns it.
        let text = "Open the dashboard as 127.0.0.1 or localhost.";
        html(StatusCode::FORBIDDEN, &messages::error("Unknown host", text)).into_response()
    } else if request.method() != Method::GET && request.method() != Method::HEAD && !is_same_origin(headers) {
        let text = "The request comes from another site.";
        html(StatusCode::FORBIDDEN, &messages::error("Refused", text)).into_response()
    } else if is_public(request.uri().path()) {
        next.run(request).await
    } else if let Err(error) = confirm(&app).await {
        failed(&error)
    } else {
        match find_session(&app, headers, proof.as_deref()).await {
            Some((session, _)) if is_beyond_limit(&app, &session, request.uri().path()) => {
                let text =
                    "A developer has only the pages of their own stacks, and no terminal in a privileged service.";
                html(StatusCode::FORBIDDEN, &messages::error("Not allowed", text)).into_response()
            }
            Some((session, credential)) => {
                request.extensions_mut().insert(session);
                let credential =
                    if app.transport == Transport::Loopback { credential.without_leader() } else { credential };
                let request = request.map(|body| match body.is_end_stream() {
                    true => body,
                    false => Body::from_stream(credential.clone().limit(body.into_data_stream())),
                });
                next.run(request).await.map(|body| match body.size_hint().exact() {
                    Some(_) => body,
                    None => Body::from_stream(credential.limit(body.into_data_stream())),
                })
            }
            None if proof.is_none() && request.method() == Method::GET && cookie(&app, headers).is_some() => {
                html(StatusCode::UNAUTHORIZED, &messages::resume(None)).into_response()
            }
            None => html(StatusCode::UNAUTHORIZED, &messages::sign_in(false)).into_response(),
        }
    };
    with_headers(response)
}

fn is_beyond_limit(app: &App, session: &Session, path: &str) -> bool {
    let Some(limit) = &session.limit else { return false };
    !app.observer.backend().control().is_ok_and(|control| developer::admits(limit, path, &control.state()))
}

/// The node's own socket, through which `skep dashboard` comes, needs no leader.
async fn confirm(app: &App) -> Result<(), ControlError> {
    match app.transport {
        Transport::Loopback => Ok(()),
        Transport::Tls => access::confirmed_state(&*app.observer.backend().control()?).await.map(drop),
    }
}

fn with_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // Not `no-referrer`: with it browsers send the origin `null`.
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn is_loopback(headers: &HeaderMap) -> bool {
    let host = text(headers, &HOST).unwrap_or_default();
    let name = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|b| b.is_ascii_digit()));
    ["127.0.0.1", "localhost", "[::1]"].contains(&name.map_or(host, |(name, _)| name))
}

/// Browsers say where a request comes from. Programs with a token send neither header.
fn is_same_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = text(headers, &FETCH_SITE) {
        return site == "same-origin";
    }
    match (text(headers, &ORIGIN), text(headers, &HOST)) {
        (Some(origin), Some(host)) => is_same_host(origin, host),
        (Some(_), None) => false,
        (None, _) => headers.contains_key(AUTHORIZATION),
    }
}

/// Removes the parameter `_`, so that no page or redirect repeats it.
fn take_proof(uri: &mut Uri) -> Option<String> {
    let (own, others): (Vec<&str>, Vec<&str>) = uri.query()?.split('&').partition(|pair| pair.starts_with("_="));
    let proof = own.last()?["_=".len()..].to_owned();
    let target = if others.is_empty() { uri.path().to_owned() } else { format!("{}?{}", uri.path(), others.join("&")) };
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(target.parse().ok()?);
    *uri = Uri::from_parts(parts).ok()?;
    Some(proof)
}

fn cookie<'a>(app: &App, headers: &'a HeaderMap) -> Option<&'a str> {
    let name = app.transport.cookie(headers);
    let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok()).flat_map(|v| v.split(';'));
    Some(cookies.filter_map(|one| one.trim().split_once('=')).find(|(key, _)| *key == name)?.1)
}

/// The session of a cookie with its proof, or the role of a token.
async fn find_session(app: &App, headers: &HeaderMap, proof: Option<&str>) -> Option<(Session, Credential)> {
    let backend = app.observer.backend();
    let control = backend.control().ok()?;
    let now = (backend.clock)();
    if let Some(token) = text(headers, &AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer ")) {
        let state = control.state();
        let token = access::find_token(&state, token, now)?;
        let credential = Credential::new(backend, &state, &[&token.path()], token.expires);
        let expires = token.expires.unwrap_or(skep_proto::model::Timestamp(u64::MAX));
        return Some((Session { name: token.name, role: token.role, expires, token: None, limit: None }, credential));
    }
    let (cookie, proof) = cookie(app, headers).zip(proof)?;
    // Another manager may have just made the key.
    session::key(&*control).await.ok()?;
    let state = control.state();
    let key = session::read_key(&state).filter(|key| session::is_proof(proof, cookie, key))?;
    let mut session = Session::verify(cookie, &key, now)?;
    let mut paths = vec![session::key_path()];
    if let Some(id) = session.token {
        let token = access::tokens(&state).into_iter().find(|token| token.name == session.name)?;
        state.document(&token.path()).filter(|document| document.id == id)?;
        session.limit = Some(StackLimit::of(&token, &state));
        paths.push(token.path());
    }
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    let credential = Credential::new(backend, &state, &paths, Some(session.expires));
    Some((session, credential))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(HeaderName, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn only_names_of_this_host_are_served_without_tls() {
        for (host, is_fine) in [
            ("127.0.0.1:7443", true),
            ("localhost", true),
            ("[::1]:80", true),
            ("[::1]", true),
            ("evil.example:7443", false),
            ("127.0.0.1.evil.example", false),
            ("", false),
        ] {
            assert_eq!(is_loopback(&headers(&[(HOST, host)])), is_fine, "{host}");
        }
    }

    #[test]
    fn a_change_must_come_from_our_own_pages() {
        let host = (HOST, "127.0.0.1:7443");
        let check = |more: (HeaderName, &'static str)| is_same_origin(&headers(&[host.clone(), more]));
        assert!(check((FETCH_SITE, "same-origin")));
        assert!(!check((FETCH_SITE, "cross-site")) && !check((FETCH_SITE, "none")));
        assert!(check((ORIGIN, "http://127.0.0.1:7443")));
        assert!(!check((ORIGIN, "http://127.0.0.1:8080")) && !check((ORIGIN, "null")));
        assert!(check((AUTHORIZATION, "Bearer x")) && !is_same_origin(&headers(&[host])));
    }
}
