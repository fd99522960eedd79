//! Asks an authentication service about a request. Only a status of 2xx admits it.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, COOKIE, HOST, HeaderMap, HeaderName, HeaderValue, SET_COOKIE};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode};
use skep_proto::model::route::Route;
use skep_proto::model::route::filters::forward_auth::{ForwardAuth, IDENTITY};
use skep_proto::model::route::filters::template::Variables;

use super::{is_same_name, name, remove};
use crate::connection::Client;
use crate::request::body::Upload;
use crate::request::exchange::Exchange;
use crate::request::local_response::LocalResponse;
use crate::request::{Selection, forward, headers};
use crate::table::task::Lease;
use crate::table::{RouteTarget, Rule};

/// For finding a task and for its answer together. The service's own `hold` and `timeout` may be shorter.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Headers of a client that the service would take for the gateway's, or that announce a body.
const NOT_SENT: [&str; 7] = [
    "content-length",
    "expect",
    "x-auth-request-redirect",
    "x-original-forwarded-for",
    "x-original-method",
    "x-original-uri",
    "x-original-url",
];

/// What the services have answered.
#[derive(Default)]
pub struct Admission {
    /// For the task.
    identity: Vec<(HeaderName, HeaderValue)>,
    /// For the client: a session that was renewed.
    pub cookies: Vec<HeaderValue>,
}

pub enum Denial {
    Local(LocalResponse),
    /// The service's own answer, such as a redirect to its portal.
    Relayed(Box<(Response<Incoming>, Lease)>),
}

/// Asks the services of all routes that share the rule, each once.
pub async fn check(client: &Arc<Client>, selection: &Selection, head: &Parts) -> Result<Admission, Denial> {
    let mut admission = Admission::default();
    let mut asked = Vec::new();
    let address = selection.address(head);
    let request = address.variables();
    for route in selection.rule.routes() {
        let Some(auth) = route.forward_auth().filter(|auth| !asked.contains(auth)) else { continue };
        asked.push(auth);
        let server = client.gateway.table.load().authenticator(auth, route);
        let server = server.ok_or(Denial::Local(LocalResponse::Incomplete))?;
        let question = question(client, selection, head, &request, auth, &server.route);
        let answer = ask(client, &server, question.ok_or(Denial::Local(LocalResponse::Invalid))?).await;
        let (response, lease) = answer.ok_or(Denial::Local(LocalResponse::NoAuthentication))?;
        match (response.status().as_u16(), &auth.sign_in) {
            (200..300, _) => admission.add(auth, response.headers()),
            (401, Some(page)) => {
                return Err(Denial::Local(LocalResponse::Redirect(302, page.expand_with_return(&request))));
            }
            (300..500, _) => return Err(Denial::Relayed(Box::new((response, lease)))),
            _ => return Err(Denial::Local(LocalResponse::NoAuthentication)),
        }
    }
    Ok(admission)
}

/// The headers that no client may send to a service with these routes. An application believes them on all its paths,
/// so its open routes remove them too. Credentials prove themselves, and stay there.
pub fn identity_headers(routes: &[Route]) -> Arc<[String]> {
    let listed = routes.iter().filter_map(Route::forward_auth).flat_map(|auth| &auth.headers).map(String::as_str);
    let mut names: std::collections::BTreeSet<_> = listed.into_iter().collect();
    if !names.is_empty() {
        names.extend(IDENTITY);
    }
    names.into_iter().filter(|name| AUTHORIZATION != *name && COOKIE != *name).map(str::to_owned).collect()
}

impl Admission {
    fn add(&mut self, auth: &ForwardAuth, answer: &HeaderMap) {
        for name in auth.headers.iter().map(|text| name(text)) {
            self.identity.extend(answer.get_all(&name).iter().map(|value| (name.clone(), value.clone())));
        }
        self.cookies.extend(answer.get_all(SET_COOKIE).iter().cloned());
    }

    /// Call it after [`headers::to_task`], or a client could have the identity removed by naming it in `Connection`.
    pub fn identify(&mut self, rule: &Rule, headers: &mut HeaderMap) {
        if rule.targets.iter().any(|target| !target.identity.is_empty()) {
            let listed = || rule.routes().filter_map(Route::forward_auth).flat_map(|auth| &auth.headers);
            let all = || rule.targets.iter().flat_map(|target| target.identity.iter()).chain(listed());
            remove(headers, |sent| all().any(|own| is_same_name(own, sent)));
        }
        for (name, value) in self.identity.drain(..) {
            headers.append(name, value);
        }
    }
}

/// A GET with the client's headers. It describes the request both as Traefik and as ingress-nginx do.
fn question(
    client: &Client,
    selection: &Selection,
    original: &Parts,
    request: &Variables<'_>,
    auth: &ForwardAuth,
    server: &Route,
) -> Option<Request<Upload>> {
    let (mut head, ()) = Request::get(format!("{}{}", auth.path, auth.query)).body(()).ok()?.into_parts();
    head.version = original.version;
    head.headers = original.headers.clone();
    remove(&mut head.headers, |sent| NOT_SENT.iter().chain(&IDENTITY).any(|own| is_same_name(own, sent)));
    let has_own_host = !(server.host.is_empty() || server.host.starts_with('*') || server.host == request.host);
    head.headers.insert(HOST, if has_own_host { &server.host } else { request.authority }.try_into().ok()?);
    headers::to_task(&mut head, client, &selection.origin, server, server.protocol, false);
    for (name, value) in [
        ("x-forwarded-host", request.authority),
        ("x-forwarded-method", request.method),
        ("x-forwarded-uri", request.target),
        ("x-original-method", request.method),
        ("x-original-url", &request.url()),
    ] {
        head.headers.insert(name, value.try_into().ok()?);
    }
    Some(Request::from_parts(head, Upload::default()))
}

/// It counts as a request of the service's route, so it wakes and scales the service.
async fn ask(
    client: &Arc<Client>,
    server: &Arc<RouteTarget>,
    question: Request<Upload>,
) -> Option<(Response<Incoming>, Lease)> {
    let mut exchange = Exchange::begin(client);
    let sent = forward::send(&mut exchange, server, &server.route, None, question);
    let answer = tokio::time::timeout(TIMEOUT, sent).await.ok().and_then(Result::ok);
    exchange
        .answered(answer.as_ref().map_or(StatusCode::SERVICE_UNAVAILABLE, |(response, _)| response.status()), false);
    answer
}
