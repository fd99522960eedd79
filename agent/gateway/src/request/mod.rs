//! One request: its rule, the rule's guards, and the response.

pub mod auth;
pub mod body;
mod exchange;
pub mod filters;
mod forward;
mod guard;
mod headers;
mod local_response;
mod selection;
mod spelling;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hyper::body::{Body, Incoming};
use hyper::header::{AUTHORIZATION, SET_COOKIE};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use skep_proto::model::route::{TaskProtocol, path};

use self::body::{Answer, Upload};
use self::exchange::Exchange;
use self::filters::ResponseFilters;
use self::filters::forward_auth::{self, Admission, Denial};
use self::local_response::LocalResponse;
use self::selection::Selection;
use crate::connection::Client;
use crate::table::Table;

const ACME_PATH: &str = "/.well-known/acme-challenge/";
/// For load balancers, under every host.
const READY_PATH: &str = "/.well-known/skep/ready";
/// The leader asks for this each second, so it is not logged.
pub(crate) const PROBE_TARGET: &str = "/.well-known/skep/ready?probe";

/// Who has sent a request, as far as trusted proxies say.
pub struct Origin {
    /// That of the proxy if `is_unknown`.
    address: IpAddr,
    /// A trusted proxy has named the client in a form that cannot be read.
    is_unknown: bool,
    is_https: bool,
}

pub async fn answer(client: &Arc<Client>, request: Request<Incoming>) -> Response<Answer> {
    let (mut head, body) = request.into_parts();
    let mut exchange = Exchange::begin(client);
    exchange.path = head.uri.path_and_query().cloned();
    if !body.is_end_stream() {
        client.activity.has_uploaded.store(true, Relaxed);
    }
    let (selection, verdict) = {
        let table = client.gateway.table.load();
        let selection = match select(client, &table, &mut head, &mut exchange) {
            Ok(found) => found,
            Err(own) => return own.into_response(exchange),
        };
        let verdict = guard::check(&client.gateway, &table, &selection, &head);
        (selection, verdict)
    };
    let filters = selection.rule.first().route.filters.as_ref();
    let filters = filters.map(|filters| Box::new(ResponseFilters::new(filters, &selection, &mut head)));
    let mut response = match verdict {
        Ok(()) => pass_on(client, &selection, head, body, exchange).await,
        Err(own) => own.into_response(exchange),
    };
    if let Some(filters) = filters {
        filters.apply(&mut response);
    }
    response
}

/// Authenticates the request, and has a task answer it.
async fn pass_on(
    client: &Arc<Client>,
    selection: &Selection,
    mut head: Parts,
    body: Incoming,
    mut exchange: Exchange,
) -> Response<Answer> {
    let Selection { rule, origin, .. } = selection;
    for passwords in rule.targets.iter().filter_map(|target| target.passwords.as_ref()) {
        if let Err(own) = Box::pin(passwords.check(head.headers.get(AUTHORIZATION))).await {
            return own.into_response(exchange);
        }
    }
    let mut admission = Admission::default();
    if rule.routes().any(|route| route.forward_auth().is_some()) {
        admission = match Box::pin(forward_auth::check(client, selection, &head)).await {
            Ok(admission) => admission,
            Err(Denial::Local(own)) => return own.into_response(exchange),
            Err(Denial::Relayed(denial)) => {
                let (mut response, lease) = *denial;
                headers::to_client(&mut response, None);
                exchange.answered(response.status(), false);
                return response.map(|body| Answer::relayed(body, lease, exchange));
            }
        };
    }
    let first = rule.first();
    let max_body = rule.routes().filter_map(|route| route.max_body).min();
    if max_body.is_some_and(|most| body.size_hint().lower() > most) {
        return LocalResponse::TooLarge.into_response(exchange);
    }

    let (target, mark) = headers::sticky(rule, &head.headers).unwrap_or_else(|| (rule.draw(), None));
    let mut upgrade = head.extensions.remove::<OnUpgrade>();
    if upgrade.is_some() && (target.route.protocol == TaskProtocol::H2c || !headers::may_upgrade(&head.headers)) {
        upgrade = None;
    }
    let own = first.route.filters.as_ref().map_or(&[][..], |own| &own.request_headers);
    let expanded = filters::expand(own, selection, &head);
    headers::to_task(&mut head, client, origin, &first.route, target.route.protocol, upgrade.is_some());
    admission.identify(rule, &mut head.headers);
    filters::set_headers(expanded.as_deref().unwrap_or(own), &mut head.headers);
    if target.route.protocol != TaskProtocol::H2c {
        headers::frame_body(&mut head, &body);
    }
    if upgrade.is_some() {
        Box::pin(spelling::of_websockets(&mut head)).await;
    }
    let request = Request::from_parts(head, Upload::new(body, client, &target.route, max_body));
    let (mut response, mut lease) = match forward::send(&mut exchange, target, &first.route, mark, request).await {
        Ok(answered) => answered,
        Err(own) => return own.into_response(exchange),
    };
    let cookie = (first.route.is_sticky && mark != Some(lease.task.mark()))
        .then(|| headers::cookie(target, &lease.task, origin));
    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let is_stream = is_upgrade || headers::is_event_stream(response.headers());
    exchange.read_grpc_status(response.headers());
    headers::to_client(&mut response, cookie);
    for cookie in admission.cookies {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    if is_upgrade && upgrade.is_none() {
        return LocalResponse::Failed.into_response(exchange);
    }
    exchange.answered(response.status(), is_stream);
    // A stream may last for ever, so a task that is to stop does not wait for it.
    if is_stream {
        lease.release_task();
    }
    match upgrade {
        Some(outer) if is_upgrade => {
            client.activity.has_uploaded.store(false, Relaxed);
            client.gateway.open.spawn(tunnel(outer, hyper::upgrade::on(&mut response), exchange));
            response.map(|_| Answer::empty())
        }
        _ => response.map(|body| Answer::relayed(body, lease, exchange)),
    }
}

/// Finds the rule, and makes the request's target the one by which it was found.
fn select(
    client: &Client,
    table: &Table,
    head: &mut Parts,
    exchange: &mut Exchange,
) -> Result<Selection, LocalResponse> {
    let origin = headers::origin(client, &table.settings, &head.headers);
    let host = headers::take_host(head);
    if table.settings.access_log && head.uri != PROBE_TARGET {
        exchange.log(head, origin.address, host.as_deref().unwrap_or_default());
    }
    if head.uri.path() == READY_PATH {
        return Err(if table.settings.is_drained {
            LocalResponse::Drained
        } else {
            LocalResponse::Text("ready".into())
        });
    }
    let host = host.ok_or(LocalResponse::Invalid)?;
    if headers::has_unknown_coding(&head.headers) || head.method == Method::CONNECT {
        return Err(LocalResponse::NotImplemented);
    }
    if client.activity.is_abusive() {
        return Err(LocalResponse::TooMany);
    }
    let path = path::normalised(head.uri.path()).ok_or(LocalResponse::Invalid)?;
    if let Some(answer) = challenge(table, &host, &path) {
        return Err(LocalResponse::Text(answer));
    }
    // A base URL that ends in a slash gives `//api/x`. Elsewhere empty segments stay: they may be a part of a key.
    let finds = |path: &str| table.rule(&host, path).map(Arc::as_ptr);
    let merged = path::without_empty_segments(&path).filter(|merged| finds(merged) != finds(&path));
    let path = merged.map_or(path, Cow::Owned);
    let rule = table.rule(&host, &path).ok_or(LocalResponse::NoRoute)?;
    let is_same = |path: &str| finds(path) == Some(Arc::as_ptr(rule));
    // A task that reads the path leniently, or ignores its case, must not find one behind another rule's guards, or one
    // above the prefix that is routed to it.
    let lenient = path::lenient(&path);
    let is_guarded = |path: &str| table.rule(&host, path).is_some_and(|other| other.is_guarded()) && !is_same(path);
    let read = lenient.as_deref().unwrap_or(&path);
    if lenient.as_deref().is_some_and(|other| is_guarded(other) || (path::hides_parent(&path) && !is_same(other)))
        || ((!rule.is_guarded() || !is_same(read))
            && read.bytes().any(|byte| byte.is_ascii_uppercase())
            && is_guarded(&read.to_ascii_lowercase()))
    {
        return Err(LocalResponse::Invalid);
    }
    // An authentication service has rules for paths too, which the gateway does not know.
    if path::hides_parent(&path) && rule.routes().any(|route| route.forward_auth().is_some()) {
        return Err(LocalResponse::Invalid);
    }
    if let Cow::Owned(path) = path {
        // Escapes stay as they were written where that changes nothing (RFC 9110 section 7.7): a signature may cover them.
        let written = head.uri.path();
        let route = &rule.first().route;
        let is_kept = !path::has_dot_segment(written) && is_same(written) && written.starts_with(&route.path);
        if !is_kept {
            head.uri = with_path(&head.uri, &path).ok_or(LocalResponse::Invalid)?;
        }
    }
    exchange.count_for(rule.first());
    Ok(Selection { rule: Arc::clone(rule), origin, host })
}

/// HTTP-01 needs no state: the answer is the token and the account's thumbprint (RFC 8555 section 8.1). At other
/// times the path is the application's, which may order certificates itself.
fn challenge(table: &Table, host: &str, path: &str) -> Option<String> {
    let is_token = |token: &&str| token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let token = path.strip_prefix(ACME_PATH).filter(is_token)?;
    let thumbprint = &table.host(host)?.thumbprint;
    (!thumbprint.is_empty()).then(|| format!("{token}.{thumbprint}"))
}

fn with_path(uri: &Uri, path: &str) -> Option<Uri> {
    uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}")).try_into().ok()
}

async fn tunnel(outer: OnUpgrade, inner: OnUpgrade, _exchange: Exchange) {
    if let Ok((outer, inner)) = tokio::try_join!(outer, inner) {
        _ = tokio::io::copy_bidirectional(&mut TokioIo::new(outer), &mut TokioIo::new(inner)).await;
    }
}
